//! Removes an empty namespace.
//!
//! The group's floor rises above the namespace's revision, so that no revision of that name is ever
//! issued again. Nothing else remains of it.

use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::Outcomes;

use crate::extension::extensions::Extensions;
use crate::group::world::World;
use crate::store::core::Core;
use crate::store::deadline::Deadline;
use crate::store::shard::{Shard, ShardState};
use crate::{Refusal, envelope, legacy};

/// The kind of the operation, and the code of its refusals.
pub(crate) const KIND: u16 = 131;

/// Returns whether an operation is the removal of its namespace.
pub(crate) fn is_removal(operation: &[u8]) -> bool {
    matches!(envelope::open_op(operation), Ok((KIND, _)))
}

/// One removal. The caller takes the shard out of the world unless a later frame writes to it.
pub(crate) struct Removal<'a> {
    pub(crate) core: &'a mut Core,
    pub(crate) world: &'a World,
    pub(crate) extensions: &'a Extensions,
    pub(crate) shard: &'a Arc<Shard>,
    pub(crate) state: &'a mut ShardState,
}

impl Removal<'_> {
    /// Applies `operation`, and returns its reply: whether the namespace existed.
    pub(crate) fn apply(self, operation: &[u8], outcomes: &mut Outcomes) -> Bytes {
        if let Err(refusal) = self.check(operation) {
            return envelope::encode_refusal(&refusal);
        }
        let existed = self.state.exists();
        if existed {
            self.remove(outcomes);
        }
        envelope::encode_answer(&existed)
    }

    fn check(&self, operation: &[u8]) -> Result<(), Refusal> {
        envelope::decode_body::<()>(envelope::open_op(operation)?.1)?;
        let mut tables = self.state.used_tables();
        let with_data = tables.find(|table| !self.extensions.is_disposable(*table));
        // These texts are hashed into the history and must not change.
        let detail = if legacy::lacks_jumps(self.core.protocol) {
            "namespaces can be removed from protocol version 4 on; upgrade all nodes first".into()
        } else if self.state.placement.is_some() {
            "the namespace has taken part in a move, and its groups must remember that".into()
        } else if let Some(extension) = with_data.and_then(|it| self.extensions.of_table(it)) {
            format!("the namespace is not empty; delete its data in `{}` first", extension.name())
        } else {
            return Ok(());
        };
        Err(Refusal::Other { code: KIND, detail })
    }

    fn remove(self, outcomes: &mut Outcomes) {
        let Self { core, world, shard, state, .. } = self;
        // The removal takes a revision, so that every watch of the namespace learns of it.
        world.raise_floor(state.revision + 1);
        let mut removed = std::mem::replace(state, ShardState::above(world.floor()));
        // The group's retention still counts these versions, and drops them in their turn.
        state.retained = std::mem::take(&mut removed.retained);
        core.bytes -= removed.bytes;
        core.histories.changed(shard, removed.changes.bytes(), 0);
        core.unwatched.clear();
        core.journal.remove_head(removed.mark, shard);
        while let Some((number, change)) = removed.changes.pop() {
            core.journal.remove_change(shard, number, change.mark);
        }
        let rows: Vec<_> = removed.all_rows().map(|(table, row)| (table, row.clone())).collect();
        core.removals = core.removals.saturating_sub(rows.len());
        for (table, row) in rows {
            let cell = removed.rows_mut(table).remove(row.key()).expect("the row was just found");
            core.journal.remove_row(cell.mark, shard, table, row.key());
            if let Some(at) = removed.due_at(&row) {
                let (shard, key) = (shard.key().clone(), row.key().into());
                core.deadlines.remove(&Deadline { at, shard, table, key });
            }
        }
        outcomes.change(shard.key().as_str().as_bytes());
        outcomes.change(&world.floor().to_le_bytes());
    }
}
