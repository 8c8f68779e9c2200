//! Finds and repairs corrupt files when a node starts.

use std::{fmt, io};

use quorate_replicator::{GroupId, planted};

use super::coverage::{Coverage, Outline};
use super::error::{DataDirError, disk_error};
use super::{CHECKPOINT_DIR, DataDir, DataMode, room};
use crate::checkpoint::checkpoint_path;
use crate::disk::open_if_exists;
use crate::inventory::{Check, INVENTORY_DIR};
use crate::log::ExaminedLog;
use crate::{
    CheckpointError, CheckpointMeta, CheckpointMode, CheckpointStore, Index, Log, LogConfig,
    LogMode, OpenMode, Opening, Recovered,
};

/// Where a group gets its state if its checkpoint is corrupt, and its log is trimmed.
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

/// The corruption of a directory whose log has every vote and every entry that it needs.
#[derive(Debug)]
pub struct Examination<'a> {
    directory: &'a DataDir,
    config: &'a LogConfig,
    /// `None` if the directory has never had a log.
    log: Option<ExaminedLog>,
    checkpoints: Vec<DamagedCheckpoint>,
    /// The paths of intact checkpoints that were set aside, and that no snapshot has replaced.
    returning: Vec<(GroupId, String)>,
}

/// A corrupt or missing checkpoint, with what is left of its group.
#[derive(Debug)]
pub struct DamagedCheckpoint {
    /// The group.
    pub group: GroupId,
    /// Whether a replay of the log gives the state.
    pub has_whole_log: bool,
    /// The inventory's record of the checkpoint, if the log continues it. An engine can vote with
    /// this record and the log.
    pub record: Option<CheckpointMeta>,
    /// The log after that record.
    pub log: Recovered,
    cause: CheckpointError,
}

impl DataDir {
    /// Checks that the directory, with its open `log`, has all that its inventory records.
    ///
    /// Describes each corrupt small file, and repairs it unless the directory is read-only.
    ///
    /// # Errors
    ///
    /// [Corruption](DataDirError::damage) that needs [`mend`](Self::mend), or a disk error.
    pub fn check(&self, log: &Log) -> Result<Vec<String>, DataDirError> {
        if let Some(what) = self.log_damage.clone() {
            return Err(DataDirError::Lost { what });
        }
        self.check_log_end(log.durable_lsn())?;
        for number in self.coverage()?.checkpoints.into_keys() {
            let path = checkpoint_path(GroupId::new(number));
            let file = open_if_exists(&*self.data, &path, OpenMode::Read);
            if file.map_err(disk_error("open a checkpoint"))?.is_none() {
                return Err(CheckpointError::Missing { path }.into());
            }
        }
        self.check_small_files()
    }

    /// Returns whether the directory has a valid inventory. Without one, a [check](Self::check)
    /// cannot notice lost files, or a lost end of the log.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn has_inventory(&self) -> Result<bool, DataDirError> {
        self.inventory().is_current().map_err(inventory_error)
    }

    /// [Examines](Self::examine) the directory, and [repairs](Examination::mend) it if the log or
    /// `source` can replace each corrupt checkpoint.
    ///
    /// # Errors
    ///
    /// [Corruption](DataDirError::damage) that may have destroyed a vote, an entry or the only copy
    /// of the state. The log and the checkpoints are then unchanged. The call also fails if the
    /// disk does.
    pub fn mend(
        &self,
        config: &LogConfig,
        source: StateSource,
    ) -> Result<Vec<String>, DataDirError> {
        if self.mode == DataMode::ReadOnly {
            return Err(DataDirError::ReadOnly);
        }
        let examination = self.examine(config)?;
        let lacks_source = |it: &&DamagedCheckpoint| match source {
            StateSource::Nowhere => !it.has_whole_log,
            StateSource::Peers => !it.has_whole_log && it.record.is_none(),
            StateSource::Database => false,
        };
        match examination.checkpoints.iter().find(lacks_source) {
            Some(lost) => Err(DataDirError::Lost { what: lost.to_string() }),
            None => examination.mend(),
        }
    }

    /// Reads all files, and changes nothing. The log and the checkpoints must not be open.
    ///
    /// # Errors
    ///
    /// [Corruption](DataDirError::damage) that may have destroyed a vote or an entry, or a disk
    /// error.
    pub fn examine<'a>(&'a self, config: &'a LogConfig) -> Result<Examination<'a>, DataDirError> {
        self.compare_small_files(Check::Report)?;
        let (coverage, mut checkpoints, mut returning) = (self.coverage()?, Vec::new(), Vec::new());
        if !self.manifest.has_log {
            return Ok(Examination { directory: self, config, log: None, checkpoints, returning });
        }
        let groups = || (0..self.identity().groups).map(GroupId::new);
        let outline = |group: GroupId| coverage.checkpoints.get(&group.number());
        let stores = Vec::from_iter(groups().map(|it| CheckpointStore::examine(self.disk(), it)));
        let watermarks = stores.iter().flatten().filter_map(|it| Some(it.latest()?.log_watermark));
        let floor = |group| outline(group).map_or(Index::MAX, |it| it.index);
        let opening = Opening {
            store: self.store(),
            durable_lsn: watermarks.max().unwrap_or(0),
            floors: groups().map(|group| (group, floor(group))).collect(),
            mode: LogMode::ReadOnly,
        };
        let mut log = ExaminedLog::new(&*self.data, config, opening, &coverage.log)?;
        self.check_log_end(log.durable_lsn())?;
        for (group, mut store) in groups().zip(stores) {
            let (last, recovered) = log.take(group);
            if store.as_ref().is_ok_and(|it| it.latest().is_none_or(|it| it.position.is_empty()))
                && let Some(index) =
                    outline(group).map(|it| it.index.max(recovered.first.saturating_sub(1)))
                && let Some((path, intact)) =
                    self.find_set_aside(group, index).map_err(disk_error("list it"))?
            {
                returning.push((group, path));
                store = Ok(intact);
            }
            checkpoints.extend(DamagedCheckpoint::find(
                group,
                store,
                outline(group),
                (last, recovered),
            )?);
        }
        Ok(Examination { directory: self, config, log: Some(log), checkpoints, returning })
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
        self.compare_small_files(if self.mode == DataMode::ReadOnly {
            Check::Report
        } else {
            Check::Mend
        })
    }

    fn compare_small_files(&self, how: Check) -> Result<Vec<String>, DataDirError> {
        let inventory = self.inventory();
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

impl Examination<'_> {
    /// Returns the checkpoints that [`mend`](Self::mend) would discard.
    pub fn checkpoints(&self) -> &[DamagedCheckpoint] {
        &self.checkpoints
    }

    /// Repairs all corruption, and describes it. Files that are no longer used go to `damaged-N`.
    ///
    /// A corrupt checkpoint is dropped if the log has all its entries. Otherwise it is replaced by
    /// one without pairs and without a position, so the state must have another source.
    ///
    /// # Errors
    ///
    /// The directory is read-only, the disk has no free space, or it fails.
    pub fn mend(self) -> Result<Vec<String>, DataDirError> {
        let Self { directory, config, log, checkpoints, returning } = self;
        if directory.mode == DataMode::ReadOnly {
            return Err(DataDirError::ReadOnly);
        }
        let (mut findings, mut coverage) = (directory.check_small_files()?, directory.coverage()?);
        if let Some(log) = log {
            findings.extend(log.mend(directory.disk(), config.clone(), directory.set_aside())?);
        }
        for (group, path) in returning {
            directory.take_back(group, &path).map_err(disk_error("take a checkpoint back"))?;
            findings.push(format!("{path} was unreadable only for a while, and is in use again"));
        }
        if checkpoints.is_empty() {
            return Ok(findings);
        }
        room::check_files(&*directory.data, CHECKPOINT_DIR, room::FILES_FOR_CHECKPOINT)
            .map_err(disk_error("create the files for a new checkpoint"))?;
        let paths = checkpoints.iter().map(|it| checkpoint_path(it.group));
        directory.set_aside().take(paths).map_err(disk_error("set a corrupt checkpoint aside"))?;
        for DamagedCheckpoint { group, has_whole_log, cause, .. } in checkpoints {
            if has_whole_log {
                coverage.checkpoints.remove(&group.number());
            } else if let Some(outline) = coverage.checkpoints.get(&group.number()) {
                let store =
                    CheckpointStore::open(directory.disk(), group, CheckpointMode::Create, 0)?;
                store.replace(store.draft()?, outline.clone().without_state())?;
            }
            findings.push(cause.finding());
        }
        coverage.write(&directory.inventory()).map_err(inventory_error)?;
        Ok(findings)
    }
}

impl DamagedCheckpoint {
    /// Returns `None` if the checkpoint of `group` is intact, and the log continues it.
    fn find(
        group: GroupId,
        store: Result<CheckpointStore, CheckpointError>,
        outline: Option<&Outline>,
        (last, log): (Index, Recovered),
    ) -> Result<Option<Self>, DataDirError> {
        let (first, path) = (log.first.max(1), checkpoint_path(group));
        let held = store.and_then(|mut store| store.recover_for(&log).map(|_| store.latest()));
        let cause = match held {
            Ok(None) if outline.is_some() || first > 1 => CheckpointError::Missing { path },
            Ok(Some(meta)) if first > meta.index + 1 => {
                CheckpointError::Damaged { path, what: "it is older than the log".into() }
            }
            Ok(_) => return Ok(None),
            Err(error) if error.is_damage() => error,
            Err(error) => return Err(error.into()),
        };
        let has_whole_log = first == 1 && last >= outline.map_or(0, |it| it.index);
        let record =
            outline.filter(|it| first <= it.index + 1).cloned().map(Outline::without_state);
        Ok(Some(Self { group, has_whole_log, record, log, cause }))
    }
}

impl fmt::Display for DamagedCheckpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, and the log begins at index {}", self.cause.finding(), self.log.first)
    }
}

fn inventory_error(error: io::Error) -> DataDirError {
    match error.kind() {
        io::ErrorKind::InvalidData => DataDirError::Lost { what: error.to_string() },
        _ => disk_error("use its inventory")(error),
    }
}
