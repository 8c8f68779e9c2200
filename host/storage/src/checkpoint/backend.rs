//! redb on a [`DiskFile`].

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use crate::DiskFile;

/// The backend syncs early after this many bytes. Otherwise a large checkpoint would reach the disk
/// in one burst and delay the log's small syncs.
const SYNC_INTERVAL_BYTES: u64 = 1 << 20;

/// redb reads past the end only if the file was truncated or a page number is corrupt. The disk
/// works, so the error blames the data.
fn beyond_the_end() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a page is beyond the end of the file")
}

/// redb on a [`DiskFile`].
#[derive(Debug)]
pub struct FileBackend {
    file: Box<dyn DiskFile>,
    /// Bytes written since the last sync.
    unsynced: AtomicU64,
    /// Whether a sync has failed. redb may ignore the failure of an early sync, and the disk
    /// reports the loss only once.
    sync_failed: AtomicBool,
}

impl FileBackend {
    /// Wraps an open file.
    pub fn new(file: Box<dyn DiskFile>) -> Self {
        Self { file, unsynced: AtomicU64::new(0), sync_failed: AtomicBool::new(false) }
    }

    /// Fails if an earlier sync has failed.
    fn check(&self) -> io::Result<()> {
        match self.sync_failed.load(Ordering::Relaxed) {
            true => Err(io::Error::other("an earlier sync failed and may have lost data")),
            false => Ok(()),
        }
    }
}

impl StorageBackend for FileBackend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read_at(offset, out).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => beyond_the_end().into(),
            _ => error.into(),
        })
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.check()?;
        Ok(self.file.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.check()?;
        self.unsynced.store(0, Ordering::Relaxed);
        // A failed sync loses data, even on a full disk, so the error must not look retryable.
        self.file.sync().map_err(|error| {
            self.sync_failed.store(true, Ordering::Relaxed);
            io::Error::other(format!("sync failed: {error}")).into()
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.check()?;
        self.file.write_at(offset, data)?;
        let bytes = data.len() as u64;
        // This is only an optimization: redb requests the syncs that durability needs.
        if self.unsynced.fetch_add(bytes, Ordering::Relaxed) + bytes >= SYNC_INTERVAL_BYTES {
            self.sync_data()?;
        }
        Ok(())
    }
}

pub(super) const PAGE_BYTES: usize = 4096;

/// redb on a read-only [`DiskFile`]. redb writes even on open; those writes stay in memory.
#[derive(Debug)]
pub(super) struct OverlayBackend {
    file: Box<dyn DiskFile>,
    overlay: Mutex<Overlay>,
}

#[derive(Debug)]
struct Overlay {
    len: u64,
    /// The length of the file's prefix that was never truncated. Later bytes read as zeros.
    file_len: u64,
    pages: BTreeMap<u64, Box<[u8]>>,
}

impl OverlayBackend {
    pub(super) fn new(file: Box<dyn DiskFile>) -> io::Result<Self> {
        let len = file.len()?;
        let overlay = Overlay { len, file_len: len, pages: BTreeMap::new() };
        Ok(Self { file, overlay: Mutex::new(overlay) })
    }

    fn with<T>(&self, act: impl FnOnce(&mut Overlay) -> T) -> T {
        act(&mut self.overlay.lock())
    }

    /// Reads a page from the underlying file.
    fn page(&self, page: u64, file_len: u64) -> io::Result<Box<[u8]>> {
        let mut bytes = vec![0; PAGE_BYTES].into_boxed_slice();
        let from = page * PAGE_BYTES as u64;
        let len = file_len.saturating_sub(from).min(PAGE_BYTES as u64) as usize;
        self.file.read_at(from, &mut bytes[..len])?;
        Ok(bytes)
    }
}

/// Splits a byte range into `(page, offset in the page, length)` parts.
fn pages(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    let mut at = offset;
    let end = offset + len as u64;
    std::iter::from_fn(move || {
        (at < end).then(|| {
            let (page, from) = (at / PAGE_BYTES as u64, (at % PAGE_BYTES as u64) as usize);
            let bytes = (PAGE_BYTES - from).min((end - at) as usize);
            at += bytes as u64;
            (page, from, bytes)
        })
    })
}

impl StorageBackend for OverlayBackend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.with(|overlay| overlay.len))
    }

    fn read(&self, offset: u64, mut out: &mut [u8]) -> Result<(), BackendError> {
        self.with(|overlay| {
            if offset + out.len() as u64 > overlay.len {
                return Err(beyond_the_end().into());
            }
            for (page, from, bytes) in pages(offset, out.len()) {
                let (now, rest) = std::mem::take(&mut out).split_at_mut(bytes);
                match overlay.pages.get(&page) {
                    Some(page) => now.copy_from_slice(&page[from..from + bytes]),
                    None if bytes == PAGE_BYTES && page < overlay.file_len / PAGE_BYTES as u64 => {
                        self.file.read_at(page * PAGE_BYTES as u64, now)?;
                    }
                    None => {
                        let page = self.page(page, overlay.file_len)?;
                        now.copy_from_slice(&page[from..from + bytes]);
                    }
                }
                out = rest;
            }
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.with(|overlay| {
            if len < overlay.len {
                overlay.file_len = overlay.file_len.min(len);
                let last = len / PAGE_BYTES as u64;
                overlay.pages.split_off(&(last + 1));
                if let Some(page) = overlay.pages.get_mut(&last) {
                    page[(len % PAGE_BYTES as u64) as usize..].fill(0);
                }
            }
            overlay.len = len;
        });
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, mut data: &[u8]) -> Result<(), BackendError> {
        let end = offset + data.len() as u64;
        self.with(|overlay| {
            for (page, from, bytes) in pages(offset, data.len()) {
                let (now, rest) = data.split_at(bytes);
                let file_len = overlay.file_len;
                let slot = match overlay.pages.entry(page) {
                    std::collections::btree_map::Entry::Occupied(slot) => slot.into_mut(),
                    std::collections::btree_map::Entry::Vacant(slot) => {
                        slot.insert(self.page(page, file_len)?)
                    }
                };
                slot[from..from + bytes].copy_from_slice(now);
                data = rest;
            }
            overlay.len = overlay.len.max(end);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk, Fault, MemoryDisk, OpenMode, SimDisk};

    /// redb ignores errors of optional writes, and would thus miss data lost by an early sync.
    #[test]
    fn failed_sync_fails_all_later_writes() {
        let disk = SimDisk::new(1);
        let backend = FileBackend::new(disk.open("a", OpenMode::Create).unwrap());
        disk.fail_at(disk.ops() + 1, Fault::Eio);
        let bytes = vec![7; SYNC_INTERVAL_BYTES as usize];
        assert!(backend.write(0, &bytes).is_err(), "the early sync fails");
        assert!(backend.sync_data().is_err());
        assert!(backend.write(0, &bytes[..1]).is_err());
        assert!(backend.set_len(0).is_err());
    }

    #[test]
    fn overlay_keeps_writes_in_memory() {
        let disk = MemoryDisk::new();
        let file = disk.open("a", OpenMode::Create).unwrap();
        file.write_at(0, &[1; 10_000]).unwrap();
        let overlay = OverlayBackend::new(disk.open("a", OpenMode::Read).unwrap()).unwrap();
        overlay.write(4090, &[2; 10]).unwrap();
        let mut bytes = [0; 14];
        overlay.read(4088, &mut bytes).unwrap();
        assert_eq!(bytes, [1, 1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2, 1, 1]);
        overlay.set_len(9000).unwrap();
        overlay.set_len(10_000).unwrap();
        let mut bytes = [9; 4];
        overlay.read(8998, &mut bytes).unwrap();
        assert_eq!(bytes, [1, 1, 0, 0]);
        let mut bytes = [0; 10_000];
        file.read_at(0, &mut bytes).unwrap();
        assert_eq!(bytes, [1; 10_000]);
    }
}
