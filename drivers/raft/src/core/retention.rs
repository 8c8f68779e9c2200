//! Which entries stay on disk and in memory: checkpoints, trimming and cache eviction.

use quorate_driver_api::{Index, Output, Record, RetainedLog};
use quorate_replicator::NodeId;
use raft::SnapshotStatus;

use super::conf::conf_state;
use super::entries::term_of_tag;
use super::progress::{CAUGHT_UP_BYTES, ReplicationProgress, ReplicationState};
use super::{BACKLOG_BYTES_MAX, Core};
use crate::membership::{Mark, RaftId};

impl Core {
    /// Lets followers get the entries that the checkpoint covers.
    pub(crate) fn set_retained_log(&mut self, log: RetainedLog<'_>) {
        let store = self.raw.mut_store();
        store.extend_back(self.log_first, |index| term_of_tag((log.tag_at)(index)?));
        if log.may_be_outdated {
            // A follower with an empty log then lacks a trimmed entry.
            store.trim(1);
        }
    }

    /// Records a stored checkpoint, and trims the log below `trim_below`. A bounded part is
    /// retained for lagging followers.
    pub(crate) fn on_checkpoint(
        &mut self,
        index: Index,
        mark: &[u8],
        trim_below: Index,
        out: &mut Output,
    ) {
        let Ok(mark) = Mark::decode(mark) else { return };
        if self.store().checkpoint().is_none_or(|known| known < index) {
            self.raw.mut_store().set_checkpoint(index, mark.term, conf_state(&mark.members));
        }
        let mut below = trim_below.min(index + 1);
        if self.members.list().len() > 1 {
            below = below.min(self.store().start_of_tail(self.config.catch_up_bytes));
        }
        if let Some(needed) = self.first_needed_after_snapshots() {
            let limit = self.store().start_of_tail(self.config.snapshot_catch_up_bytes);
            below = below.min(needed.max(limit));
        }
        self.trim(below, out);
    }

    /// Trims checkpointed entries, also if a follower needs them.
    pub(crate) fn trim(&mut self, below: Index, out: &mut Output) {
        if below > self.log_first && below <= self.applied + 1 {
            self.log_first = below;
            self.raw.mut_store().trim(below - 1);
            out.write(false, Record::Trim { below });
        }
    }

    /// Returns the first index needed by a follower that is receiving or installing a snapshot.
    ///
    /// A follower does not report the end of an install, and acknowledges entries during it. But it
    /// accepts only a bounded backlog, so catching up beyond that bound proves that it is done.
    fn first_needed_after_snapshots(&mut self) -> Option<Index> {
        let raft = &self.raw.raft;
        let log_bytes = raft.store().bytes_up_to(raft.raft_log.last_index());
        self.outgoing.first_needed(|follower, snapshot| {
            let progress = ReplicationProgress::of(raft, follower)?;
            let has_finished = log_bytes > snapshot.log_bytes + BACKLOG_BYTES_MAX + CAUGHT_UP_BYTES
                && progress.has_caught_up(raft);
            (!has_finished).then_some(progress.matched)
        })
    }

    /// Handles the end of a snapshot transfer.
    pub(crate) fn on_snapshot_sent(&mut self, to: NodeId, arrived: bool) {
        let Some(follower) = self.members.by_node(to).map(|member| member.raft_id) else { return };
        if !arrived {
            self.outgoing.remove(follower);
        }
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(follower, status);
    }

    /// Stops retaining log for an unreachable follower that has received a snapshot. For a transfer
    /// that is still running, the host reports the outcome separately.
    pub(crate) fn on_unreachable(&mut self, follower: RaftId) {
        let state = self.progress(follower).map(|progress| progress.state);
        if !matches!(state, Some(ReplicationState::Snapshot(_))) {
            self.outgoing.remove(follower);
        }
    }

    /// Evicts cached entries down to the configured size, and most of those that no follower lacks.
    pub(super) fn evict(&mut self) {
        let (bytes, evictable) = (self.config.cache_bytes as u64, self.last_evictable());
        let followers = self.raw.raft.prs().iter().filter(|_| self.is_leader());
        let everywhere = followers.map(|(_, progress)| progress.matched).fold(evictable, u64::min);
        self.raw.mut_store().evict(bytes, evictable);
        // The rest serves the slower followers of a new leader.
        self.raw.mut_store().evict(bytes / 8, everywhere);
    }

    /// Frees the memory that only a busy group needs.
    pub(crate) fn shrink(&mut self) {
        self.raw.raft.maybe_free_inflight_buffers();
        let evictable = self.last_evictable();
        self.raw.mut_store().shrink(evictable);
    }

    /// An entry must stay in memory until it is both applied and durable.
    fn last_evictable(&self) -> Index {
        self.applied.min(self.raw.raft.raft_log.persisted)
    }
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::Body;

    use crate::RaftConfig;
    use crate::core::fixture::Cluster;

    #[test]
    fn cache_fills_only_for_a_follower_that_lacks_entries() {
        let config = RaftConfig { cache_bytes: 80_000, ..RaftConfig::default() };
        let mut cluster = Cluster::elected_with(3, &config);
        let cached_after_load = |cluster: &mut Cluster| {
            for _ in 0..100 {
                cluster.core(1).propose(Body::Frames(vec![7; 1000].into()));
                cluster.stabilize();
            }
            [1, 2].map(|id| cluster.core(id).store().bytes_after(0).div_ceil(10_000))
        };
        assert_eq!(cached_after_load(&mut cluster), [1, 1]);
        cluster.stop_last();
        assert_eq!(cached_after_load(&mut cluster), [8, 1]);
    }
}
