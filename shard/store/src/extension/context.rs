//! An extension's access to a shard during one operation.

use std::ops::Bound;
use std::sync::Arc;

use quorate_replicator::{LogTime, Outcomes, ShardKey};

use crate::extension::fingerprint::Fingerprint;
use crate::limits::{ANSWER_BYTES_FREE, BATCH_REPLY_BYTES_MAX, KEY_BYTES_MAX, NAMESPACE_BYTES};
use crate::rows::Cell;
use crate::rows::key::{Key, prefix_end};
use crate::rows::mark::Mark;
use crate::rows::row::{HEADER_BYTES, Row, RowView};
use crate::store::changes::{Change, Write, Written};
use crate::store::core::Core;
use crate::store::deadline::Deadline;
use crate::store::shard::{Shard, ShardState, ShardView, row_cost};
use crate::{Refusal, Table};

/// One operation on one shard: reads and writes of the extension's own tables.
///
/// Writes are immediately visible to later reads. If the operation is refused, all its writes are
/// rolled back.
#[derive(Debug)]
pub struct ShardContext<'a> {
    core: &'a mut Core,
    shard: &'a Arc<Shard>,
    state: &'a mut ShardState,
    tables: &'static [Table],
    log_time: LogTime,
    /// The state limit to restore on rollback, since the operation may change it.
    state_bytes_max: u64,
    /// The most bytes that the access rules allow for the shard's rows.
    stored_bytes_max: u64,
    /// The growth by [`put_beyond_limits`](Self::put_beyond_limits).
    exempt_bytes: u64,
}

impl<'a> ShardContext<'a> {
    pub(crate) fn new(
        core: &'a mut Core,
        shard: &'a Arc<Shard>,
        state: &'a mut ShardState,
        tables: &'static [Table],
        log_time: LogTime,
    ) -> Self {
        assert!(core.writes.is_empty(), "the previous operation must have ended");
        let (log_time, state_bytes_max) = (state.time(log_time), core.limits.state_bytes_max);
        let (stored_bytes_max, exempt_bytes) = (u64::MAX, 0);
        Self {
            core,
            shard,
            state,
            tables,
            log_time,
            state_bytes_max,
            stored_bytes_max,
            exempt_bytes,
        }
    }

    /// Returns the shard's key.
    pub fn shard(&self) -> &ShardKey {
        self.shard.key()
    }

    /// Returns the log time of the batch. A namespace that has [moved](crate::moves) keeps its own
    /// clock, which differs from its group's by a constant.
    pub fn log_time(&self) -> LogTime {
        self.log_time
    }

    /// Returns the group's [protocol version](Outcomes::protocol) at this batch.
    pub fn protocol(&self) -> u8 {
        self.core.protocol
    }

    /// Returns the revision that this operation gets if it changes the shard.
    pub fn revision(&self) -> u64 {
        self.state.next_revision()
    }

    /// Returns the revision that the shard would have if the operation ended now. Use this in
    /// replies.
    pub fn revision_reached(&self) -> u64 {
        if self.core.writes.is_empty() { self.state.revision } else { self.revision() }
    }

    /// See [`ShardView::revision_floor`].
    pub fn revision_floor(&self) -> u64 {
        self.state.jumps.floor()
    }

    /// Raises the revision of an existing namespace to at least `revision`. The calling operation
    /// must write, and must not be refused afterwards, because a rollback does not undo the jump.
    pub fn jump_to(&mut self, revision: u64) {
        self.state.jumps = self.state.jumps.with(self.state.revision, revision);
        self.state.revision = self.state.revision.max(revision);
    }

    /// See [`ShardView::has_skipped`].
    pub fn has_skipped(&self, revision: u64) -> bool {
        self.state.jumps.skips(revision)
    }

    /// Returns the shard with this operation's writes, for code that queries use, too.
    pub fn view(&self) -> ShardView<'_> {
        ShardView { state: self.state }
    }

    /// Returns how many more bytes the namespace may take: the least that the group's state limit
    /// and the size limits of the [access rules](crate::access) leave.
    ///
    /// In [`Extension::due`](crate::Extension::due), only the group's limit counts.
    pub fn room(&self) -> u64 {
        self.core.room().min(self.stored_bytes_max.saturating_sub(self.stored_bytes()))
    }

    /// Returns a row from one of the extension's tables.
    ///
    /// # Panics
    ///
    /// If the extension does not own `table`. This applies to every method that takes a table.
    pub fn get(&self, table: u8, key: &[u8]) -> Option<RowView<'_>> {
        self.check(table);
        self.state.row(table, key).map(Row::view)
    }

    /// Returns the rows in a range, in key order. The range is empty if `to` is before `from`.
    pub fn range(
        &self,
        table: u8,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&[u8], RowView<'_>)> {
        self.check(table);
        self.state.range(table, from, to).map(|row| (row.key(), row.view()))
    }

    /// Writes the concatenation of `parts` as a row, with an optional deadline.
    ///
    /// # Errors
    ///
    /// The key is too long, or the state is full.
    pub fn put(
        &mut self,
        table: u8,
        key: &[u8],
        deadline: Option<LogTime>,
        parts: &[&[u8]],
    ) -> Result<(), Refusal> {
        self.update(table, key, |_, row| {
            row.set_deadline(deadline);
            parts.iter().for_each(|part| row.append(part));
            Ok(Update::Put)
        })
    }

    /// Like [`put`](Self::put), but succeeds even without [free space](Self::room).
    ///
    /// Use it for rows that lead to the removal of data, such as tombstones. The extension must
    /// bound their size by that of its other rows.
    ///
    /// # Errors
    ///
    /// The key is too long.
    pub fn put_beyond_limits(
        &mut self,
        table: u8,
        key: &[u8],
        deadline: Option<LogTime>,
        parts: &[&[u8]],
    ) -> Result<(), Refusal> {
        let before = self.state.bytes;
        let limit = std::mem::replace(&mut self.core.limits.state_bytes_max, u64::MAX);
        let written = self.put(table, key, deadline, parts);
        self.core.limits.state_bytes_max = limit;
        self.exempt_bytes += self.state.bytes.saturating_sub(before);
        written
    }

    /// Removes a row. Returns `false` if it did not exist.
    pub fn remove(&mut self, table: u8, key: &[u8]) -> bool {
        let mut found = false;
        self.update(table, key, |row, _| {
            found = row.is_some();
            Ok(Update::Remove)
        })
        .expect("removing is never refused");
        found
    }

    /// Removes up to `max` rows whose keys start with `prefix`, in key order. Returns the number
    /// removed and whether more remain.
    pub fn remove_prefix(&mut self, table: u8, prefix: &[u8], max: usize) -> (usize, bool) {
        self.check(table);
        let end = prefix_end(prefix);
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let found = self.state.range(table, Bound::Included(prefix), to);
        let mut keys: Vec<Key> =
            found.map(|row| row.key().into()).take(max.saturating_add(1)).collect();
        let more = keys.len() > max;
        keys.truncate(max);
        for key in &keys {
            assert!(self.remove(table, key.as_slice()), "a key that was just found");
        }
        (keys.len(), more)
    }

    /// Reads a row and keeps, replaces or removes it. This takes a single lookup.
    ///
    /// # Errors
    ///
    /// `decide` fails, the key is too long, or the state is full.
    pub fn update(
        &mut self,
        table: u8,
        key: &[u8],
        decide: impl FnOnce(Option<RowView<'_>>, &mut NewRow<'_>) -> Result<Update, Refusal>,
    ) -> Result<(), Refusal> {
        self.check(table);
        let core = &mut *self.core;
        core.scratch.clear();
        core.scratch.extend_from_slice(&[0; HEADER_BYTES]);
        let (room, limit) = (core.room(), core.limits.state_bytes_max);
        let rows = self.state.rows_mut(table);
        let (path, cell) = rows.find(key);
        let before = cell.as_ref().map(|cell| &cell.row);
        let write = match decide(before.map(Row::view), &mut NewRow { bytes: &mut core.scratch })? {
            Update::Keep => return Ok(()),
            Update::Remove if before.is_none() => return Ok(()),
            Update::Remove => {
                let Cell { row, mark } = rows.remove_at(path);
                core.journal.remove_row(mark, self.shard, table, key);
                Write { table, before: Some(row), after: Written::Removed(key.into()) }
            }
            Update::Put if key.len() > KEY_BYTES_MAX => {
                return Err(Refusal::KeyTooLarge { bytes: key.len() as u64 });
            }
            Update::Put => {
                let row = Row::new(key, &core.scratch);
                // For a new shard, `room` already accounts for the namespace's own charge.
                if row_cost(&row).saturating_sub(before.map_or(0, row_cost)) > room {
                    return Err(Refusal::StateFull { limit });
                }
                let before = if let Some(cell) = cell {
                    core.journal.put_row(&mut cell.mark, self.shard, table, &row);
                    Some(std::mem::replace(&mut cell.row, row.clone()))
                } else {
                    let mut mark = Mark::NEW;
                    core.journal.put_row(&mut mark, self.shard, table, &row);
                    rows.insert_at(path, Cell { row: row.clone(), mark });
                    None
                };
                Write { table, before, after: Written::Put(row) }
            }
        };
        self.account(table, write.before.as_ref(), write.after.row());
        self.core.writes.push(write);
        Ok(())
    }

    /// Calls `work` with access to other tables, which must not be watched.
    pub(crate) fn with_tables<T>(
        &mut self,
        tables: &'static [Table],
        work: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let own = std::mem::replace(&mut self.tables, tables);
        let result = work(self);
        self.tables = own;
        result
    }

    /// Returns the state beyond the rows. A rollback does not undo changes to it.
    pub(crate) const fn parts(&mut self) -> (&mut Core, &Arc<Shard>, &mut ShardState) {
        (self.core, self.shard, self.state)
    }

    pub(crate) fn has_writes(&self) -> bool {
        !self.core.writes.is_empty()
    }

    /// Returns the bytes charged for the shard's rows.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.state.bytes - self.state.changes.bytes() - NAMESPACE_BYTES
    }

    /// Returns the bytes of the shard's rows that count against a size limit in this operation.
    pub(crate) fn limited_bytes(&self) -> u64 {
        self.stored_bytes().saturating_sub(self.exempt_bytes)
    }

    /// Sets the size limit that [`room`](Self::room) reports. The caller enforces it.
    pub(crate) const fn set_stored_bytes_max(&mut self, bytes: u64) {
        self.stored_bytes_max = bytes;
    }

    /// Returns the group's state size and its limit.
    pub(crate) fn state_bytes(&self) -> (u64, u64) {
        // Exclude the temporary charge for a namespace that does not exist yet.
        let temporary = if self.state.revision == 0 { self.state.bytes } else { 0 };
        (self.core.bytes - temporary, self.core.limits.state_bytes_max)
    }

    /// Sets the group's state limit. Refuses a limit below the current size.
    pub(crate) fn set_state_bytes_max(&mut self, bytes_max: u64) -> Result<(), Refusal> {
        let (bytes, _) = self.state_bytes();
        // This text is hashed into the history and must not change.
        Refusal::at_most("number of bytes held", bytes, bytes_max)?;
        self.core.limits.state_bytes_max = bytes_max;
        Ok(())
    }

    /// Returns how many more rows the current batch may remove in bulk.
    ///
    /// Bulk removals must stay within this budget, so that no batch takes long, and report when
    /// more rows remain.
    pub fn removals_left(&self) -> usize {
        self.core.removals
    }

    /// Charges `rows` to the bulk removal budget. A refused operation gets no refund, because the
    /// work was done.
    pub fn count_removals(&mut self, rows: usize) {
        self.core.removals = self.core.removals.saturating_sub(rows);
    }

    /// Checks that a reply of `bytes` bytes fits in the batch's remaining reply budget.
    pub(crate) fn check_reply_budget(&self, bytes: usize) -> Result<(), Refusal> {
        let full = Refusal::BatchRepliesTooLarge { limit: BATCH_REPLY_BYTES_MAX as u64 };
        if bytes.saturating_sub(ANSWER_BYTES_FREE) > self.core.reply_budget {
            Err(full)
        } else {
            Ok(())
        }
    }

    /// Charges a reply to the batch's reply budget.
    pub(crate) fn charge_reply(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.check_reply_budget(bytes)?;
        self.core.reply_budget -= bytes.saturating_sub(ANSWER_BYTES_FREE);
        Ok(())
    }

    /// Commits the operation: assigns a revision to its writes and adds them to the change list.
    pub(crate) fn commit(self, outcomes: &mut Outcomes) {
        if self.core.writes.is_empty() {
            return;
        }
        let (core, state) = (self.core, self.state);
        state.revision = state.next_revision();
        let mut fingerprint = Fingerprint::new();
        let count = core.writes.len() as u64;
        let mut writes = std::mem::take(&mut core.writes);
        let history = state.changes.bytes();
        core.retention.add(self.shard, state, self.tables, &mut writes);
        for write in writes.drain(..) {
            let is_watched = write.is_watched(self.tables);
            let Write { table, after, .. } = write;
            fingerprint.write(&[table]);
            fingerprint.write(after.key());
            fingerprint.write(after.stored());
            if is_watched {
                let revision = state.revision;
                let mut change = Change { revision, table, written: after, mark: Mark::NEW };
                core.journal.put_change(self.shard, state.changes.next_number(), &mut change);
                state.bytes += change.cost();
                core.bytes += change.cost();
                state.changes.push(change);
            } else {
                core.unwatched.push((table, after));
            }
            while state.changes.len() > core.limits.changes_max as usize
                || state.changes.bytes() > core.limits.changes_bytes_max
            {
                let (number, change) = state.changes.pop().expect("a limit was exceeded");
                core.journal.remove_change(self.shard, number, change.mark);
                state.bytes -= change.cost();
                core.bytes -= change.cost();
            }
        }
        core.histories.changed(self.shard, history, state.changes.bytes());
        // Reuse the vector, but shrink it after an unusually large operation.
        writes.shrink_to(WRITES_KEPT);
        core.writes = writes;
        let head = state.head();
        core.journal.put_head(&mut state.mark, self.shard, head);
        let mut summary = [0; 24];
        summary[..8].copy_from_slice(&state.revision.to_le_bytes());
        summary[8..16].copy_from_slice(&count.to_le_bytes());
        summary[16..].copy_from_slice(&fingerprint.finish().to_le_bytes());
        outcomes.change(&summary);
    }

    /// Undoes everything that the operation wrote.
    pub(crate) fn roll_back(mut self) {
        self.core.limits.state_bytes_max = self.state_bytes_max;
        if !self.core.writes.is_empty() {
            self.state.rolled_back_in = self.core.journal.generation();
        }
        while let Some(Write { table, before, after }) = self.core.writes.pop() {
            let (rows, journal) = (self.state.rows_mut(table), &mut self.core.journal);
            let (path, cell) = rows.find(after.key());
            match (&before, cell) {
                (Some(row), Some(cell)) => {
                    journal.put_row(&mut cell.mark, self.shard, table, row);
                    cell.row = row.clone();
                }
                (Some(row), None) => {
                    let mut mark = Mark::NEW;
                    journal.put_row(&mut mark, self.shard, table, row);
                    rows.insert_at(path, Cell { row: row.clone(), mark });
                }
                (None, _) => {
                    let cell = rows.remove(after.key()).expect("it was written by this operation");
                    journal.remove_row(cell.mark, self.shard, table, after.key());
                }
            }
            self.account(table, after.row(), before.as_ref());
        }
    }

    /// Updates the byte counts and the deadline index for one write.
    fn account(&mut self, table: u8, before: Option<&Row>, after: Option<&Row>) {
        let deadline = |row: &Row| {
            let at = self.state.due_at(row)?;
            Some(Deadline { at, shard: self.shard.key().clone(), table, key: row.key().into() })
        };
        if let Some(deadline) = before.and_then(deadline) {
            self.core.deadlines.remove(&deadline);
        }
        if let Some(deadline) = after.and_then(deadline) {
            assert!(self.core.deadlines.insert(deadline), "a row has one deadline");
        }
        let (freed, cost) = (before.map_or(0, row_cost), after.map_or(0, row_cost));
        self.state.bytes = self.state.bytes - freed + cost;
        self.core.bytes = self.core.bytes - freed + cost;
    }

    fn check(&self, table: u8) {
        assert!(
            self.tables.iter().any(|own| own.number == table),
            "table {table} belongs to another extension"
        );
    }
}

/// Maximum capacity of the write vector between operations.
pub(crate) const WRITES_KEPT: usize = 1024;

/// The action to take on a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "a row is kept, replaced or removed")]
pub enum Update {
    /// Leave the row unchanged.
    Keep,
    /// Create or replace the row with the [`NewRow`].
    Put,
    /// Remove the row if it exists.
    Remove,
}

/// A row under construction.
#[derive(Debug)]
pub struct NewRow<'a> {
    bytes: &'a mut Vec<u8>,
}

impl NewRow<'_> {
    /// Sets the row's deadline. By default a row has none. A deadline of log time zero is rounded
    /// up to one millisecond.
    pub fn set_deadline(&mut self, deadline: Option<LogTime>) {
        let ms = deadline.map_or(0, |at| at.as_ms().max(1));
        self.bytes[..HEADER_BYTES].copy_from_slice(&ms.to_le_bytes());
    }

    /// Appends to the row.
    pub fn append(&mut self, part: &[u8]) {
        self.bytes.extend_from_slice(part);
    }
}
