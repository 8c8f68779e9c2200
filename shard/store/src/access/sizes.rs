//! Enforces the sizes of namespaces, and the total sizes of patterns.
//!
//! The sums are derived from the namespaces, and are in no checkpoint. Each is computed when a
//! write first needs it, and follows every change from then on.

use std::collections::BTreeMap;
use std::sync::PoisonError;

use quorate_replicator::ShardKey;

use super::limit::Limit;
use super::pattern::Pattern;
use super::policy::Policy;
use crate::envelope::denial::{Denial, DenialKind};
use crate::group::world::World;
use crate::limits::NAMESPACE_BYTES;
use crate::store::shard::ShardState;
use crate::{Refusal, ShardContext};

/// Returns the bytes that a namespace counts towards a total size limit. Its change history does
/// not count, because the group evicts that to free space for other namespaces. The state may be
/// cold.
#[inline]
pub(crate) fn footprint(state: &ShardState) -> u64 {
    if state.exists() { state.bytes - state.changes.bytes() } else { 0 }
}

/// The sum of the footprints of each pattern's namespaces in one group.
#[derive(Debug, Default)]
pub(crate) struct Totals(BTreeMap<Pattern, u64>);

/// The limits on the growth of a namespace in one operation.
#[derive(Debug, Default)]
pub(crate) struct SizeLimits {
    stored_bytes_max: Option<u64>,
    room: Option<Room>,
}

/// The free space under the tightest total size limit.
#[derive(Debug)]
struct Room {
    pattern: Pattern,
    total: u64,
    left: u64,
    /// The charge for the namespace itself, if the operation would create it.
    creation: u64,
}

impl Totals {
    /// Returns the limits for `shard`, which has its own `limit` and the locked `state`.
    pub(crate) fn limits(
        &mut self,
        policy: &Policy,
        limit: Limit,
        world: &World,
        shard: &ShardKey,
        state: &ShardState,
    ) -> SizeLimits {
        let own = footprint(state);
        let totals = policy.totals().filter(|(pattern, _)| pattern.matches(shard));
        let rooms = totals.map(|(pattern, total)| {
            let sum = self.0.entry(pattern.clone());
            let sum = sum.or_insert_with(|| own + sum_of_others(pattern, world, shard));
            let creation = if own == 0 { NAMESPACE_BYTES } else { 0 };
            Room { pattern: pattern.clone(), total, left: total.saturating_sub(*sum), creation }
        });
        SizeLimits { stored_bytes_max: limit.stored_bytes, room: rooms.min_by_key(|it| it.left) }
    }

    /// Records that the footprint of `shard` went from `before` to `after`.
    #[inline]
    pub(crate) fn changed(&mut self, shard: &ShardKey, before: u64, after: u64) {
        if before == after {
            return;
        }
        for (_, sum) in self.0.iter_mut().filter(|(pattern, _)| pattern.matches(shard)) {
            *sum = *sum - before + after;
        }
    }

    /// Forgets the sums that a new policy does not need.
    pub(crate) fn follow(&mut self, policy: &Policy) {
        let needed = policy.totals().filter_map(|(pattern, _)| self.0.remove_entry(pattern));
        self.0 = needed.collect();
    }
}

impl SizeLimits {
    /// Returns the most bytes for the rows of a namespace that has `before` bytes of them.
    #[inline]
    pub(crate) fn stored_bytes_max(&self, before: u64) -> u64 {
        let of_total = |room: &Room| before.saturating_add(room.left.saturating_sub(room.creation));
        self.stored_bytes_max.unwrap_or(u64::MAX).min(self.room.as_ref().map_or(u64::MAX, of_total))
    }

    /// Checks a namespace whose rows had `before` bytes before the operation. It may always shrink.
    #[inline]
    pub(crate) fn check(&self, before: u64, context: &ShardContext<'_>) -> Result<(), Refusal> {
        let after = context.limited_bytes();
        // These texts are hashed into the history and must not change.
        let detail = match (self.stored_bytes_max, &self.room) {
            (Some(limit), _) if after > limit.max(before) => {
                let shard = context.shard();
                format!("{shard} may hold {limit} bytes; delete something, or raise the limit")
            }
            (_, Some(Room { pattern, total, left, creation }))
                if context.has_writes() && after.saturating_sub(before) + creation > *left =>
            {
                format!(
                    "{pattern} may hold {total} bytes in all; delete something, remove a \
                     namespace, or raise the limit"
                )
            }
            _ => return Ok(()),
        };
        Err(Denial::new(DenialKind::SizeLimit, detail).into())
    }
}

fn sum_of_others(pattern: &Pattern, world: &World, locked: &ShardKey) -> u64 {
    let orgs = pattern.org().map_or_else(|| world.orgs(None, usize::MAX), |org| vec![org.into()]);
    let names = orgs.iter().flat_map(|org| world.namespaces(org, None, usize::MAX));
    let others = names.filter(|name| name != locked && pattern.matches(name));
    others
        .filter_map(|name| world.shard(&name))
        .map(|shard| footprint(&shard.state.read().unwrap_or_else(PoisonError::into_inner)))
        .sum()
}
