//! Activates the types that a batch has defined, and migrates their values.

use std::sync::{Arc, PoisonError};

use quorate_replicator::{Batch, Outcomes, Position};

use super::change;
use super::checkpoint::TypesState;
use super::registry::Registry;
use super::row::TABLES;
use crate::extension::transact::transact;
use crate::group::world::World;
use crate::store::core::Core;
use crate::store::shard::{Shard, ShardState};

/// The migration of one value.
pub(crate) struct Migration {
    pub(crate) shard: Arc<Shard>,
    name: &'static str,
    /// The version before and after.
    versions: (u32, u32),
}

/// Activates the defined types, and returns the migrations that must follow, in order.
pub(crate) fn activate(
    registry: &Registry,
    types: &mut TypesState,
    world: &World,
) -> Vec<Migration> {
    let mut migrations = Vec::new();
    for (name, definition, shape) in std::mem::take(&mut types.defined) {
        let to = definition.version;
        let from = types.group.catalog().define(&name, definition, shape);
        let migrating = registry.get(&name).ok().filter(|own| from > 0 && own.migrates(from, to));
        if let Some(name) = migrating.map(|own| own.name) {
            let has_value = |shard: &Arc<Shard>| {
                shard
                    .state
                    .read()
                    .unwrap_or_else(PoisonError::into_inner)
                    .values
                    .get(name)
                    .is_some()
            };
            let shards = world.all().into_iter().filter(has_value);
            migrations.extend(shards.map(|shard| Migration { shard, name, versions: (from, to) }));
        }
    }
    migrations
}

impl Migration {
    pub(crate) fn apply(
        &self,
        core: &mut Core,
        types: &mut TypesState,
        state: &mut ShardState,
        batch: &Batch<'_>,
        outcomes: &mut Outcomes,
    ) {
        // Slot `u32::MAX` is taken: it is the position of the next batch's deadlines.
        let position = Position { index: batch.index, slot: u32::MAX - 1, ..types.before_batch };
        let migrated =
            transact(core, &self.shard, state, TABLES, batch.log_time, outcomes, |context| {
                change::migration(self.name, self.versions, position, types, context);
                Ok(())
            });
        migrated.expect("a migration is never refused");
    }
}
