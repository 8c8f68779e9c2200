//! Opens what is left of a directory whose log is corrupt or missing, for a recovery.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_replicator::GroupId;

use super::error::{DataDirError, disk_error};
use super::files::{data_numbers, data_path};
use super::{DataDir, DataMode, Identity, has_log};
use crate::checkpoint::checkpoint_path;
use crate::disk::SubdirDisk;
use crate::{CheckpointError, Disk, Index, Log, LogConfig, LogMode, Opening, Recovered};

impl DataDir {
    /// Opens an existing directory for writing, even if its log is missing.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open). It fails with [`DataDirError::NoLog`] only if the directory has a
    /// log that its MANIFEST does not name. The MANIFEST may then be older than the data.
    pub fn open_for_recovery(
        disk: Arc<dyn Disk>,
        identity: &Identity,
    ) -> Result<Self, DataDirError> {
        let opened = Self::lock_and_identify(disk, identity, DataMode::Existing, [0; 16])?;
        if opened.has_lost_log()? {
            for number in data_numbers(&*opened.disk).map_err(disk_error("list it"))? {
                let other_has_log = match number {
                    0 => has_log(&*opened.disk)?,
                    _ => has_log(&SubdirDisk::new(opened.root(), data_path(number)))?,
                };
                if other_has_log {
                    return Err(DataDirError::NoLog);
                }
            }
        }
        opened.remove_others()?;
        Ok(opened)
    }

    /// Opens the log, however short it is. Of a corrupt log, it opens the intact part for reading,
    /// and [`check`](Self::check) then reports the corruption.
    ///
    /// The node may have forgotten votes, so it must continue in a new timeline.
    ///
    /// # Errors
    ///
    /// As [`open_log`](Self::open_log), except for corruption. It also fails if the log is corrupt,
    /// and a group that had a checkpoint has no floor.
    pub fn open_log_for_recovery(
        &mut self,
        config: LogConfig,
        floors: BTreeMap<GroupId, Index>,
    ) -> Result<(Log, BTreeMap<GroupId, Recovered>), DataDirError> {
        let error = match self.has_lost_log()? {
            true => DataDirError::NoLog,
            false => match self.open_log(config.clone(), 0, floors.clone()) {
                Ok(opened) => return Ok(opened),
                Err(error) => error,
            },
        };
        self.log_damage = Some(error.damage().ok_or(error)?);
        let (coverage, groups) = (self.coverage()?, self.identity().groups);
        let opening =
            Opening { store: self.store(), durable_lsn: 0, floors, mode: LogMode::ReadOnly };
        let mut lost = coverage.checkpoints.keys().copied().map(GroupId::new);
        if let Some(group) = lost.find(|group| !opening.floors.contains_key(group)) {
            return Err(CheckpointError::Missing { path: checkpoint_path(group) }.into());
        }
        Ok(Log::open_intact_part(self.disk(), config, opening, (&coverage.log, groups))?)
    }
}
