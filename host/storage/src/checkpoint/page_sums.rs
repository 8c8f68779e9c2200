//! Keeps redb from reading a page that has changed on disk while its file is open.
//!
//! redb compares its own checksums only in a check of the whole file. In a commit, a corrupt page
//! can make it panic twice, which aborts the process.

use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::backend::PAGE_BYTES;
use crate::DiskFile;

/// The checksum of a page that was neither read nor written as a whole.
const UNKNOWN: u32 = 0;

/// The checksum of each page of a file, in memory. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct PageSums(Arc<Mutex<Vec<u32>>>);

impl PageSums {
    /// Makes a read of `file` fail if a page differs from its last write, or from an earlier read.
    pub(super) fn guard(&self, file: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        Box::new(CheckedFile { file, sums: self.clone() })
    }

    /// Returns the end of the last page that was read or written.
    pub(super) fn known_bytes(&self) -> usize {
        self.lock().len() * PAGE_BYTES
    }

    /// Returns the size of the pages that were read or written.
    pub(super) fn touched_bytes(&self) -> u64 {
        (self.lock().iter().filter(|sum| **sum != UNKNOWN).count() * PAGE_BYTES) as u64
    }

    fn lock(&self) -> MutexGuard<'_, Vec<u32>> {
        self.0.lock()
    }

    /// Compares the whole pages in `bytes` with their checksums, and learns the unknown ones.
    fn compare(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if !offset.is_multiple_of(PAGE_BYTES as u64) {
            return Ok(());
        }
        for (page, bytes) in (page_of(offset)..).zip(bytes.as_chunks::<PAGE_BYTES>().0) {
            let (sum, mut sums) = (crc32fast::hash(bytes), self.lock());
            if sums.len() <= page {
                sums.resize(page + 1, UNKNOWN);
            }
            if ![UNKNOWN, sum].contains(&sums[page]) {
                let problem = format!("page {page} has changed on the disk");
                return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
            }
            sums[page] = sum;
        }
        Ok(())
    }

    fn forget(&self, offset: u64, len: usize) {
        let end = page_of(offset + (len + PAGE_BYTES - 1) as u64);
        self.lock().iter_mut().take(end).skip(page_of(offset)).for_each(|sum| *sum = UNKNOWN);
    }
}

const fn page_of(offset: u64) -> usize {
    (offset / PAGE_BYTES as u64) as usize
}

#[derive(Debug)]
struct CheckedFile {
    file: Box<dyn DiskFile>,
    sums: PageSums,
}

impl DiskFile for CheckedFile {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_at(offset, bytes)?;
        self.sums.compare(offset, bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.sums.forget(offset, bytes.len());
        self.file.write_at(offset, bytes)?;
        self.sums.compare(offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.sums.lock().truncate(page_of(bytes));
        self.file.set_len(bytes)
    }
}
