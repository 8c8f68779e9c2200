//! Filling an empty directory with restored data.
//!
//! The MANIFEST is written last. A node refuses a directory that has data but no MANIFEST, so it
//! never starts on an interrupted restore.

use std::fmt::Debug;
use std::sync::Arc;

use super::error::{DataDirError, disk_error};
use super::files;
use super::manifest::{Identity, Manifest, read_manifest, write_manifest};
use super::{DataDir, DataMode, check_empty, check_names, lock};
use crate::{CHECKPOINT_DIR, Disk};

/// The lock of a directory that had no data; made by [`DataDir::lock_empty`].
#[derive(Debug)]
pub struct EmptyDir {
    disk: Arc<dyn Disk>,
    manifest: Manifest,
    _lock: Box<dyn Debug + Send + Sync>,
}

impl DataDir {
    /// Creates and locks a directory for a restore. `store` is the random id of the new store.
    ///
    /// # Errors
    ///
    /// [`DataDirError::NotEmpty`] if it has any data of a node; otherwise as [`open`](Self::open).
    pub fn lock_empty(
        disk: Arc<dyn Disk>,
        identity: &Identity,
        store: [u8; 16],
    ) -> Result<EmptyDir, DataDirError> {
        check_names(identity)?;
        disk.create_dir_all("").map_err(disk_error("create it"))?;
        let lock = lock(&*disk)?;
        let names = disk.list("").map_err(disk_error("list it"))?;
        match (read_manifest(&*disk), check_empty(&*disk, &names)) {
            (Ok(None), Ok(())) => {}
            (_, Err(error @ DataDirError::Io { .. })) => return Err(error),
            _ => return Err(DataDirError::NotEmpty),
        }
        disk.create_dir_all(CHECKPOINT_DIR)
            .and_then(|()| disk.sync_dir(""))
            .map_err(disk_error("create its directories"))?;
        let manifest = Manifest { identity: identity.clone(), store, has_log: false, switched: 0 };
        Ok(EmptyDir { disk, manifest, _lock: lock })
    }
}

impl EmptyDir {
    /// Returns the directory to fill. Use it like any other, then pass it to
    /// [`commit`](Self::commit).
    pub fn pending(&self) -> DataDir {
        DataDir {
            disk: Arc::clone(&self.disk),
            data: Arc::clone(&self.disk),
            manifest: self.manifest.clone(),
            mode: DataMode::Create,
            is_pending: true,
            watermark: None,
            log_damage: None,
            _fence: None,
            _lock: None,
        }
    }

    /// Activates the data.
    ///
    /// # Errors
    ///
    /// If the disk fails. The MANIFEST is then complete or absent.
    ///
    /// # Panics
    ///
    /// If `filled` has no log yet.
    pub fn commit(self, filled: DataDir) -> Result<(), DataDirError> {
        assert!(filled.manifest.has_log, "the new data must have a log");
        write_manifest(&*self.disk, &filled.manifest)
    }

    /// Removes the data that was written.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn clear(self) -> Result<(), DataDirError> {
        files::remove_data(&*self.disk, 0).map_err(disk_error("remove an unfinished restore"))
    }
}
