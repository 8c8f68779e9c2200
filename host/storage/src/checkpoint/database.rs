//! A redb database that closes without touching its file.
//!
//! redb commits once more when it closes. A *fence* prevents that: dropping the fence revokes
//! redb's access to the file.

use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::page_sums::PageSums;
use super::tables::begin_durable;
use crate::disk::Fence;

/// A smaller file is read so quickly that another commit is not worth its flushes.
const SETTLE_BYTES_MIN: usize = 16 << 20;

/// A redb database that skips redb's commit on close.
///
/// That commit takes four flushes, and panics at a corrupt page. Our own commits already store all
/// that the next open needs. So `drop` first drops the `Fence`, which revokes redb's access to the
/// file.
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

    /// Closes the file and lets redb's last commit run, which truncates the free pages at the end.
    pub(super) fn trim_and_close(mut self) {
        // Keep the fence alive until redb has closed, so that redb can still write to the file.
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
        // Ignore a panic at a corrupt page. The next read of that page reports the corruption.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(self.redb.take())));
    }
}
