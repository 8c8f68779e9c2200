//! Atomic replacement of a directory's data, for a driver switch.
//!
//! ```text
//!   MANIFEST  driver = local               MANIFEST  driver = raft, switched = 1
//!   log/  checkpoint/          ------->    switched-1/log/  switched-1/checkpoint/
//! ```
//!
//! 1. The new data is complete and durable before the MANIFEST names it, and only the MANIFEST
//!    activates it. A crash leaves either the old or the new data.
//! 2. Opening the directory for writing removes data that the MANIFEST does not name.

use std::sync::Arc;

use super::error::{DataDirError, disk_error};
use super::files::{self, data_path};
use super::manifest::{Identity, Manifest, is_driver_name, write_manifest};
use super::{DataDir, DataMode};
use crate::Disk;
use crate::disk::SubdirDisk;

impl DataDir {
    /// Prepares new data for `driver` next to the active data: copied checkpoints, and no log.
    ///
    /// The checkpoints must not be open. `store` is the random id of the new store. Leftovers of an
    /// earlier attempt are removed. Use the result like any data directory, then pass it to
    /// [`commit_switch`](Self::commit_switch).
    ///
    /// # Errors
    ///
    /// [`DataDirError::DriverName`], [`DataDirError::ReadOnly`], or a disk error. The active data
    /// is unchanged.
    pub fn begin_switch(&self, driver: &str, store: [u8; 16]) -> Result<Self, DataDirError> {
        if !is_driver_name(driver) {
            return Err(DataDirError::DriverName { name: driver.to_owned() });
        }
        if self.mode == DataMode::ReadOnly {
            return Err(DataDirError::ReadOnly);
        }
        self.remove_others()?;
        let identity = Identity { driver: driver.to_owned(), ..self.manifest.identity.clone() };
        let switched = self.manifest.switched + 1;
        let dir = data_path(switched);
        let data = SubdirDisk::new(Arc::clone(&self.disk), dir);
        let begin = || {
            files::copy_checkpoints(&*self.data, &data)?;
            data.sync_dir("")?;
            self.disk.sync_dir("")
        };
        begin().map_err(disk_error("copy its checkpoints"))?;
        Ok(Self {
            disk: Arc::clone(&self.disk),
            data: Arc::new(data),
            manifest: Manifest { identity, store, has_log: false, switched },
            mode: DataMode::Create,
            is_pending: true,
            watermark: None,
            log_damage: None,
            _fence: None,
            _lock: None,
        })
    }

    /// Activates the [prepared](Self::begin_switch) data. The directory stays locked.
    ///
    /// This removes the old data, so make a [copy](Self::copy_to) first.
    ///
    /// # Errors
    ///
    /// If the disk fails. The MANIFEST then names either the old or the new data.
    ///
    /// # Panics
    ///
    /// If `begun` has no log yet, or does not come from `begin_switch` on this directory.
    pub fn commit_switch(&mut self, begun: Self) -> Result<(), DataDirError> {
        assert!(begun.is_pending, "the new data must come from `begin_switch`");
        assert!(begun.manifest.has_log, "the new data must have a log");
        assert_eq!(
            begun.manifest.switched,
            self.manifest.switched + 1,
            "the switch must have begun on this directory"
        );
        // The inventory applies only to the old data. Ignore errors, because a recovery must
        // succeed even if the inventory is corrupt.
        let _ = self.check_small_files();
        write_manifest(&*self.disk, &begun.manifest)?;
        (self.data, self.manifest, self.watermark) = (begun.data, begun.manifest, None);
        // Leftovers only waste space, and the next start tries again.
        let _ = (self.remove_others(), self.inventory().discard());
        Ok(())
    }
}
