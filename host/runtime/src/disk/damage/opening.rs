//! Opens the stores of a starting node, and repairs them if they need it.

use std::sync::Arc;

use quorate_host_core::{GroupStores, OpenDatabase, Stores};
use quorate_replicator::{Env, GroupId, OpenError};
use quorate_storage::{
    DamagedCheckpoint, DataDir, DataDirError, DataMode, Disk, Identity, LogConfig,
};

use super::marker;
use super::policy::{Action, Facts, Peers, decide};
use crate::driver::ConfiguredDriver;

type Opened = (Stores, Vec<OpenDatabase>);

/// A data directory, with what it takes to repair it.
pub(crate) struct Mender<'a> {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) identity: &'a Identity,
    pub(crate) log: &'a LogConfig,
    pub(crate) has_database: bool,
    /// The driver and its node, if they can get snapshots.
    pub(crate) driver: Option<(&'a dyn ConfiguredDriver, &'a Env)>,
}

impl Mender<'_> {
    /// Opens the stores. A repair reads all files a second time, so it runs only if opening fails,
    /// a state is missing, or the `DAMAGE` marker exists. The findings are written to the marker.
    pub(crate) fn open(
        &self,
        mut open: impl FnMut() -> Result<Opened, OpenError>,
    ) -> Result<Opened, OpenError> {
        let is_marked = marker::read(&*self.disk).is_some();
        let checked = open().and_then(|opened| {
            marker::add(&*self.disk, &check(&opened.0)?);
            Ok(opened)
        });
        let lacks_state =
            |it: &GroupStores| it.checkpoints.latest().is_some_and(|it| it.position.is_empty());
        if !is_marked && checked.as_ref().is_ok_and(|it| !it.0.groups.iter().any(lacks_state)) {
            return checked;
        }
        let failure = checked.err();
        match (self.mend(), failure) {
            (Ok(false), Some(failure)) => Err(failure),
            (Ok(_), _) => open(),
            (Err(error), failure) if error.damage().is_some() => {
                marker::add(&*self.disk, &Vec::from_iter(error.damage()));
                Err(failure.unwrap_or_else(|| open_error(error)))
            }
            (Err(error), Some(OpenError::Corrupt { problem })) => Err(OpenError::Corrupt {
                problem: format!("{problem}. The node cannot repair that: {error}"),
            }),
            (Err(error), failure) => Err(failure.unwrap_or_else(|| open_error(error))),
        }
    }

    /// Returns whether anything was corrupt.
    pub(crate) fn mend(&self) -> Result<bool, DataDirError> {
        let disk = Arc::clone(&self.disk);
        let directory = DataDir::open(disk, self.identity, DataMode::Existing, [0; 16])?;
        let examination = directory.examine(self.log)?;
        for damaged in examination.checkpoints() {
            let peers = self.peers(damaged, directory.store());
            let facts = Facts { has_database: self.has_database, peers, ..Facts::default() };
            if decide(damaged.into(), facts) != Action::ReplaceCheckpoint {
                return Err(DataDirError::Lost { what: damaged.to_string() });
            }
        }
        let findings = examination.mend()?;
        marker::add(&*self.disk, &findings);
        Ok(!findings.is_empty())
    }

    /// Asks the engine whether the stored members of the group can send a snapshot.
    fn peers(&self, damaged: &DamagedCheckpoint, store: [u8; 16]) -> Peers {
        let Some(((driver, env), record)) = self.driver.zip(damaged.record.clone()) else {
            return Peers::NoSource;
        };
        let group = GroupId::new(damaged.group.number());
        let engine = driver.probe(env, group, store, Some(record), damaged.log.clone());
        match engine.and_then(|mut engine| engine.request_snapshot()) {
            Ok(()) => Peers::Unconfirmed,
            Err(why) => {
                tracing::warn!("no peer can replace the checkpoint of {group}: {why}");
                Peers::NoSource
            }
        }
    }
}

/// Checks open stores against their inventory, and describes the corrupt small files.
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
