//! The placements of one group by name, which routing reads without locking or loading a shard.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use quorate_replicator::ShardKey;

use crate::store::routing::placement::{Phase, Placement, Role};

type ByName = BTreeMap<ShardKey, Arc<Placement>>;

/// An index of the shards that have a placement. A writer holds the lock of the shard.
#[derive(Debug, Default)]
pub(crate) struct Placements {
    /// Spares a group that never took part in a move the lock.
    is_used: AtomicBool,
    by_name: RwLock<ByName>,
    /// The names that are leaving or arriving, so that a status need not visit all others.
    in_transit: RwLock<BTreeSet<ShardKey>>,
}

impl Placements {
    #[inline]
    pub(crate) fn get(&self, shard: &ShardKey) -> Option<Arc<Placement>> {
        if self.is_used.load(Ordering::Acquire) { self.read().get(shard).cloned() } else { None }
    }

    #[inline]
    pub(crate) fn role(&self, shard: &ShardKey) -> Option<Role> {
        self.get(shard).map(|placement| placement.role)
    }

    pub(crate) fn set(&self, shard: &ShardKey, placement: Arc<Placement>) {
        let mut in_transit = self.in_transit.write();
        match placement.role.phase {
            Phase::Leaving | Phase::Arriving => in_transit.insert(shard.clone()),
            _ => in_transit.remove(shard),
        };
        let mut by_name = self.by_name.write();
        by_name.insert(shard.clone(), placement);
        self.is_used.store(true, Ordering::Release);
    }

    /// Returns up to `max` names that follow `after`, with the group's role for each.
    pub(crate) fn list(&self, after: Option<&ShardKey>, max: usize) -> Vec<(ShardKey, Role)> {
        let by_name = self.read();
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let listed = by_name.range::<ShardKey, _>((from, Bound::Unbounded)).take(max);
        listed.map(|(shard, placement)| (shard.clone(), placement.role)).collect()
    }

    /// Returns the names that are leaving or arriving.
    pub(crate) fn in_transit(&self) -> BTreeSet<ShardKey> {
        self.in_transit.read().clone()
    }

    /// Returns the number of names for which `is_counted` holds.
    pub(crate) fn count(&self, is_counted: impl Fn(&ShardKey) -> bool) -> usize {
        self.read().keys().filter(|shard| is_counted(shard)).count()
    }

    fn read(&self) -> RwLockReadGuard<'_, ByName> {
        self.by_name.read()
    }
}
