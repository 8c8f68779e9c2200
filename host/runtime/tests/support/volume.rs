//! A simulated volume that reports its free space, and whose flushes a test can stall.

#![allow(dead_code, reason = "each test uses what it needs")]

use std::fmt::Debug;
use std::io;
use std::sync::{Arc, Condvar, Mutex};

use quorate_storage::{Disk, DiskFile, OpenMode, SimDisk};

type Stalled = Arc<(Mutex<bool>, Condvar)>;

#[derive(Debug)]
pub(crate) struct Volume {
    pub(crate) disk: SimDisk,
    capacity: u64,
    stalled: Stalled,
}

impl Volume {
    pub(crate) fn new(capacity: u64) -> Arc<Self> {
        let disk = SimDisk::new(1);
        disk.set_capacity(Some(capacity));
        Arc::new(Self { disk, capacity, stalled: Stalled::default() })
    }

    /// Blocks or releases the flushes of all files.
    pub(crate) fn stall(&self, stalled: bool) {
        *self.stalled.0.lock().unwrap() = stalled;
        self.stalled.1.notify_all();
    }
}

impl Disk for Volume {
    fn create_dir_all(&self, dir: &str) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(File { file: self.disk.open(path, mode)?, stalled: Arc::clone(&self.stalled) }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn free_bytes(&self) -> Option<u64> {
        Some(self.capacity - self.disk.used())
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
        self.disk.lock(path)
    }
}

#[derive(Debug)]
struct File {
    file: Box<dyn DiskFile>,
    stalled: Stalled,
}

impl DiskFile for File {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        let (stalled, changed) = &*self.stalled;
        drop(changed.wait_while(stalled.lock().unwrap(), |stalled| *stalled).unwrap());
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }
}
