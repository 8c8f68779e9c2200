//! The change list: a shard's latest changes in revision order, which watches read.

pub(crate) mod chunked;
pub(crate) mod histories;
pub(crate) mod history_budget;
pub(crate) mod retained;
pub(crate) mod retention;
pub(crate) mod waiters;

use std::collections::VecDeque;

use crate::Table;
use crate::limits::CHANGE_BYTES;
use crate::rows::key::Key;
use crate::rows::mark::Mark;
use crate::rows::row::{Row, RowView};

/// What a write left at its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Written {
    Put(Row),
    Removed(Key),
}

impl Written {
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Self::Put(row) => row.key(),
            Self::Removed(key) => key.as_slice(),
        }
    }

    pub(crate) fn row(&self) -> Option<&Row> {
        match self {
            Self::Put(row) => Some(row),
            Self::Removed(_) => None,
        }
    }

    /// Returns the stored bytes of the row, which are empty for a removal.
    pub(crate) fn stored(&self) -> &[u8] {
        self.row().map_or(&[], Row::stored)
    }

    pub(crate) fn view(&self, revision: u64) -> ChangeView<'_> {
        ChangeView { revision, key: self.key(), row: self.row().map(Row::view) }
    }
}

/// One write of the current operation.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) table: u8,
    pub(crate) before: Option<Row>,
    pub(crate) after: Written,
}

impl Write {
    pub(crate) fn is_watched(&self, tables: &[Table]) -> bool {
        tables.iter().any(|own| own.number == self.table && own.watched)
    }
}

/// One write to a watched table.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) revision: u64,
    pub(crate) table: u8,
    pub(crate) written: Written,
    pub(crate) mark: Mark,
}

impl Change {
    pub(crate) fn cost(&self) -> u64 {
        let bytes = match &self.written {
            Written::Put(row) => row.len(),
            Written::Removed(key) => key.as_slice().len(),
        };
        CHANGE_BYTES + bytes as u64
    }
}

/// The latest changes, numbered without gaps in the order of the writes.
#[derive(Debug, Default)]
pub(crate) struct ChangeList {
    list: VecDeque<Change>,
    /// The number of the first change in the list.
    first: u64,
    /// Bytes charged for the list.
    bytes: u64,
    /// The revision of the latest change that was dropped; changes after it are complete.
    compacted: u64,
}

impl ChangeList {
    pub(crate) fn restored(first: u64, compacted: u64) -> Self {
        Self { first, compacted, ..Self::default() }
    }

    /// Returns the list of a cold shard, which has the same counters but holds no changes.
    pub(crate) fn counters(&self) -> Self {
        Self { list: VecDeque::new(), ..*self }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Change> {
        self.list.iter()
    }

    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn compacted(&self) -> u64 {
        self.compacted
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    /// Returns the revision of the latest change ever added to the list.
    pub(crate) fn newest_revision(&self) -> u64 {
        self.list.back().map_or(self.compacted, |change| change.revision)
    }

    /// Returns the number of the next change.
    pub(crate) fn next_number(&self) -> u64 {
        self.first + self.list.len() as u64
    }

    pub(crate) fn push(&mut self, change: Change) {
        assert!(
            self.newest_revision() <= change.revision,
            "changes must be appended in revision order"
        );
        if self.list.capacity() == 0 {
            // Most namespaces are small and idle, so avoid the default initial capacity of four.
            self.list.reserve_exact(1);
        }
        self.bytes += change.cost();
        self.list.push_back(change);
    }

    /// Frees the spare capacity.
    pub(crate) fn shrink_to_fit(&mut self) {
        self.list.shrink_to_fit();
    }

    /// Drops the oldest change.
    pub(crate) fn pop(&mut self) -> Option<(u64, Change)> {
        let change = self.list.pop_front()?;
        Some((self.count_dropped(change.revision, change.cost()), change))
    }

    /// Updates the counters for dropping the oldest change, and returns its number.
    pub(crate) fn count_dropped(&mut self, revision: u64, cost: u64) -> u64 {
        self.first += 1;
        self.bytes -= cost;
        self.compacted = revision;
        self.first - 1
    }

    /// Returns the changes from revision `from` on, or `None` if some of them were dropped.
    pub(crate) fn since(&self, from: u64) -> Option<impl Iterator<Item = &Change>> {
        if from <= self.compacted {
            return None;
        }
        let start = self.list.partition_point(|change| change.revision < from);
        Some(self.list.range(start..))
    }
}

/// A borrowed view of one change.
#[derive(Clone, Copy, Debug)]
pub struct ChangeView<'a> {
    /// The revision of the change. All changes of one operation share a revision.
    pub revision: u64,
    /// The key.
    pub key: &'a [u8],
    /// The written row, or `None` if the row was removed.
    pub row: Option<RowView<'a>>,
}
