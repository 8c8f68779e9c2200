//! Finds and mends the damage of a node that is starting.

use std::io;

use super::coverage::{Coverage, Outline};
use super::error::{DataDirError, disk_error};
use super::{DataDir, DataMode};
use crate::checkpoint::checkpoint_path;
use crate::disk::open_if_exists;
use crate::inventory::{Check, INVENTORY_DIR};
use crate::log::ExaminedLog;
use crate::{
    CheckpointError, CheckpointMode, CheckpointStore, Group, Index, Log, LogConfig, LogMode,
    OpenMode, Opening,
};

/// Where a group gets its state if its checkpoint is damaged, and its log is trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateSource {
    /// The checkpoint had the only copy.
    Nowhere,
    /// A snapshot from a peer. Meanwhile the node votes, for which it needs the inventory's record
    /// of a checkpoint that its log continues.
    Peers,
    /// The application's database, which records its own position.
    Database,
}

/// A damaged checkpoint that must be dropped or replaced.
struct Replacement {
    group: Group,
    cause: CheckpointError,
    /// The metadata for the empty checkpoint that replaces it, or `None` if the log has all
    /// entries, or the inventory has no record.
    outline: Option<Outline>,
}

impl DataDir {
    /// Checks that the directory, with its open `log`, has all that its inventory records.
    ///
    /// Describes each damaged small file, and mends it unless the directory is read-only.
    ///
    /// # Errors
    ///
    /// [Damage](DataDirError::damage) that needs [`mend`](Self::mend), or a disk error.
    pub fn check(&self, log: &Log) -> Result<Vec<String>, DataDirError> {
        if let Some(what) = self.log_damage.clone() {
            return Err(DataDirError::Lost { what });
        }
        self.check_log_end(log.durable_lsn())?;
        for number in self.coverage()?.checkpoints.into_keys() {
            let path = checkpoint_path(Group::new(number));
            let file = open_if_exists(&*self.data, &path, OpenMode::Read);
            if file.map_err(disk_error("open a checkpoint"))?.is_none() {
                return Err(CheckpointError::Missing { path }.into());
            }
        }
        self.check_small_files()
    }

    /// Reads all files, mends their damage, and describes it. The log and the checkpoints must not
    /// be open. Files that the directory no longer uses go to `damaged-N`.
    ///
    /// A damaged checkpoint is dropped if the log has all its entries. Otherwise, if the state has
    /// another `source`, it is replaced by one without pairs and without a position.
    ///
    /// # Errors
    ///
    /// [Damage](DataDirError::damage) that may have destroyed a vote, an entry or the only copy of
    /// the state. The log and the checkpoints are then unchanged. The call also fails if the disk
    /// does.
    pub fn mend(
        &self,
        config: &LogConfig,
        source: StateSource,
    ) -> Result<Vec<String>, DataDirError> {
        if self.mode == DataMode::ReadOnly {
            return Err(DataDirError::ReadOnly);
        }
        let (mut findings, mut coverage) = (self.check_small_files()?, self.coverage()?);
        if !self.manifest.has_log {
            return Ok(findings);
        }
        let groups = || (0..self.identity().groups).map(Group::new);
        let stores = Vec::from_iter(groups().map(|it| CheckpointStore::examine(self.disk(), it)));
        let watermarks = stores.iter().flatten().filter_map(|it| Some(it.latest()?.log_watermark));
        let opening = Opening {
            store: self.store(),
            durable_lsn: watermarks.max().unwrap_or(0),
            floors: groups().map(|group| (group, Index::MAX)).collect(),
            mode: LogMode::ReadOnly,
        };
        let log = ExaminedLog::new(&*self.data, config, opening, &coverage.log)?;
        self.check_log_end(log.durable_lsn())?;
        let mut replacements = Vec::new();
        for (group, store) in groups().zip(stores) {
            let outline = coverage.checkpoints.get(&group.number()).cloned();
            replacements.extend(replacement(group, store, outline, &log, source)?);
        }
        findings.extend(log.mend(self.disk(), config.clone(), self.set_aside())?);
        if replacements.is_empty() {
            return Ok(findings);
        }
        let paths = replacements.iter().map(|it| checkpoint_path(it.group));
        self.set_aside().take(paths).map_err(disk_error("set a damaged checkpoint aside"))?;
        for Replacement { group, cause, outline } in replacements {
            if let Some(outline) = outline {
                let store = CheckpointStore::open(self.disk(), group, CheckpointMode::Create, 0)?;
                store.replace(store.draft()?, outline.without_state())?;
            } else {
                coverage.checkpoints.remove(&group.number());
            }
            findings.push(cause.finding());
        }
        coverage.write(&self.inventory()).map_err(inventory_error)?;
        Ok(findings)
    }

    fn check_log_end(&self, last: u64) -> Result<(), DataDirError> {
        let durable = self.recorded_watermark()?;
        planted!(WatermarkIgnored, durable = 0);
        if last < durable {
            return Err(DataDirError::ShortLog { last, durable });
        }
        Ok(())
    }

    fn recorded_watermark(&self) -> Result<u64, DataDirError> {
        self.watermark.map_or_else(|| self.inventory().watermark().map_err(inventory_error), Ok)
    }

    pub(super) fn coverage(&self) -> Result<Coverage, DataDirError> {
        Coverage::read(&self.inventory()).map_err(inventory_error)
    }

    pub(super) fn check_small_files(&self) -> Result<Vec<String>, DataDirError> {
        let inventory = self.inventory();
        let how = if self.mode == DataMode::ReadOnly { Check::Report } else { Check::Mend };
        let names = inventory.names().map_err(inventory_error)?;
        if how == Check::Mend && !names.is_empty() {
            self.recorded_watermark()?;
            // The previous process may have ended before this sync.
            self.disk.sync_dir(INVENTORY_DIR).map_err(inventory_error)?;
        }
        let findings = names.iter().filter_map(|name| inventory.check(name, how).transpose());
        findings.collect::<io::Result<_>>().map_err(inventory_error)
    }
}

/// Decides whether the checkpoint of `group` can stay.
fn replacement(
    group: Group,
    store: Result<CheckpointStore, CheckpointError>,
    outline: Option<Outline>,
    log: &ExaminedLog,
    source: StateSource,
) -> Result<Option<Replacement>, DataDirError> {
    let ((first, last, reset), path) = (log.extent(group), checkpoint_path(group));
    let held = store.and_then(|mut store| store.recover(reset).map(|_| store.latest()));
    let cause = match held {
        Ok(None) if outline.is_some() || first > 1 => CheckpointError::Missing { path },
        Ok(Some(meta)) if first > meta.index + 1 => {
            CheckpointError::Damaged { path, what: "it is older than the log".into() }
        }
        Ok(_) => return Ok(None),
        Err(error) if error.is_damage() => error,
        Err(error) => return Err(error.into()),
    };
    let index = outline.as_ref().map_or(0, |it| it.index);
    if first == 1 && last >= index {
        Ok(Some(Replacement { group, cause, outline: None }))
    } else if source == StateSource::Database || source == StateSource::Peers && first <= index + 1
    {
        Ok(Some(Replacement { group, cause, outline }))
    } else {
        let what = format!("{}, and the log begins at index {first}", cause.finding());
        Err(DataDirError::Lost { what })
    }
}

fn inventory_error(error: io::Error) -> DataDirError {
    match error.kind() {
        io::ErrorKind::InvalidData => DataDirError::Lost { what: error.to_string() },
        _ => disk_error("use its inventory")(error),
    }
}
