//! Eviction from the change lists of all shards, longest list first, to free space for data.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::{Arc, PoisonError};

use crate::store::journal::Journal;
use crate::store::routing::placement::Phase;
use crate::store::shard::Shard;

/// An eviction drops at least `1 / DROPPED_PART` of all history, to amortize scanning the lists.
const DROPPED_PART: u64 = 8;

/// The serving shards with non-empty change lists, and the total bytes charged for those lists.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    bytes: u64,
    shards: BTreeSet<ByName>,
}

impl Histories {
    /// Finds the change lists of restored shards. This is fastest if the shards are in order.
    pub(crate) fn restored(shards: &[Arc<Shard>]) -> Self {
        let (mut bytes, mut listed) = (0, Vec::new());
        for shard in shards {
            let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
            let list = state.changes.bytes();
            if list > 0 && state.phase() == Phase::Serving {
                bytes += list;
                listed.push(ByName(Arc::clone(shard)));
            }
        }
        Self { bytes, shards: BTreeSet::from_iter(listed) }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Records that the charge for a shard's change list went from `before` to `after`.
    pub(crate) fn changed(&mut self, shard: &Arc<Shard>, before: u64, after: u64) {
        self.bytes = self.bytes - before + after;
        if before == 0 && after > 0 {
            self.shards.insert(ByName(Arc::clone(shard)));
        } else if before > 0 && after == 0 {
            self.shards.remove(&ByName(Arc::clone(shard)));
        }
    }

    /// Drops changes worth at least `excess` bytes, if there are so many. Returns the bytes freed.
    ///
    /// Eviction depends only on replicated state, so a restored node evicts the same changes.
    pub(crate) fn evict(&mut self, excess: u64, journal: &mut Journal) -> u64 {
        let wanted = excess.max(self.bytes / DROPPED_PART);
        let length = |ByName(shard): &ByName| {
            let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
            (state.changes.bytes(), Reverse(ByName(Arc::clone(shard))))
        };
        let mut longest: BinaryHeap<_> = self.shards.iter().map(length).collect();
        let mut freed = 0;
        while freed < wanted {
            // Writes are refused if eviction cannot free enough space, but a restored checkpoint
            // may exceed its own limit.
            let Some((before, Reverse(ByName(shard)))) = longest.pop() else { break };
            let mut state = shard.state.write().unwrap_or_else(PoisonError::into_inner);
            let (number, mark) = state.evict_change();
            journal.remove_change(&shard, number, mark);
            let (after, head) = (state.changes.bytes(), state.head());
            freed += before - after;
            journal.put_head(&mut state.mark, &shard, head);
            drop(state);
            self.changed(&shard, before, after);
            if after > 0 {
                longest.push((after, Reverse(ByName(shard))));
            }
        }
        freed
    }
}

/// A shard, ordered by its key.
#[derive(Debug)]
struct ByName(Arc<Shard>);

impl Ord for ByName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key().cmp(other.0.key())
    }
}

impl PartialOrd for ByName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByName {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByName {}
