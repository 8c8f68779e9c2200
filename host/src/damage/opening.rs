//! Opens the stores of a starting node, and mends them if they need it.

use std::sync::Arc;

use quorate_engine::{OpenDatabase, Stores};
use quorate_replicator::OpenError;
use quorate_storage::{DataDir, DataDirError, DataMode, Disk, Identity, LogConfig, StateSource};

use super::marker;
use crate::notes::Notes;

type Opened = (Stores, Vec<OpenDatabase>);

/// A data directory, with what it takes to mend it.
pub(crate) struct Mender<'a> {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) identity: &'a Identity,
    pub(crate) log: &'a LogConfig,
    pub(crate) source: StateSource,
}

impl Mender<'_> {
    /// Opens the stores. Mending reads all files a second time, so it runs only if opening fails or
    /// the `DAMAGE` marker exists. The findings are written to the marker.
    pub(crate) fn open(
        &self,
        mut open: impl FnMut() -> Result<Opened, OpenError>,
    ) -> Result<Opened, OpenError> {
        let is_marked = marker::read(&*self.disk).is_some();
        let checked = open().and_then(|opened| {
            self.mark(&check(&opened.0)?);
            Ok(opened)
        });
        if checked.is_ok() && !is_marked {
            return checked;
        }
        let failure = checked.err();
        match (self.mend(), failure) {
            (Ok(false), Some(failure)) => Err(failure),
            (Ok(_), _) => open(),
            (Err(error), failure) if error.damage().is_some() => {
                self.mark(&Vec::from_iter(error.damage()));
                Err(failure.unwrap_or_else(|| open_error(error)))
            }
            (Err(error), Some(OpenError::Corrupt { problem })) => Err(OpenError::Corrupt {
                problem: format!("{problem}. The node cannot mend that: {error}"),
            }),
            (Err(error), failure) => Err(failure.unwrap_or_else(|| open_error(error))),
        }
    }

    /// Returns whether anything was damaged.
    pub(crate) fn mend(&self) -> Result<bool, DataDirError> {
        let disk = Arc::clone(&self.disk);
        let directory = DataDir::open(disk, self.identity, DataMode::Existing, [0; 16])?;
        let findings = directory.mend(self.log, self.source).inspect_err(|error| {
            if matches!(error, DataDirError::ShortLog { .. })
                && let Err(error) = Notes::of(&directory).bar_older_programs(error.to_string())
            {
                tracing::warn!("an older program could start with this data: {error}");
            }
        })?;
        self.mark(&findings);
        Ok(!findings.is_empty())
    }

    fn mark(&self, findings: &[String]) {
        let mut all = marker::read(&*self.disk).unwrap_or_default();
        let new = Vec::from_iter(findings.iter().filter(|it| !all.contains(it)).cloned());
        if !new.is_empty() {
            all.extend(new);
            marker::write(&*self.disk, &all);
        }
    }
}

/// Checks open stores against their inventory, and describes the damaged small files.
pub(crate) fn check(stores: &Stores) -> Result<Vec<String>, OpenError> {
    stores.directory.check(&stores.log).map_err(open_error)
}

pub(crate) fn open_error(error: DataDirError) -> OpenError {
    let problem = error.to_string();
    match error.damage().is_some() {
        true => OpenError::Corrupt { problem },
        false => OpenError::Directory { directory: "of this node".into(), problem },
    }
}
