//! One namespace's state.
//!
//! A *shard* is a namespace. A `World` holds all shards of one group. A periodic *sweep* moves the
//! rows of unused shards to disk, and such a shard is *cold*.

use std::fmt;
use std::ops::Bound;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, RwLock};

use quorate_replicator::{LogTime, ShardKey};

use crate::limits::{DEADLINE_BYTES, NAMESPACE_BYTES, ROW_BYTES};
use crate::rows::count::Count;
use crate::rows::mark::Mark;
use crate::rows::row::{Row, RowView};
use crate::rows::table::KV_TABLE;
use crate::rows::{PREFETCH_KEYS, Rows, prefetch};
use crate::store::changes::retained::Retained;
use crate::store::changes::{ChangeList, ChangeView};
use crate::store::jumps::Jumps;
use crate::store::routing::placement::{Phase, Placement};
use crate::store::rules_version;
use crate::store::scratch::stub::Stub;
use crate::store::values::Values;

/// One namespace's state behind a lock. A shard has no task, file or timer of its own.
pub(crate) struct Shard {
    key: ShardKey,
    /// Only the apply thread writes. It holds the lock while it applies consecutive writes to this
    /// namespace. A reader holds it for one page of results. Only the apply thread may lock other
    /// shards while holding this lock.
    ///
    /// The state of an idle namespace may be *cold*, that is, moved to disk. To reach rows or
    /// changes, lock it through the group's `World`, which loads it first.
    ///
    /// This is std's lock, because poisoning keeps readers from seeing a half-applied operation
    /// after a panic.
    pub(crate) state: RwLock<ShardState>,
    /// How many sweeps (periodic searches for idle shards) have passed since the last use. It
    /// decides when the shard becomes cold.
    idle_sweeps: AtomicU32,
}

impl Shard {
    pub(crate) fn new(key: ShardKey, state: ShardState) -> Arc<Self> {
        Arc::new(Self { key, state: RwLock::new(state), idle_sweeps: AtomicU32::new(0) })
    }

    pub(crate) fn key(&self) -> &ShardKey {
        &self.key
    }

    /// Loads the lock into the CPU's cache, by reading its poison flag.
    ///
    /// The CPU can overlap this plain read with other cache misses, but not the atomic operation
    /// that acquires the lock.
    #[inline]
    pub(crate) fn prefetch(&self) {
        std::hint::black_box(self.state.is_poisoned());
    }

    /// Records a use. A writer must hold the lock, so that a sweep cannot miss its write.
    pub(crate) fn touch(&self) {
        if self.is_unused() {
            self.idle_sweeps.store(0, Ordering::Relaxed);
        }
    }

    /// Counts a sweep, and returns the number of earlier sweeps since the last use.
    pub(crate) fn count_sweep(&self) -> u32 {
        self.idle_sweeps.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether the shard was not used since the last sweep was counted.
    pub(crate) fn is_unused(&self) -> bool {
        self.idle_sweeps.load(Ordering::Relaxed) > 0
    }
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.key, f)
    }
}

/// The contents of a shard.
#[derive(Debug)]
pub(crate) struct ShardState {
    /// Tables by number. A shard has few, so lookups are linear.
    tables: Vec<(u8, Rows)>,
    pub(crate) values: Values,
    /// Zero until the first change, even if the namespace will begin with a jump.
    pub(crate) revision: u64,
    pub(crate) jumps: Jumps,
    /// Bytes charged for the shard.
    pub(crate) bytes: u64,
    pub(crate) changes: ChangeList,
    pub(crate) retained: Retained,
    pub(crate) mark: Mark,
    /// Present once the namespace has taken part in a move.
    pub(crate) placement: Option<Arc<Placement>>,
    /// The journal generation of the last rollback, which leaves entries for rows but no head.
    pub(crate) rolled_back_in: u32,
    /// Present while the shard is cold. `tables` is then empty, and `changes` has only counters.
    pub(crate) cold: Option<Box<Stub>>,
}

/// A shard's counters as stored in a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) revision: u64,
    pub(crate) first_change: u64,
    pub(crate) compacted: u64,
    pub(crate) bytes: u64,
    pub(crate) jumps: Jumps,
    pub(crate) placement: Option<Arc<Placement>>,
}

impl ShardState {
    /// Creates the state of an unused namespace.
    pub(crate) fn new() -> Self {
        Self {
            tables: Vec::new(),
            values: Values::default(),
            revision: 0,
            jumps: Jumps::default(),
            bytes: NAMESPACE_BYTES,
            changes: ChangeList::default(),
            retained: Retained::default(),
            mark: Mark::NEW,
            placement: None,
            rolled_back_in: 0,
            cold: None,
        }
    }

    /// Creates the state of an unused namespace whose first revision follows `floor`.
    pub(crate) fn above(floor: u64) -> Self {
        Self { jumps: Jumps::default().with(0, floor), ..Self::new() }
    }

    /// Returns whether the group has to keep the shard.
    pub(crate) fn exists(&self) -> bool {
        self.revision > 0 || self.placement.is_some()
    }

    /// Returns the revision of the next change.
    #[inline]
    pub(crate) fn next_revision(&self) -> u64 {
        1 + if self.revision == 0 { self.jumps.floor() } else { self.revision }
    }

    pub(crate) fn head(&self) -> Head {
        Head {
            revision: self.revision,
            first_change: self.changes.first(),
            compacted: self.changes.compacted(),
            bytes: self.bytes,
            jumps: self.jumps.clone(),
            placement: self.placement.clone(),
        }
    }

    #[inline]
    pub(crate) fn phase(&self) -> Phase {
        self.placement.as_ref().map_or(Phase::Serving, |placement| placement.role.phase)
    }

    /// Converts a log time of the group to that of the namespace.
    #[inline]
    pub(crate) fn time(&self, group_time: LogTime) -> LogTime {
        self.placement.as_ref().map_or(group_time, |it| it.namespace_time(group_time))
    }

    /// Returns the group's log time at which a row is due, if it belongs in the deadline index.
    #[inline]
    pub(crate) fn due_at(&self, row: &Row) -> Option<LogTime> {
        let deadline = row.deadline()?;
        self.placement.as_ref().map_or(Some(deadline), |placement| placement.due_at(deadline))
    }

    /// Returns the newest generation of the journal that has entries for this shard.
    pub(crate) fn last_generation(&self) -> u32 {
        self.mark.generation.max(self.rolled_back_in)
    }

    /// Returns the number of keys in the KV. The shard may be cold.
    pub(crate) fn keys(&self) -> u64 {
        match &self.cold {
            Some(stub) => stub.keys,
            None => self.rows(KV_TABLE).map_or(0, Rows::len) as u64,
        }
    }

    /// Drops the oldest change, and returns its number and mark. The shard may be cold.
    pub(crate) fn evict_change(&mut self) -> (u64, Mark) {
        let (number, cost, mark) = if let Some(stub) = &mut self.cold {
            let (cost, distance) = stub.evict();
            let revision = self.changes.compacted() + distance;
            (self.changes.count_dropped(revision, cost), cost, Mark::RESTORED)
        } else {
            let (number, change) = self.changes.pop().expect("the list is not empty");
            (number, change.cost(), change.mark)
        };
        self.bytes -= cost;
        (number, mark)
    }

    /// Exchanges the rows and changes of two states.
    pub(crate) fn swap_contents(&mut self, other: &mut Self) {
        std::mem::swap(&mut self.tables, &mut other.tables);
        std::mem::swap(&mut self.changes, &mut other.changes);
    }

    /// Returns the numbers of the tables that have rows, in order.
    pub(crate) fn used_tables(&self) -> impl Iterator<Item = u8> + use<> {
        self.assert_warm();
        let used = self.tables.iter().filter(|(_, rows)| rows.len() > 0);
        let mut tables: Vec<_> = used.map(|(number, _)| *number).collect();
        tables.sort_unstable();
        tables.into_iter()
    }

    /// Returns all rows with their tables, ordered by table and key.
    pub(crate) fn all_rows(&self) -> impl Iterator<Item = (u8, &Row)> {
        self.used_tables().flat_map(|table| {
            self.range(table, Bound::Unbounded, Bound::Unbounded).map(move |row| (table, row))
        })
    }

    /// Visits the rows that are in memory. Their keys must not change.
    pub(crate) fn for_each_row(&mut self, visit: &mut dyn FnMut(&mut Row)) {
        self.tables.iter_mut().for_each(|(_, rows)| rows.for_each(visit));
    }

    pub(crate) fn rows(&self, table: u8) -> Option<&Rows> {
        let found = self.tables.iter().find(|(number, _)| *number == table);
        if found.is_none() {
            self.assert_warm();
        }
        found.map(|(_, rows)| rows)
    }

    /// Keeps a cold shard from passing for an empty one.
    fn assert_warm(&self) {
        assert!(self.cold.is_none(), "a cold shard must be loaded before its rows are used");
    }

    pub(crate) fn rows_mut(&mut self, table: u8) -> &mut Rows {
        let index = self.tables.iter().position(|(number, _)| *number == table);
        let index = index.unwrap_or_else(|| {
            self.assert_warm();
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
    pub(crate) state: &'a ShardState,
}

impl<'a> ShardView<'a> {
    /// Returns the shard's revision, which rises with each mutation that changes it.
    pub fn revision(self) -> u64 {
        self.state.revision
    }

    /// Returns the revision to which the namespace last jumped, or 0 if it never has.
    ///
    /// A restore or a recovery makes every namespace jump above all revisions that the lost
    /// [timeline](quorate_replicator::Timeline) can have issued. A new namespace begins above
    /// those, and above those of removed namespaces. All later changes have greater revisions than
    /// the floor, and all earlier ones count as compacted.
    pub fn revision_floor(self) -> u64 {
        self.state.jumps.floor()
    }

    /// Returns whether the namespace has [jumped](Self::revision_floor) over `revision`.
    ///
    /// A client that presents such a revision has seen changes that this state lacks. A namespace
    /// remembers its last 64 jumps.
    pub fn has_skipped(self, revision: u64) -> bool {
        self.state.jumps.skips(revision)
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

    /// Returns the row of each key. In a large table, this is faster than calling
    /// [`get`](Self::get) for each key, because the cache misses overlap.
    pub fn get_many<K: AsRef<[u8]>>(
        self,
        table: u8,
        keys: &[K],
    ) -> impl Iterator<Item = Option<RowView<'a>>> {
        let rows = self.state.rows(table);
        keys.chunks(PREFETCH_KEYS).flat_map(move |keys| {
            // `prefetch` does the lookups. If the table does not exist, it gets no keys, and finds
            // nothing.
            let cells = prefetch(keys.iter().filter_map(|key| Some((rows?, key.as_ref()))));
            cells.into_iter().take(keys.len()).map(|cell| Some(cell?.row.view()))
        })
    }

    /// Counts the rows of a range that pass `test`. Stops after visiting about `visits_max` rows.
    ///
    /// The table caches the counts of its subtrees, so every call on a table must pass the same
    /// `test`. A later call visits only the rows near the ends of its range, and near rows written
    /// since.
    ///
    /// The cache is not replicated, so a call may stop at different keys on different nodes. Use
    /// this only in a [query](crate::Extension::query), never in an operation.
    pub fn count(
        self,
        table: u8,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        test: fn(RowView<'_>) -> bool,
        visits_max: usize,
    ) -> Count<'a> {
        self.state.rows(table).map(|rows| rows.count(bounds, test, visits_max)).unwrap_or_default()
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
        let changes = self.state.changes.since(self.state.jumps.start(from)?)?;
        let changes = changes.filter(move |change| change.table == table);
        Some(changes.map(|change| change.written.view(change.revision)))
    }

    /// Returns the oldest revision from which the change list is complete.
    pub fn changes_oldest(self) -> u64 {
        self.state.changes.compacted().max(self.revision_floor()) + 1
    }

    /// Like [`changes`](Self::changes) for all tables, including the changes that only this node
    /// retains. It is private, because rules get a view, and must agree on all nodes.
    pub(crate) fn history(
        self,
        from: u64,
    ) -> Option<impl Iterator<Item = (u8, ChangeView<'a>)> + use<'a>> {
        let from = self.state.jumps.start(from)?;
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
        let retained = self.state.retained.oldest().unwrap_or(u64::MAX);
        self.changes_oldest().min(retained).max(self.revision_floor() + 1)
    }
}
