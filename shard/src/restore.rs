//! Reads a whole machine from a checkpoint.
//!
//! The simulator matches "is damaged" in the errors of this module; keep that fragment.

use quorate_replicator::{CheckpointReader, RestoreError, ShardKey};

use crate::Limits;
use crate::changes::ChangeList;
use crate::core::Core;
use crate::deadline::Deadline;
use crate::extensions::Extensions;
use crate::key::Key;
use crate::layout::{self, CheckpointKey};
use crate::mark::Mark;
use crate::row::{HEADER_BYTES, Row};
use crate::shard::{Cell, Shard, ShardView, State, row_cost};
use crate::world::World;

/// Rebuilds the state from a checkpoint, validating all data before relying on it.
pub(crate) fn restore(
    reader: &mut dyn CheckpointReader,
    limits: Limits,
    extensions: &Extensions,
) -> Result<(Core, World), RestoreError> {
    let mut core = Core::new(limits);
    let world = World::new();
    let mut restoring = None;
    let mut has_format = false;
    while let Some((key, value)) = reader.next()? {
        match layout::read_key(&key)? {
            CheckpointKey::Format => {
                layout::check_format(&value)?;
                has_format = true;
            }
            _ if !has_format => {
                return Err(RestoreError::new("it does not begin with its format version"));
            }
            CheckpointKey::Head { shard } => {
                if let Some(done) = restoring.replace(Restoring::new(shard, &value, extensions)?) {
                    done.finish(&mut core, &world)?;
                }
            }
            CheckpointKey::Row { shard, table, key } => {
                Restoring::of(&mut restoring, &shard)?.row(table, key, &value, &mut core)?;
            }
            CheckpointKey::Change { shard, number } => {
                Restoring::of(&mut restoring, &shard)?.change(number, &value)?;
            }
            CheckpointKey::StateLimit => {
                let bytes_max = (&*value).try_into().map_err(|_| {
                    RestoreError::new(
                        "the state limit is damaged; restore this node from another one or from a \
                         backup",
                    )
                })?;
                core.limits.state_bytes_max = u64::from_le_bytes(bytes_max);
            }
        }
    }
    if let Some(done) = restoring {
        done.finish(&mut core, &world)?;
    }
    Ok((core, world))
}

/// A shard being restored. Its head, rows and changes are contiguous in the checkpoint.
struct Restoring<'a> {
    shard: ShardKey,
    state: State,
    /// The byte count in the head, which the restored data must match.
    bytes: u64,
    extensions: &'a Extensions,
}

impl<'a> Restoring<'a> {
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
        Ok(Self { shard, state, bytes: head.bytes, extensions })
    }

    fn of<'b>(
        restoring: &'b mut Option<Self>,
        shard: &ShardKey,
    ) -> Result<&'b mut Self, RestoreError> {
        let found = restoring.as_mut().filter(|restoring| restoring.shard == *shard);
        found.ok_or_else(|| damaged("head", shard))
    }

    fn row(
        &mut self,
        table: u8,
        key: &[u8],
        value: &[u8],
        core: &mut Core,
    ) -> Result<(), RestoreError> {
        self.check(table, key, value)?;
        let (key, row) = (Key::from(key), Row::new(value));
        self.state.bytes += row_cost(&key, &row);
        if let Some(at) = row.deadline() {
            let (shard, key) = (self.shard.clone(), key.clone());
            core.deadlines.insert(Deadline { at, shard, table, key });
        }
        self.state.rows_mut(table).insert(key, Cell { row, mark: Mark::RESTORED });
        Ok(())
    }

    fn change(&mut self, number: u64, value: &[u8]) -> Result<(), RestoreError> {
        let change = layout::decode_change(value).ok_or_else(|| damaged("change", &self.shard))?;
        if let Some(row) = &change.row {
            self.check(change.table, change.key.as_slice(), row.stored_slice())?;
        }
        let in_order = number == self.state.changes.next_number()
            && change.revision >= self.state.changes.newest_revision()
            && change.revision <= self.state.revision;
        if !in_order {
            return Err(damaged("change list", &self.shard));
        }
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

    fn finish(self, core: &mut Core, world: &World) -> Result<(), RestoreError> {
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
        core.bytes += self.bytes;
        let history = self.state.changes.bytes();
        let shard = Shard::new(self.shard, self.state);
        core.histories.changed(&shard, 0, history);
        world.insert(shard);
        Ok(())
    }
}

fn damaged(what: &str, shard: &ShardKey) -> RestoreError {
    RestoreError::new(format!(
        "the {what} of shard {shard} is damaged or missing; restore this node from another one or \
         from a backup"
    ))
}
