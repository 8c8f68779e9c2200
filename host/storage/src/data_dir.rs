//! The data directory of a node: its lock, identity and layout.
//!
//! ```text
//! LOCK         held while a node runs
//! MANIFEST     format, cluster, node, driver, groups, machine, store, and where the data are
//! log/         segments
//! checkpoint/  a file for each group
//! database/    a directory for each group, if the state machine has databases of its own
//! inventory/   what must exist, so that a loss is noticed
//! damaged-N/   files that were set aside because of corruption
//! kept-log-N/  a copy from before an override
//! ```
//!
//! After a driver switch the data are in `switched-N/log/` and `switched-N/checkpoint/`.
//!
//! Opening a directory verifies that it belongs to this node before any data is touched. Each kind
//! of mismatch has its own error, which names the remedy.

mod coverage;
mod emptying;
mod error;
mod files;
mod manifest;
mod mending;
mod remains;
mod restore;
mod returning;
mod room;
mod scrubber;
mod switch;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::sync::Arc;

pub use error::{DataDirError, Hex};
pub use manifest::Identity;
pub use mending::{DamagedCheckpoint, Examination, StateSource};
pub use restore::EmptyDir;
pub use scrubber::{Findings, Scrubber};

use crate::disk::{Fence, Fenced, Retrying, SubdirDisk, list_if_exists};
use crate::inventory::{GUARD_DIR, Inventory};
use crate::layout::{SEGMENT_PREFIX, SWITCHED};
use crate::set_aside::SetAside;
use crate::{CHECKPOINT_DIR, Disk, Index, LOG_DIR, Log, LogConfig, LogMode, Opening, Recovered};
use error::disk_error;
use files::data_path;
use manifest::{
    MANIFEST, Manifest, is_driver_name, is_machine_name, read_manifest, write_manifest,
};
use quorate_replicator::GroupId;

const LOCK: &str = "LOCK";

/// The databases stay in place in a driver switch, and get the new state from its checkpoints.
const DATABASE_DIR: &str = "database";

/// How a data directory is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataMode {
    /// Sets the directory up if it is empty.
    Create,
    /// Requires a directory that is already set up.
    Existing,
    /// Requires a directory that is already set up. Writes nothing and takes no lock.
    ReadOnly,
}

/// The data directory of a node. Holds the directory's lock until dropped.
#[derive(Debug)]
pub struct DataDir {
    /// The root, which holds LOCK and MANIFEST.
    disk: Arc<dyn Disk>,
    /// The directory that holds the log and the checkpoints.
    data: Arc<dyn Disk>,
    manifest: Manifest,
    mode: DataMode,
    /// Whether this is an uncommitted switch or restore, whose data the MANIFEST does not name yet.
    is_pending: bool,
    /// The inventory's watermark: the last log block known to be durable. It is read before the
    /// log, because a running node may raise it meanwhile.
    watermark: Option<u64>,
    /// Describes the corruption, if only the intact part of the log was opened.
    log_damage: Option<String>,
    // Dropped before the lock, so that no file is still writable when another node locks.
    _fence: Option<Fence>,
    _lock: Option<Box<dyn Debug + Send + Sync>>,
}

impl DataDir {
    /// Opens the data directory at the root of `disk`.
    ///
    /// `store` is the id for a new store and should be random. An existing directory keeps its id.
    ///
    /// # Errors
    ///
    /// See [`DataDirError`].
    pub fn open(
        disk: Arc<dyn Disk>,
        identity: &Identity,
        mode: DataMode,
        store: [u8; 16],
    ) -> Result<Self, DataDirError> {
        let opened = Self::lock_and_identify(disk, identity, mode, store)?;
        if opened.has_lost_log()? {
            return Err(DataDirError::NoLog);
        }
        if mode != DataMode::ReadOnly {
            opened.remove_others()?;
        }
        Ok(opened)
    }

    fn has_lost_log(&self) -> Result<bool, DataDirError> {
        Ok(self.manifest.has_log && !has_log(&*self.data)?)
    }

    fn lock_and_identify(
        disk: Arc<dyn Disk>,
        identity: &Identity,
        mode: DataMode,
        store: [u8; 16],
    ) -> Result<Self, DataDirError> {
        check_names(identity)?;
        let disk: Arc<dyn Disk> = Arc::new(Retrying(disk));
        if mode == DataMode::Create {
            disk.create_dir_all("").map_err(disk_error("create it"))?;
        }
        let (lock, disk, fence): (_, Arc<dyn Disk>, _) = match mode {
            DataMode::ReadOnly => (None, disk, None),
            DataMode::Create | DataMode::Existing => {
                let lock = lock(&*disk)?;
                let (disk, fence) = Fenced::new(disk);
                (Some(lock), Arc::new(disk), Some(fence))
            }
        };
        let names = disk.list("").map_err(disk_error("list it"))?;
        let manifest = match read_manifest(&*disk)? {
            Some(mut manifest) => {
                manifest.check(identity, mode == DataMode::Create)?;
                // More components or groups mean state that the old identity would miss.
                let grown = identity.following(&manifest.identity);
                if mode == DataMode::Create && manifest.identity != grown {
                    manifest.identity = grown;
                    write_manifest(&*disk, &manifest)?;
                }
                if mode != DataMode::ReadOnly {
                    // The previous process may have exited because this sync failed. The MANIFEST
                    // must be durable before the data that it does not name is removed.
                    disk.sync_dir("")
                        .map_err(disk_error("sync the directory entry of its MANIFEST"))?;
                }
                manifest
            }
            None => {
                check_empty(&*disk, &names)?;
                if mode != DataMode::Create {
                    return Err(DataDirError::NotSetUp);
                }
                let identity = identity.clone();
                let manifest = Manifest { identity, store, has_log: false, switched: 0 };
                disk.create_dir_all(CHECKPOINT_DIR)
                    .and_then(|()| disk.sync_dir(""))
                    .map_err(disk_error("create its directories"))?;
                write_manifest(&*disk, &manifest)?;
                manifest
            }
        };
        let data: Arc<dyn Disk> = match manifest.switched {
            0 => Arc::clone(&disk),
            number => Arc::new(SubdirDisk::new(Arc::clone(&disk), data_path(number))),
        };
        let watermark = Inventory::new(Arc::clone(&disk), manifest.store).watermark().ok();
        Ok(Self {
            disk,
            data,
            manifest,
            mode,
            watermark,
            log_damage: None,
            is_pending: false,
            _fence: fence,
            _lock: lock,
        })
    }

    /// Opens the log, and creates it on first use.
    ///
    /// `durable_lsn` is the highest log watermark of any checkpoint, or 0. `floors` are the
    /// checkpoint indexes. Only records above them are loaded into memory and returned.
    ///
    /// # Errors
    ///
    /// As [`Log::open`], or if the manifest cannot be written.
    pub fn open_log(
        &mut self,
        config: LogConfig,
        durable_lsn: u64,
        floors: BTreeMap<GroupId, Index>,
    ) -> Result<(Log, BTreeMap<GroupId, Recovered>), DataDirError> {
        let mode = match self.mode {
            DataMode::ReadOnly => LogMode::ReadOnly,
            _ if self.manifest.has_log => LogMode::Existing,
            _ => LogMode::Create,
        };
        let opening = Opening { store: self.manifest.store, durable_lsn, floors, mode };
        let opened = Log::open(Arc::clone(&self.data), config, &opening)?;
        if !self.manifest.has_log && self.mode != DataMode::ReadOnly {
            // From now on, a missing log means data loss.
            self.manifest.has_log = true;
            if !self.is_pending {
                write_manifest(&*self.disk, &self.manifest)?;
            }
        }
        Ok(opened)
    }

    fn inventory(&self) -> Inventory {
        Inventory::new(self.root(), self.store())
    }

    fn set_aside(&self) -> SetAside {
        SetAside { root: self.root(), data: files::in_data(&data_path(self.manifest.switched), "") }
    }

    /// Returns the disk of the whole directory.
    pub fn root(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.disk)
    }

    /// Returns the [id](Self::store) of a directory that may be in use.
    pub fn peek_store(disk: &dyn Disk) -> Result<[u8; 16], DataDirError> {
        Ok(read_manifest(disk)?.ok_or(DataDirError::NotSetUp)?.store)
    }

    /// Returns whether a process holds the lock of a directory.
    pub fn is_in_use(disk: &dyn Disk) -> bool {
        matches!(lock(disk), Err(DataDirError::InUse))
    }

    /// Copies the checkpoint of a group, if it has one, into the root of `to`.
    pub fn copy_checkpoint(&self, group: GroupId, to: &dyn Disk) -> io::Result<()> {
        files::copy_checkpoint(&*self.data, group.number(), to)
    }

    /// Returns the disk that holds the log and the checkpoints.
    ///
    /// If the directory was opened for writing, all operations on the disk fail once `self` is
    /// dropped, because another node may then own the directory.
    pub fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.data)
    }

    /// Returns the relative path of the directory for the database of `group`, and creates it
    /// durably. Returns `None` if it is missing in read-only mode.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn database_dir(&self, group: GroupId) -> Result<Option<String>, DataDirError> {
        let (disk, path) = (&self.disk, format!("{DATABASE_DIR}/g{}", group.number()));
        let found = if self.mode == DataMode::ReadOnly {
            disk.list(&path).map(drop)
        } else {
            let created = disk.create_dir_all(&path);
            created.and_then(|()| disk.sync_dir(DATABASE_DIR)).and_then(|()| disk.sync_dir(""))
        };
        match found {
            Ok(()) => Ok(Some(path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(disk_error("create the directory of a database")(error)),
        }
    }

    /// Returns the store id, which every log segment records.
    pub fn store(&self) -> [u8; 16] {
        self.manifest.store
    }

    /// Returns the identity in the manifest.
    pub fn identity(&self) -> &Identity {
        &self.manifest.identity
    }

    /// Reads a directory's identity without locking it. Returns `None` if it is not set up.
    ///
    /// # Errors
    ///
    /// [`DataDirError::Damaged`], [`DataDirError::Newer`], or a disk error.
    pub fn peek(disk: &dyn Disk) -> Result<Option<Identity>, DataDirError> {
        Ok(read_manifest(disk)?.map(|manifest| manifest.identity))
    }

    /// Copies the active data to an empty disk, and returns the number of bytes read.
    ///
    /// The copy can be opened in place of this directory. It has the inventory, so it keeps the
    /// evidence of a loss. Unreadable sectors of the log become zeros.
    ///
    /// # Errors
    ///
    /// If either disk fails. An incomplete copy has no MANIFEST and cannot be opened.
    pub fn copy_to(&self, to: &dyn Disk) -> Result<u64, DataDirError> {
        let copy = || {
            let mut copied = files::copy_data(&*self.data, to, &data_path(self.manifest.switched))?;
            copied += files::copy_inventory(&*self.disk, to)?;
            // The MANIFEST comes last, because it marks the copy as complete.
            copied += files::copy_file(&*self.disk, MANIFEST, to, MANIFEST)?;
            to.sync_dir("")?;
            Ok(copied)
        };
        copy().map_err(|source| DataDirError::Io { what: "copy it", source })
    }

    /// Returns an upper bound on the size of a [copy](Self::copy_to).
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn bytes(&self) -> Result<u64, DataDirError> {
        files::measure_data(&*self.data).map_err(disk_error("measure it"))
    }

    /// Removes inactive data: that of unfinished switches, and that replaced by finished ones.
    ///
    /// Opening the directory for writing also does this.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn remove_others(&self) -> Result<(), DataDirError> {
        files::remove_inactive(&*self.disk, self.manifest.switched)
            .map_err(disk_error("remove the leftovers of a driver switch"))
    }
}

fn check_names(identity: &Identity) -> Result<(), DataDirError> {
    if !is_driver_name(&identity.driver) {
        return Err(DataDirError::DriverName { name: identity.driver.clone() });
    }
    if !is_machine_name(&identity.machine) {
        return Err(DataDirError::MachineName { name: identity.machine.clone() });
    }
    Ok(())
}

fn lock(disk: &dyn Disk) -> Result<Box<dyn Debug + Send + Sync>, DataDirError> {
    disk.lock(LOCK).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => DataDirError::InUse,
        io::ErrorKind::NotFound => DataDirError::NotSetUp,
        _ => disk_error("lock it")(error),
    })
}

/// Checks that a directory without a manifest holds no node data, so that it can be set up.
fn check_empty(disk: &dyn Disk, names: &[String]) -> Result<(), DataDirError> {
    let mut found = Vec::new();
    for dir in [LOG_DIR, CHECKPOINT_DIR, DATABASE_DIR] {
        if names.iter().any(|name| name == dir) {
            let inside = disk.list(dir).map_err(disk_error("list it"))?;
            found.extend(inside.into_iter().map(|name| format!("{dir}/{name}")).take(1));
        }
    }
    found.extend(
        names.iter().filter(|name| name.starts_with(SWITCHED) && *name != GUARD_DIR).cloned(),
    );
    if found.is_empty() {
        Ok(())
    } else {
        Err(DataDirError::NoManifest { found: found.join(", ") })
    }
}

fn has_log(disk: &dyn Disk) -> Result<bool, DataDirError> {
    let names = list_if_exists(disk, LOG_DIR).map_err(disk_error("list it"))?;
    Ok(names.iter().any(|name| name.starts_with(SEGMENT_PREFIX)))
}
