//! A redb database that closes without touching its file.

use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::page_sums::PageSums;
use super::tables::begin_durable;
use crate::disk::Fence;

/// A smaller file is read so quickly that another commit is not worth its flushes.
const SETTLE_BYTES_MIN: usize = 16 << 20;

/// redb commits when it closes a database. That takes four flushes, and panics at a corrupt page.
/// Each of our commits stores all that the next open needs, so a fence stops that last one.
#[derive(Debug)]
pub(super) struct Database {
    redb: Option<redb::Database>,
    sums: PageSums,
    fence: Option<Fence>,
}

impl Database {
    pub(super) const fn new(redb: redb::Database, sums: PageSums, fence: Fence) -> Self {
        Self { redb: Some(redb), sums, fence: Some(fence) }
    }

    /// Closes the file with a last commit, which gives back the free pages at its end.
    pub(super) fn trim_and_close(mut self) {
        let _fence = self.fence.take();
        drop(self);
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
        // The next use of a corrupt page reports it.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(self.redb.take())));
    }
}
