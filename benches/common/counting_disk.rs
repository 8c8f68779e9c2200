//! A real disk that counts written bytes and syncs.

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_storage::{Disk, DiskFile, LOG_DIR, OpenMode, RealDisk};

/// Counts the log's writes and syncs. Filling a spare segment with zeros does not count.
#[derive(Debug)]
pub(crate) struct CountingDisk {
    disk: RealDisk,
    counts: Arc<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    syncs: AtomicU64,
    bytes: AtomicU64,
}

/// A reading of the counters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counted {
    pub(crate) syncs: u64,
    pub(crate) bytes: u64,
}

impl Counted {
    pub(crate) fn since(self, before: Self) -> Self {
        Self { syncs: self.syncs - before.syncs, bytes: self.bytes - before.bytes }
    }
}

impl CountingDisk {
    pub(crate) fn new(root: &Path) -> Self {
        Self { disk: RealDisk::new(root), counts: Arc::default() }
    }

    pub(crate) fn counted(&self) -> Counted {
        Counted {
            syncs: self.counts.syncs.load(Ordering::Relaxed),
            bytes: self.counts.bytes.load(Ordering::Relaxed),
        }
    }
}

impl Disk for CountingDisk {
    fn create_dir_all(&self, dir: &str) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let file = self.disk.open(path, mode)?;
        if !path.starts_with(LOG_DIR) {
            return Ok(file);
        }
        Ok(Box::new(CountingFile {
            file,
            counts: Arc::clone(&self.counts),
            has_data: false.into(),
        }))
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

    fn lock(&self, path: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
        self.disk.lock(path)
    }
}

#[derive(Debug)]
struct CountingFile {
    file: Box<dyn DiskFile>,
    counts: Arc<Counts>,
    /// Whether the log has written to the file. It reuses the handle that wrote the zeros.
    has_data: AtomicBool,
}

impl DiskFile for CountingFile {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if bytes.iter().any(|byte| *byte != 0) {
            self.has_data.store(true, Ordering::Relaxed);
            self.counts.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        self.file.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        if self.has_data.load(Ordering::Relaxed) {
            self.counts.syncs.fetch_add(1, Ordering::Relaxed);
        }
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }
}
