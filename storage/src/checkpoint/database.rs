//! A redb database that can be closed even if its file is corrupt.

use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::page_sums::PageSums;
use super::tables::begin_durable;
use crate::disk::Fence;

/// A smaller file is read so quickly that another commit is not worth its flushes.
const SETTLE_BYTES_MIN: usize = 16 << 20;

/// redb commits when it closes a database, and panics if it reads a corrupt page on the way.
#[derive(Debug)]
pub(super) struct Database {
    redb: Option<redb::Database>,
    sums: PageSums,
    /// Keeps that commit from reading a file that is open only for reading. Its pages may be
    /// unchecked, or a writer may have reused them.
    fence: Option<Fence>,
}

impl Database {
    pub(super) const fn new(redb: redb::Database, sums: PageSums, fence: Option<Fence>) -> Self {
        Self { redb: Some(redb), sums, fence }
    }

    pub(super) fn sums(&self) -> PageSums {
        self.sums.clone()
    }

    /// Keeps the reads of a large file fast after a commit.
    ///
    /// After a commit, redb records the pages that it has freed only in its write buffer. Until the
    /// next commit, each read that misses the cache searches all of that buffer, which takes as
    /// long as the read itself. An empty commit frees no page, and empties the buffer.
    pub(super) fn settle(&self) -> Result<(), redb::Error> {
        if self.sums.known_bytes() >= SETTLE_BYTES_MIN {
            begin_durable(self)?.commit()?;
        }
        Ok(())
    }

    /// Returns the size of the pairs and their B-tree.
    pub(super) fn live_bytes(&self) -> Result<u64, redb::Error> {
        let transaction = self.begin_write()?;
        let stats = transaction.stats()?;
        transaction.abort()?;
        Ok(stats.stored_bytes() + stats.metadata_bytes())
    }
}

impl Deref for Database {
    type Target = redb::Database;

    fn deref(&self) -> &Self::Target {
        self.redb.as_ref().expect("only `drop` takes the database")
    }
}

impl DerefMut for Database {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.redb.as_mut().expect("only `drop` takes the database")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.fence = None;
        // That commit holds no data. The next use of the corrupt page reports it.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(self.redb.take())));
    }
}
