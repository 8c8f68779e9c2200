//! A disk whose access can be revoked, even for open files.
//!
//! A slow reader can keep a checkpoint file open after its node has closed, and redb writes when it
//! closes a file. Another node may own the directory by then.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;

use super::{Disk, DiskFile, OpenMode};

/// A disk that fails all operations once its `Fence` is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Fenced {
    disk: Arc<dyn Disk>,
    is_revoked: Arc<RwLock<bool>>,
}

/// Revokes access to its disk on drop, after waiting for operations in flight.
#[derive(Debug)]
pub(crate) struct Fence(Arc<RwLock<bool>>);

impl Fenced {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> (Self, Fence) {
        let is_revoked = Arc::<RwLock<bool>>::default();
        (Self { disk, is_revoked: Arc::clone(&is_revoked) }, Fence(is_revoked))
    }
}

impl Fence {
    /// Like [`Fenced::new`], for one file.
    pub(crate) fn around(file: Box<dyn DiskFile>) -> (Box<dyn DiskFile>, Self) {
        let is_revoked = Arc::<RwLock<bool>>::default();
        (Box::new(FencedFile { file, is_revoked: Arc::clone(&is_revoked) }), Self(is_revoked))
    }
}

impl Drop for Fence {
    fn drop(&mut self) {
        *self.0.write() = true;
    }
}

/// Runs an operation unless access has been revoked.
fn unless_revoked<T>(
    is_revoked: &RwLock<bool>,
    act: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let is_revoked = is_revoked.read();
    if *is_revoked {
        return Err(io::Error::other("the node that had this file open was closed"));
    }
    act()
}

#[deny(clippy::missing_trait_methods)]
impl Disk for Fenced {
    fn create_dir_all(&self, dir: &str) -> io::Result<()> {
        unless_revoked(&self.is_revoked, || self.disk.create_dir_all(dir))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        unless_revoked(&self.is_revoked, || self.disk.list(dir))
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let file = unless_revoked(&self.is_revoked, || self.disk.open(path, mode))?;
        Ok(Box::new(FencedFile { file, is_revoked: Arc::clone(&self.is_revoked) }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        unless_revoked(&self.is_revoked, || self.disk.rename(from, to))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        unless_revoked(&self.is_revoked, || self.disk.remove(path))
    }

    fn remove_dir(&self, dir: &str) -> io::Result<()> {
        unless_revoked(&self.is_revoked, || self.disk.remove_dir(dir))
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        unless_revoked(&self.is_revoked, || self.disk.sync_dir(dir))
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    fn simulated_flush_time(&self) -> Option<Duration> {
        self.disk.simulated_flush_time()
    }

    fn simulated_checkpoint_time(&self) -> Option<Duration> {
        self.disk.simulated_checkpoint_time()
    }

    fn pause(&self, duration: Duration) {
        self.disk.pause(duration);
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
        unless_revoked(&self.is_revoked, || self.disk.lock(path))
    }
}

#[derive(Debug)]
struct FencedFile {
    file: Box<dyn DiskFile>,
    is_revoked: Arc<RwLock<bool>>,
}

#[deny(clippy::missing_trait_methods)]
impl DiskFile for FencedFile {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        unless_revoked(&self.is_revoked, || self.file.read_at(offset, bytes))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        unless_revoked(&self.is_revoked, || self.file.write_at(offset, bytes))
    }

    fn sync(&self) -> io::Result<()> {
        unless_revoked(&self.is_revoked, || self.file.sync())
    }

    fn len(&self) -> io::Result<u64> {
        unless_revoked(&self.is_revoked, || self.file.len())
    }

    fn is_empty(&self) -> io::Result<bool> {
        unless_revoked(&self.is_revoked, || self.file.is_empty())
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        unless_revoked(&self.is_revoked, || self.file.allocated_bytes())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        unless_revoked(&self.is_revoked, || self.file.set_len(bytes))
    }

    fn evict_cache(&self) {
        self.file.evict_cache();
    }
}
