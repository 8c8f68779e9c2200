//! The disk abstraction under the log and the checkpoints.
//!
//! ```text
//!   log, checkpoints, data directory
//!               |
//!             Disk ----> RealDisk    files under a directory
//!                  ----> MemoryDisk  never fails, forgets everything: `durability = "memory"`
//!                  ----> SimDisk     loses unsynced data, and fails on demand (feature `sim-disk`)
//! ```
//!
//! Paths are relative to the root of the disk, with `/` between their parts.
//!
//! A disk gives only the guarantees of POSIX. Written bytes are durable only after
//! [`DiskFile::sync`]. Created, renamed or removed names are durable only after [`Disk::sync_dir`]
//! on their directory. A sector of [`SECTOR_BYTES`] is written atomically.

mod fenced;
mod memory_disk;
mod real_disk;
mod retrying;
#[cfg(feature = "sim-disk")]
mod sim_disk;
mod subdir_disk;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::time::Duration;

pub(crate) use fenced::{Fence, Fenced};
pub use memory_disk::MemoryDisk;
pub use real_disk::RealDisk;
pub(crate) use retrying::Retrying;
use rustix::io::Errno;
#[cfg(feature = "sim-disk")]
pub use sim_disk::{Fault, Keep, SimDisk, is_power_cut};
pub(crate) use subdir_disk::SubdirDisk;

/// The size of a sector, which a disk writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading only.
    Read,
    /// An existing file, for reading and writing.
    Write,
    /// A file for reading and writing that is created, empty, if there is none.
    Create,
    /// A new file, for reading and writing. Fails if the file exists.
    CreateNew,
}

/// A directory tree whose files and directories are synced individually.
///
/// # Contract
///
/// Any thread may call any method. The disk never retries a failed operation. A caller must not
/// trust a file after a failed write or sync.
pub trait Disk: Debug + Send + Sync + 'static {
    /// Creates a directory and its missing parents. Each name is durable after
    /// [`sync_dir`](Self::sync_dir) on its parent.
    ///
    /// # Errors
    ///
    /// Any error from the operating system.
    fn create_dir_all(&self, dir: &str) -> io::Result<()>;

    /// Returns the sorted names in a directory, without `.` and `..`.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] if there is no such directory.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;

    /// Opens a file.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] or [`io::ErrorKind::AlreadyExists`], depending on `mode`.
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Box<dyn DiskFile>>;

    /// Renames a file, replacing `to` if it exists. Durable after [`sync_dir`](Self::sync_dir).
    ///
    /// # Errors
    ///
    /// Any error from the operating system.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Durable after [`sync_dir`](Self::sync_dir). Open handles stay valid.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::NotFound`] if there is no such file.
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Removes an empty directory. An implementation may do nothing, since this frees no space.
    ///
    /// # Errors
    ///
    /// Any error from the operating system.
    fn remove_dir(&self, dir: &str) -> io::Result<()> {
        let _ = dir;
        Ok(())
    }

    /// Makes the names in a directory durable; `""` is the root.
    ///
    /// # Errors
    ///
    /// Any error from the operating system.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;

    /// Returns the free space, if known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns how long a flush of a simulated disk takes in paused time, if a test has set that.
    fn simulated_flush_time(&self) -> Option<Duration> {
        None
    }

    /// Returns how long writing a checkpoint takes on a paused test clock, if a test has set that.
    /// A real disk returns `None`.
    fn simulated_checkpoint_time(&self) -> Option<Duration> {
        None
    }

    /// Waits before the caller repeats a failed read. The default returns at once, which suits a
    /// simulated disk.
    fn pause(&self, duration: Duration) {
        let _ = duration;
    }

    /// Locks a file exclusively, creating it if needed. The lock lasts until the guard is dropped
    /// or the process exits.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::WouldBlock`] if the file is already locked.
    fn lock(&self, path: &str) -> io::Result<Box<dyn Debug + Send + Sync>>;
}

/// An open file.
///
/// # Contract
///
/// Any thread may call any method. Writes to disjoint ranges do not affect each other.
pub trait DiskFile: Debug + Send + Sync {
    /// Fills `bytes` from `offset` on.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::UnexpectedEof`] if the file is too short.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;

    /// Writes all of `bytes` from `offset` on; the file grows as needed.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if the disk is full. After an error, any part of `bytes` may
    /// have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes all writes and the file length durable.
    ///
    /// # Errors
    ///
    /// After an error the file must not be trusted, even if a later call succeeds.
    fn sync(&self) -> io::Result<()>;

    /// Length in bytes.
    ///
    /// # Errors
    ///
    /// Any error from the operating system.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    ///
    /// # Errors
    ///
    /// As [`len`](Self::len).
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Returns the space that the file takes on the disk, which excludes its holes. The default
    /// returns its length.
    ///
    /// # Errors
    ///
    /// As [`len`](Self::len).
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.len()
    }

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if the disk is full.
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Asks that the next reads come from the device, and not from a cache. The default does
    /// nothing.
    fn evict_cache(&self) {}
}

/// Removes a file, and succeeds if there is none.
pub(crate) fn remove_if_exists(disk: &dyn Disk, path: &str) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Lists a directory. A missing directory counts as empty.
pub(crate) fn list_if_exists(disk: &dyn Disk, dir: &str) -> io::Result<Vec<String>> {
    match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed,
    }
}

/// Opens a file, or returns `None` if there is none.
pub(crate) fn open_if_exists(
    disk: &dyn Disk,
    path: &str,
    mode: OpenMode,
) -> io::Result<Option<Box<dyn DiskFile>>> {
    match disk.open(path, mode) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}

/// Whether a read has failed because the bytes are lost, and not for lack of permission or
/// resources. The read must have gone through a [`Retrying`] disk.
pub(crate) fn is_lost(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof || is_device_error(error)
}

fn is_device_error(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG))
}

/// Reads at `offset`, with zeros in place of lost sectors. Returns the offsets of those sectors.
pub(crate) fn read_sectors(
    file: &dyn DiskFile,
    offset: u64,
    bytes: &mut [u8],
) -> io::Result<BTreeSet<u64>> {
    let mut lost = BTreeSet::new();
    if file.read_at(offset, bytes).is_err() {
        for (offset, sector) in (offset..).step_by(SECTOR_BYTES).zip(bytes.chunks_mut(SECTOR_BYTES))
        {
            match file.read_at(offset, sector) {
                Err(error) if is_lost(&error) => {
                    sector.fill(0);
                    lost.insert(offset);
                }
                read => read?,
            }
        }
    }
    Ok(lost)
}

/// Whether an error reports a shortage that may pass: of disk space, quota or file descriptors.
pub(crate) fn is_exhausted(error: &io::Error) -> bool {
    let is_full = matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    );
    is_full || lacks_descriptors(error)
}

/// Whether an error reports that the process or the system can open no further file.
pub(crate) fn lacks_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(TOO_MANY_FILES | TOO_MANY_FILES_IN_SYSTEM))
}

/// `EMFILE`: the process has too many open files. `std` has no error kind for it, but the number is
/// the same on every Unix.
const TOO_MANY_FILES: i32 = 24;

/// `ENFILE`: the system has too many open files.
const TOO_MANY_FILES_IN_SYSTEM: i32 = 23;
