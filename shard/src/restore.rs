//! Reads a whole machine from a checkpoint.
//!
//! The simulator matches "is damaged" in the errors of this module; keep that fragment.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_replicator::{CheckpointReader, RestoreError, ShardKey};

use crate::Limits;
use crate::changes::{Change, ChangeList, Written};
use crate::core::Core;
use crate::deadline::Deadline;
use crate::extensions::Extensions;
use crate::histories::Histories;
use crate::layout::{self, CheckpointKey, Part, StoredChange};
use crate::limits::KEY_BYTES_MAX;
use crate::mark::Mark;
use crate::row::{HEADER_BYTES, Row};
use crate::rows::{Cell, RowsLoader};
use crate::shard::{Shard, ShardView, State, row_cost};
use crate::world::World;

/// Rebuilds the state from a checkpoint, validating all data before relying on it.
pub(crate) fn restore(
    reader: &mut dyn CheckpointReader,
    limits: Limits,
    extensions: &Extensions,
) -> Result<(Core, World), RestoreError> {
    let mut restoring = RestoringMachine {
        extensions,
        has_format: false,
        core: Core::new(limits),
        deadlines: Vec::new(),
        shards: Vec::new(),
        current: None,
    };
    reader.visit_pairs(&mut |key, value| restoring.pair(key, value))?;
    restoring.finish_shard()?;
    let RestoringMachine { mut core, deadlines, shards, .. } = restoring;
    core.deadlines = BTreeSet::from_iter(deadlines);
    core.histories = Histories::restored(&shards);
    Ok((core, World::restored(&shards)))
}

/// A machine being restored. Its indexes are built at the end, which is faster than item by item.
struct RestoringMachine<'a> {
    extensions: &'a Extensions,
    has_format: bool,
    core: Core,
    deadlines: Vec<Deadline>,
    /// The complete shards, in order.
    shards: Vec<Arc<Shard>>,
    current: Option<RestoringShard<'a>>,
}

impl RestoringMachine<'_> {
    fn pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        // Most pairs continue the current shard, whose name need not be parsed again.
        if let Some(shard) = &mut self.current {
            match key.strip_prefix(&shard.prefix[..]).and_then(layout::parse_part) {
                Some(Part::Row { table, key }) => {
                    return shard.row(table, key, value, &mut self.deadlines);
                }
                Some(Part::Change { number }) => return shard.change(number, value),
                Some(Part::Head) | None => {}
            }
        }
        match layout::read_key(key)? {
            CheckpointKey::Format => {
                layout::check_format(value)?;
                self.has_format = true;
            }
            _ if !self.has_format => {
                return Err(RestoreError::new("it does not begin with its format version"));
            }
            CheckpointKey::Shard { shard, part } => {
                let follows = self.current.as_ref().is_none_or(|current| current.shard < shard);
                if part != Part::Head || !follows {
                    return Err(damaged("head", &shard));
                }
                let next = RestoringShard::new(shard, value, self.extensions)?;
                self.finish_shard()?;
                self.current = Some(next);
            }
            CheckpointKey::StateLimit => {
                let bytes_max = value.try_into().map_err(|_| {
                    RestoreError::new(
                        "the state limit is damaged; restore this node from another one or from a \
                         backup",
                    )
                })?;
                self.core.limits.state_bytes_max = u64::from_le_bytes(bytes_max);
            }
        }
        Ok(())
    }

    fn finish_shard(&mut self) -> Result<(), RestoreError> {
        if let Some(current) = self.current.take() {
            self.core.bytes += current.state.bytes;
            self.shards.push(current.finish()?);
        }
        Ok(())
    }
}

/// A shard being restored. Its head, rows and changes are contiguous in the checkpoint.
struct RestoringShard<'a> {
    shard: ShardKey,
    /// The prefix of all its keys in the checkpoint.
    prefix: Vec<u8>,
    state: State,
    /// The table whose rows are being read, which `state` lacks until it is complete.
    table: Option<(u8, RowsLoader)>,
    /// The byte count in the head, which the restored data must match.
    bytes: u64,
    extensions: &'a Extensions,
}

impl<'a> RestoringShard<'a> {
    fn new(
        shard: ShardKey,
        value: &[u8],
        extensions: &'a Extensions,
    ) -> Result<Self, RestoreError> {
        let mut state = State::new();
        let head = layout::decode_head(value)
            // A valid change counter is never close to overflowing.
            .filter(|head| head.compacted <= head.revision && head.first_change < u64::MAX / 2)
            .ok_or_else(|| damaged("head", &shard))?;
        state.revision = head.revision;
        state.mark = Mark::RESTORED;
        state.changes = ChangeList::restored(head.first_change, head.compacted);
        let prefix = layout::shard_start(&shard, 0);
        Ok(Self { shard, prefix, state, table: None, bytes: head.bytes, extensions })
    }

    fn row(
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
        if let Some(at) = row.deadline() {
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

    fn change(&mut self, number: u64, value: &[u8]) -> Result<(), RestoreError> {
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
        extension.check_row(table, key, bytes).map_err(|problem| {
            let (shard, name) = (&self.shard, extension.name());
            RestoreError::new(format!(
                "a row of {name} in shard {shard} cannot be used: {problem}; if it is damaged, \
                 restore this node from another one or from a backup"
            ))
        })
    }

    fn finish(mut self) -> Result<Arc<Shard>, RestoreError> {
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
        Ok(Shard::new(self.shard, self.state))
    }
}

fn damaged(what: &str, shard: &ShardKey) -> RestoreError {
    RestoreError::new(format!(
        "the {what} of shard {shard} is damaged or missing; restore this node from another one or \
         from a backup"
    ))
}
