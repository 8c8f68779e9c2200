//! The changes of one shard that this node retains for watches, beyond the replicated change list.
//!
//! A *version* is one write to a row, with the row before and after it. The list is in memory, and
//! is not replicated.

use crate::limits::CHANGE_BYTES;
use crate::rows::row::Row;
use crate::store::changes::Written;
use crate::store::changes::chunked::Chunked;

/// One write to a watched table, with the row that it replaced.
#[derive(Debug)]
pub(crate) struct Version {
    pub(crate) revision: u64,
    pub(crate) table: u8,
    pub(crate) before: Option<Row>,
    pub(crate) after: Written,
}

impl Version {
    /// Returns the bytes charged. Rows count in full, although the table and other versions share
    /// them.
    fn cost(&self) -> u64 {
        let rows = self.before.as_ref().map_or(0, Row::len) + self.after.stored().len();
        CHANGE_BYTES + (self.after.key().len() + rows) as u64
    }
}

/// A shard's latest versions, in the order of the writes.
///
/// This is not replicated state. No reply, checkpoint or rule may depend on it.
#[derive(Debug, Default)]
pub(crate) struct Retained {
    list: Chunked<Version>,
    /// The versions after this revision are complete.
    compacted: u64,
    /// The writes after this revision have their `before`, so they can be undone.
    undone_to: u64,
}

impl Retained {
    /// Appends a version, and returns the bytes charged for it.
    pub(crate) fn push(&mut self, version: Version) -> u64 {
        if self.list.is_empty() {
            self.compacted = version.revision - 1;
        }
        let cost = version.cost();
        self.list.push_back(version);
        cost
    }

    /// Loads the end of the list, where [`push`](Self::push) writes, into the CPU's cache.
    pub(crate) fn prefetch(&self) {
        std::hint::black_box(self.list.back().map(|last| last.table));
    }

    /// Returns the oldest retained write.
    pub(crate) fn first(&self) -> Option<&Version> {
        self.list.iter().next()
    }

    /// Records that the versions of `revision` lack their `before`.
    pub(crate) fn cannot_undo(&mut self, revision: u64) {
        self.undone_to = revision;
    }

    /// Drops the fewest of the oldest versions that are charged `bytes`, and returns their charge.
    pub(crate) fn drop_oldest(&mut self, bytes: u64) -> u64 {
        // Old rows are not in the CPU's cache. Reading all before freeing any overlaps the misses.
        let (mut count, mut freed) = (0, 0);
        for version in self.list.iter() {
            if freed >= bytes {
                break;
            }
            count += 1;
            freed += version.cost();
            self.compacted = version.revision;
        }
        assert!(freed >= bytes, "the charged bytes belong to versions in the list");
        self.list.drop_front(count);
        freed
    }

    /// Returns the oldest revision from which the list is complete, unless the list is empty.
    pub(crate) fn oldest(&self) -> Option<u64> {
        (!self.list.is_empty()).then_some(self.compacted + 1)
    }

    /// Returns the versions from revision `from` on, or `None` if some of them may be missing.
    pub(crate) fn since(&self, from: u64) -> Option<impl Iterator<Item = &Version>> {
        if from < self.oldest()? {
            return None;
        }
        Some(self.list.iter_after(move |version| version.revision < from))
    }

    /// Returns the versions to undo for a read at `revision`, or `None` if that is not possible.
    pub(crate) fn after(&self, revision: u64) -> Option<impl Iterator<Item = &Version>> {
        self.since(revision + 1).filter(|_| revision >= self.undone_to)
    }
}
