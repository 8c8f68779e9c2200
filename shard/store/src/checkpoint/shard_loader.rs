//! Builds one shard from its checkpoint pairs, and validates them.

use quorate_replicator::{RestoreError, ShardKey};

use crate::extension::extensions::Extensions;
use crate::limits::KEY_BYTES_MAX;
use crate::rows::mark::Mark;
use crate::rows::row::{HEADER_BYTES, Row};
use crate::rows::{Cell, RowsLoader};
use crate::store::changes::{Change, ChangeList, Written};
use crate::store::deadline::Deadline;
use crate::store::layout::{self, StoredChange};
use crate::store::shard::{ShardState, ShardView, row_cost};

/// A shard being restored. Its head, rows and changes are contiguous in the checkpoint.
pub(crate) struct ShardLoader<'a> {
    pub(crate) shard: ShardKey,
    /// The prefix of all its keys in the checkpoint.
    pub(crate) prefix: Vec<u8>,
    state: ShardState,
    /// The table whose rows are being read, which `state` lacks until it is complete.
    table: Option<(u8, RowsLoader)>,
    /// The byte count in the head, which the restored data must match.
    bytes: u64,
    extensions: &'a Extensions,
}

impl<'a> ShardLoader<'a> {
    pub(crate) fn new(
        shard: ShardKey,
        value: &[u8],
        extensions: &'a Extensions,
    ) -> Result<Self, RestoreError> {
        let mut state = ShardState::new();
        let head = layout::decode_head(value)
            // A valid change counter is never close to overflowing.
            .filter(|head| head.compacted <= head.revision && head.first_change < u64::MAX / 2)
            .filter(|head| head.revision == 0 || head.jumps.floor() <= head.revision)
            .ok_or_else(|| damaged("head", &shard))?;
        (state.revision, state.jumps) = (head.revision, head.jumps);
        state.mark = Mark::RESTORED;
        state.changes = ChangeList::restored(head.first_change, head.compacted);
        state.bytes += head.placement.as_ref().map_or(0, |it| it.partial.len() as u64);
        state.placement = head.placement;
        let prefix = layout::shard_start(&shard, 0);
        Ok(Self { shard, prefix, state, table: None, bytes: head.bytes, extensions })
    }

    pub(crate) fn row(
        &mut self,
        table: u8,
        key: &[u8],
        value: &[u8],
        deadlines: &mut Vec<Deadline>,
    ) -> Result<(), RestoreError> {
        self.check(table, key, value)?;
        if self.table.as_ref().is_some_and(|(current, _)| *current != table) {
            self.finish_table();
        }
        // A complete table must not continue.
        if key.len() > KEY_BYTES_MAX || self.state.rows(table).is_some() {
            return Err(damaged("row", &self.shard));
        }
        let row = Row::new(key, value);
        self.state.bytes += row_cost(&row);
        if let Some(at) = self.state.due_at(&row) {
            deadlines.push(Deadline { at, shard: self.shard.clone(), table, key: key.into() });
        }
        let (_, loader) = self.table.get_or_insert_with(|| (table, RowsLoader::default()));
        if !loader.push(Cell { row, mark: Mark::RESTORED }) {
            return Err(damaged("row", &self.shard));
        }
        Ok(())
    }

    fn finish_table(&mut self) {
        if let Some((table, loader)) = self.table.take() {
            *self.state.rows_mut(table) = loader.finish();
        }
    }

    pub(crate) fn change(&mut self, number: u64, value: &[u8]) -> Result<(), RestoreError> {
        self.finish_table();
        let StoredChange { revision, table, key, row } =
            layout::decode_change(value).ok_or_else(|| damaged("change", &self.shard))?;
        let written = match (row, self.state.row(table, key)) {
            (None, _) => Written::Removed(key.into()),
            // A current value shares its memory with the row, as it did before the checkpoint.
            (Some(stored), Some(row)) if row.stored() == stored => Written::Put(row.clone()),
            (Some(stored), _) => {
                self.check(table, key, stored)?;
                Written::Put(Row::new(key, stored))
            }
        };
        let in_order = number == self.state.changes.next_number()
            && revision >= self.state.changes.newest_revision()
            && revision <= self.state.revision;
        if !in_order {
            return Err(damaged("change list", &self.shard));
        }
        let change = Change { revision, table, written, mark: Mark::RESTORED };
        self.state.bytes += change.cost();
        self.state.changes.push(change);
        Ok(())
    }

    fn check(&self, table: u8, key: &[u8], row: &[u8]) -> Result<(), RestoreError> {
        let extension = self.extensions.of_table(table).ok_or_else(|| {
            RestoreError::new(format!(
                "shard {} has rows in table {table}, which belongs to no extension of this \
                 program; start it with the services that the cluster uses",
                self.shard
            ))
        })?;
        let bytes = row.get(HEADER_BYTES..).ok_or_else(|| damaged("row", &self.shard))?;
        self.extensions.note_use(extension);
        extension.check_row(table, key, bytes).map_err(|problem| {
            let (shard, name) = (&self.shard, extension.name());
            RestoreError::new(format!(
                "a row of {name} in shard {shard} cannot be used: {problem}; if it is corrupt, \
                 restore this node from another one or from a backup"
            ))
        })
    }

    pub(crate) fn finish(mut self) -> Result<ShardState, RestoreError> {
        self.finish_table();
        if self.state.bytes != self.bytes {
            return Err(damaged("row count", &self.shard));
        }
        let rules = ShardView { state: &self.state }.rules();
        self.extensions.rules.check_version(rules).map_err(|problem| {
            RestoreError::new(format!(
                "the active rules of shard {} are unavailable: {problem}",
                self.shard
            ))
        })?;
        self.state.changes.shrink_to_fit();
        Ok(self.state)
    }
}

pub(crate) fn damaged(what: &str, shard: &ShardKey) -> RestoreError {
    RestoreError::new(format!(
        "the {what} of shard {shard} is corrupt or missing; restore this node from another one or \
         from a backup"
    ))
}
