//! A disk that repeats failed reads, so that a passing fault does not look like corruption.
//!
//! A device reports a lost sector and a lost connection with the same error. This disk passes that
//! error on only if the read keeps failing while a *control read* reaches the device.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{Disk, DiskFile, OpenMode, is_device_error};
use crate::layout::{CHECKPOINT_DIR, CHECKPOINT_SUFFIX, LOG_DIR, SEGMENT_PREFIX, SWITCHED};

/// A file system may keep a file up to this size in its metadata, which it caches whatever we ask.
const INLINE_BYTES_MAX: u64 = 4096;

/// The number of files that a control read tries in each directory. Some may be corrupt.
const CONTROL_FILES_MAX: usize = 3;

const PAUSE: Duration = Duration::from_millis(250);

/// A read shows corruption if this many retries in a row fail, each before a control read.
const RETRIES_FOR_DAMAGE: u32 = 8;

/// After this many retries, the read fails with an error that does not count as corruption.
const RETRIES_MAX: u32 = 40;

/// Wraps the root of a data directory.
#[derive(Clone, Debug)]
pub(crate) struct Retrying(pub(crate) Arc<dyn Disk>);

impl Retrying {
    /// `is_damaged` records that the file has shown corruption. Its further lost sectors then cause
    /// no pauses, because there can be thousands.
    fn retry<T>(
        &self,
        is_damaged: &AtomicBool,
        mut read: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let needed = if is_damaged.load(Ordering::Relaxed) { 1 } else { RETRIES_FOR_DAMAGE };
        let (mut retries, mut beside_control) = (0, 0);
        loop {
            let error = match read() {
                Err(error) if is_device_error(&error) => error,
                done => return done,
            };
            beside_control = if self.reaches_device() { beside_control + 1 } else { 0 };
            if beside_control > needed {
                is_damaged.store(true, Ordering::Relaxed);
                return Err(error);
            }
            if retries == RETRIES_MAX {
                return Err(io::Error::other(format!(
                    "{error}; other files are unreadable too, so check the disk and its connection"
                )));
            }
            retries += 1;
            if beside_control == 0 || needed > 1 {
                self.0.pause(PAUSE);
            }
        }
    }

    /// Reads the start of a segment or a checkpoint, which is never a hole.
    fn reaches_device(&self) -> bool {
        let list = |dir: &str| self.0.list(dir).unwrap_or_default();
        let switched = list("").into_iter().filter(|name| name.starts_with(SWITCHED));
        let parents = switched.map(|name| name + "/").chain([String::new()]);
        let mut dirs = parents.flat_map(|it| [LOG_DIR, CHECKPOINT_DIR].map(|dir| it.clone() + dir));
        dirs.any(|dir| {
            let names = list(&dir).into_iter();
            let written = names
                .filter(|it| it.starts_with(SEGMENT_PREFIX) || it.ends_with(CHECKPOINT_SUFFIX));
            written.take(CONTROL_FILES_MAX).any(|name| self.reads(&format!("{dir}/{name}")))
        })
    }

    fn reads(&self, path: &str) -> bool {
        let Ok(file) = self.0.open(path, OpenMode::Read) else { return false };
        file.evict_cache();
        file.len().is_ok_and(|len| len > INLINE_BYTES_MAX)
            && file.read_at(0, &mut [0]).is_ok()
            // Other systems evict nothing. On macOS, a flush always reaches the device.
            && (cfg!(target_os = "linux") || file.sync().is_ok())
    }
}

#[deny(clippy::missing_trait_methods)]
impl Disk for Retrying {
    fn create_dir_all(&self, dir: &str) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.retry(&AtomicBool::new(false), || self.0.list(dir))
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let (is_damaged, open) = (AtomicBool::new(false), || self.0.open(path, mode));
        let file = match mode {
            OpenMode::Read | OpenMode::Write => self.retry(&is_damaged, open),
            OpenMode::Create | OpenMode::CreateNew => open(),
        }?;
        Ok(Box::new(RetryingFile { file, disk: self.clone(), is_damaged }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(path)
    }

    fn remove_dir(&self, dir: &str) -> io::Result<()> {
        self.0.remove_dir(dir)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.0.free_bytes()
    }

    fn simulated_flush_time(&self) -> Option<Duration> {
        self.0.simulated_flush_time()
    }

    fn simulated_checkpoint_time(&self) -> Option<Duration> {
        self.0.simulated_checkpoint_time()
    }

    fn pause(&self, duration: Duration) {
        self.0.pause(duration);
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
        self.0.lock(path)
    }
}

#[derive(Debug)]
struct RetryingFile {
    file: Box<dyn DiskFile>,
    disk: Retrying,
    is_damaged: AtomicBool,
}

#[deny(clippy::missing_trait_methods)]
impl DiskFile for RetryingFile {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.disk.retry(&self.is_damaged, || self.file.read_at(offset, bytes))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.retry(&self.is_damaged, || self.file.len())
    }

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.file.allocated_bytes()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn evict_cache(&self) {
        self.file.evict_cache();
    }
}
