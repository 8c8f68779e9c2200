//! The bound on the [retained changes](super::retained) of a group, which drops the oldest first.
//!
//! A *version* is one retained write to a row. A *run* is a series of consecutive versions of one
//! shard, that is, one namespace. The queue of runs orders the versions of all shards by age.

use std::collections::VecDeque;
use std::sync::{Arc, PoisonError};

use crate::Table;
use crate::rows::PREFETCH_KEYS;
use crate::rows::row::Row;
use crate::store::changes::Write;
use crate::store::changes::history_budget::HistoryBudget;
use crate::store::changes::retained::{Retained, Version};
use crate::store::shard::{Shard, ShardState};

/// The rows that one operation replaces may take `1 / REPLACED_PART` of the limit. A bulk delete of
/// large values would otherwise displace all history, including its own changes.
const REPLACED_PART: u64 = 16;

/// The order and total size of the versions that the shards of a group retain.
#[derive(Debug, Default)]
pub(crate) struct Retention {
    budget: HistoryBudget,
    bytes: u64,
    /// Runs of consecutive versions of one shard with their bytes, oldest first.
    runs: VecDeque<(Arc<Shard>, u64)>,
}

impl Retention {
    pub(crate) fn new(budget: HistoryBudget) -> Self {
        Self { budget, ..Self::default() }
    }

    pub(crate) fn budget(&self) -> &HistoryBudget {
        &self.budget
    }

    /// Retains the writes of a shard's newest revision to watched tables, and takes their `before`.
    pub(crate) fn add(
        &mut self,
        shard: &Arc<Shard>,
        state: &mut ShardState,
        tables: &[Table],
        writes: &mut [Write],
    ) {
        let bytes_max = self.budget.group_bytes_max();
        if bytes_max == 0 {
            return;
        }
        let revision = state.revision;
        let replaced: usize = writes.iter().flat_map(|write| &write.before).map(Row::len).sum();
        let keeps_replaced = replaced as u64 <= bytes_max / REPLACED_PART;
        if !keeps_replaced {
            state.retained.cannot_undo(revision);
        }
        let mut bytes = 0;
        for write in writes.iter_mut().filter(|write| write.is_watched(tables)) {
            let before = write.before.take().filter(|_| keeps_replaced);
            let after = write.after.clone();
            bytes += state.retained.push(Version { revision, table: write.table, before, after });
        }
        self.bytes += bytes;
        match self.runs.back_mut() {
            Some((last, run_bytes)) if Arc::ptr_eq(last, shard) => *run_bytes += bytes,
            _ if bytes > 0 => self.runs.push_back((Arc::clone(shard), bytes)),
            _ => {}
        }
    }

    /// Drops all versions of a shard, which would have a gap if it returned from another group.
    pub(crate) fn forget(&mut self, shard: &Arc<Shard>, state: &mut ShardState) {
        state.retained = Retained::default();
        self.runs.retain(|(other, _)| !Arc::ptr_eq(other, shard));
        self.bytes = self.runs.iter().map(|(_, bytes)| bytes).sum();
    }

    /// Drops the oldest row versions that are retained for watches, until the rest fit the group's
    /// memory budget. The caller must not hold a shard lock.
    pub(crate) fn trim(&mut self) {
        // Ask the node's memory budget how many of the retained bytes this group may keep.
        let bytes_max = self.budget.request(self.bytes);
        // Each iteration drops from the oldest *run*, a series of consecutive versions of one
        // shard. Prefetch for several iterations at a time.
        for dropped in 0.. {
            if self.bytes <= bytes_max {
                break;
            }
            if dropped % PREFETCH_KEYS == 0 {
                self.prefetch(self.bytes - bytes_max);
            }
            let (shard, run_bytes) = self.runs.front_mut().expect("each version is in a run");
            let mut state = shard.state.write().unwrap_or_else(PoisonError::into_inner);
            let freed = state.retained.drop_oldest((self.bytes - bytes_max).min(*run_bytes));
            drop(state);
            *run_bytes -= freed;
            self.bytes -= freed;
            if *run_bytes == 0 {
                self.runs.pop_front();
            }
        }
    }

    /// Loads into the CPU's cache the row versions that `trim` is about to drop to free `bytes`. It
    /// loads the oldest version of each *run*, a series of consecutive versions of one shard.
    ///
    /// With many namespaces, each run has a single version, and dropping it causes four cache
    /// misses in a row. Prefetching lets the misses of several runs overlap.
    fn prefetch(&self, mut bytes: u64) {
        // Take the oldest runs until they cover `bytes`.
        let mut runs = self.runs.iter().take_while(|(_, run_bytes)| {
            let is_wanted = bytes > 0;
            bytes = bytes.saturating_sub(*run_bytes);
            is_wanted
        });
        // Follow the pointers one level at a time for all runs: lock, state, version and rows.
        let shards: [_; PREFETCH_KEYS] = std::array::from_fn(|_| Some(&runs.next()?.0));
        shards.iter().flatten().for_each(|shard| shard.prefetch());
        // Use `try_read`, because a shard may occur twice. A second read lock would deadlock if a
        // writer were waiting between the two.
        let states = shards.map(|shard| shard?.state.try_read().ok());
        let versions = states.each_ref().map(|state| state.as_ref()?.retained.first());
        let rows = versions.map(|version| Some([version?.before.as_ref(), version?.after.row()]));
        rows.iter().flatten().flatten().flatten().for_each(|row| row.prefetch());
    }
}
