//! One namespace's state.

use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, RwLock};

use quorate_replicator::ShardKey;

use crate::changes::{ChangeList, ChangeView};
use crate::limits::{DEADLINE_BYTES, NAMESPACE_BYTES, ROW_BYTES};
use crate::mark::Mark;
use crate::retained::Retained;
use crate::row::{Row, RowView};
use crate::rows::Rows;
use crate::rules_version;

/// One namespace's state behind a lock. A shard has no task, file or timer of its own.
pub(crate) struct Shard {
    key: ShardKey,
    /// Only the apply thread writes, for one run of frames at a time. Readers hold the lock for one
    /// page. Only the apply thread may take other locks while holding this one.
    pub(crate) state: RwLock<State>,
}

impl Shard {
    pub(crate) fn new(key: ShardKey, state: State) -> Arc<Self> {
        Arc::new(Self { key, state: RwLock::new(state) })
    }

    pub(crate) fn key(&self) -> &ShardKey {
        &self.key
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.key, f)
    }
}

/// The contents of a shard.
#[derive(Debug)]
pub(crate) struct State {
    /// Tables by number. A shard has few, so lookups are linear.
    tables: Vec<(u8, Rows)>,
    pub(crate) revision: u64,
    /// Bytes charged for the shard.
    pub(crate) bytes: u64,
    pub(crate) changes: ChangeList,
    pub(crate) retained: Retained,
    pub(crate) mark: Mark,
}

/// A shard's counters as stored in a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) revision: u64,
    pub(crate) first_change: u64,
    pub(crate) compacted: u64,
    pub(crate) bytes: u64,
}

impl State {
    /// Creates the state of an unused namespace.
    pub(crate) fn new() -> Self {
        Self {
            tables: Vec::new(),
            revision: 0,
            bytes: NAMESPACE_BYTES,
            changes: ChangeList::default(),
            retained: Retained::default(),
            mark: Mark::NEW,
        }
    }

    pub(crate) fn head(&self) -> Head {
        Head {
            revision: self.revision,
            first_change: self.changes.first(),
            compacted: self.changes.compacted(),
            bytes: self.bytes,
        }
    }

    pub(crate) fn rows(&self, table: u8) -> Option<&Rows> {
        self.tables.iter().find(|(number, _)| *number == table).map(|(_, rows)| rows)
    }

    pub(crate) fn rows_mut(&mut self, table: u8) -> &mut Rows {
        let index = self.tables.iter().position(|(number, _)| *number == table);
        let index = index.unwrap_or_else(|| {
            self.tables.reserve_exact(1);
            self.tables.push((table, Rows::default()));
            self.tables.len() - 1
        });
        &mut self.tables[index].1
    }

    pub(crate) fn row(&self, table: u8, key: &[u8]) -> Option<&Row> {
        self.rows(table)?.get(key)
    }

    /// Returns a table's rows in a range, in key order.
    pub(crate) fn range<'a>(
        &'a self,
        table: u8,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = &'a Row> + use<'a> {
        self.rows(table).and_then(|rows| rows.range(from, to)).into_iter().flatten()
    }
}

/// Returns the bytes charged for a row.
pub(crate) fn row_cost(row: &Row) -> u64 {
    let deadline = if row.deadline().is_some() { DEADLINE_BYTES } else { 0 };
    ROW_BYTES + deadline + row.len() as u64
}

/// A consistent, read-only view of a shard between two operations.
#[derive(Clone, Copy, Debug)]
pub struct ShardView<'a> {
    pub(crate) state: &'a State,
}

impl<'a> ShardView<'a> {
    /// Returns the number of mutations that have changed the shard.
    pub fn revision(self) -> u64 {
        self.state.revision
    }

    /// Returns the bytes charged for the shard.
    pub fn state_bytes(self) -> u64 {
        self.state.bytes
    }

    /// Returns the active version of the [rules](crate::Rules), or 0 if there is none.
    pub fn rules(self) -> u32 {
        rules_version::active(self.get(rules_version::TABLE, rules_version::KEY))
    }

    /// Returns the number of rows in a table.
    pub fn len(self, table: u8) -> usize {
        self.state.rows(table).map_or(0, Rows::len)
    }

    /// Returns whether a table has no rows.
    pub fn is_empty(self, table: u8) -> bool {
        self.len(table) == 0
    }

    /// Returns a row of a table.
    pub fn get(self, table: u8, key: &[u8]) -> Option<RowView<'a>> {
        self.state.row(table, key).map(Row::view)
    }

    /// Returns the rows in a range, in key order. The range is empty if `to` is before `from`.
    pub fn range(
        self,
        table: u8,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], RowView<'a>)> + use<'a> {
        self.state.range(table, from, to).map(|row| (row.key(), row.view()))
    }

    /// Returns the changes to a watched table from revision `from` on, in order.
    ///
    /// Returns `None` if some of them were dropped from the change list.
    /// [`changes_oldest`](Self::changes_oldest) gives the oldest available revision.
    pub fn changes(
        self,
        table: u8,
        from: u64,
    ) -> Option<impl Iterator<Item = ChangeView<'a>> + use<'a>> {
        let changes = self.state.changes.since(from)?;
        let changes = changes.filter(move |change| change.table == table);
        Some(changes.map(|change| change.written.view(change.revision)))
    }

    /// Returns the oldest revision from which the change list is complete.
    pub fn changes_oldest(self) -> u64 {
        self.state.changes.compacted() + 1
    }

    /// Like [`changes`](Self::changes) for all tables, including the changes that only this node
    /// retains. It is private, because rules get a view, and must agree on all nodes.
    pub(crate) fn history(
        self,
        from: u64,
    ) -> Option<impl Iterator<Item = (u8, ChangeView<'a>)> + use<'a>> {
        // Both lists end with the newest change, so either is enough if it reaches back to `from`.
        let listed = self.state.changes.since(from);
        let retained = if listed.is_some() { None } else { Some(self.state.retained.since(from)?) };
        let listed = listed.into_iter().flatten();
        let retained = retained.into_iter().flatten();
        let listed = listed.map(|it| (it.table, it.written.view(it.revision)));
        Some(listed.chain(retained.map(|it| (it.table, it.after.view(it.revision)))))
    }

    /// Returns the oldest revision from which the [`history`](Self::history) is complete.
    pub(crate) fn history_oldest(self) -> u64 {
        self.changes_oldest().min(self.state.retained.oldest().unwrap_or(u64::MAX))
    }
}
