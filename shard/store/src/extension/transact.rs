//! Makes an operation atomic.

use std::sync::Arc;

use quorate_replicator::{LogTime, Outcomes, planted};

use crate::store::core::Core;
use crate::store::shard::{Shard, ShardState};
use crate::{Refusal, ShardContext, Table};

/// Commits what `apply` writes to a shard, or rolls it back after a refusal.
#[inline]
pub(crate) fn transact(
    core: &mut Core,
    shard: &Arc<Shard>,
    state: &mut ShardState,
    tables: &'static [Table],
    now: LogTime,
    outcomes: &mut Outcomes,
    apply: impl FnOnce(&mut ShardContext<'_>) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    // A namespace is charged from its first revision on, and that charge must fit the limit.
    let charge = if state.revision == 0 { state.bytes } else { 0 };
    core.bytes += charge;
    let mut context = ShardContext::new(core, shard, state, tables, now);
    let applied = apply(&mut context);
    if applied.is_ok() {
        context.commit(outcomes);
    } else {
        planted!(RefusedKept, {
            context.commit(outcomes);
            return applied;
        });
        context.roll_back();
    }
    if state.revision == 0 {
        core.bytes -= charge;
    }
    applied
}
