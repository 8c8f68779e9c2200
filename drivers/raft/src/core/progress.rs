//! A follower's replication progress, as the leader sees it.

use std::collections::BTreeSet;

use quorate_driver_api::Index;
use raft::{ProgressState, Raft, StateRole};

use super::store::Store;
use crate::membership::RaftId;

/// A follower has caught up when its lag is within both limits: about one turn's worth of entries.
const CAUGHT_UP_ENTRIES: u64 = 64;
pub(super) const CAUGHT_UP_BYTES: u64 = 1 << 20;

/// The followers from which the leader withholds entries.
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The members whose appends wait in the host.
    pub(super) congested: BTreeSet<RaftId>,
    /// The followers whose last probe was sent without its entries.
    pub(super) probed_empty: BTreeSet<RaftId>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicationProgress {
    pub(crate) matched: Index,
    pub(crate) state: ReplicationState,
    /// The commit index that the follower has reported.
    pub(super) committed: Index,
    /// Whether the follower has responded in the current election timeout.
    recently_active: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationState {
    /// The leader is searching for the end of the follower's log.
    Probing,
    Replicating,
    /// Replicating, with the maximum number of appends in flight.
    WindowFull,
    /// The follower is receiving the snapshot at this index.
    Snapshot(Index),
}

impl ReplicationProgress {
    /// Returns `None` unless this node is the leader, and `follower` is a member.
    pub(super) fn of(raft: &Raft<Store>, follower: RaftId) -> Option<Self> {
        let progress = raft.prs().get(follower).filter(|_| raft.state == StateRole::Leader)?;
        Some(Self {
            matched: progress.matched,
            state: match progress.state {
                ProgressState::Probe => ReplicationState::Probing,
                ProgressState::Replicate if progress.ins.full() => ReplicationState::WindowFull,
                ProgressState::Replicate => ReplicationState::Replicating,
                ProgressState::Snapshot => ReplicationState::Snapshot(progress.pending_snapshot),
            },
            committed: progress.committed_index,
            recently_active: progress.recent_active,
        })
    }

    /// Returns whether the follower responds, and receives new entries as they are appended.
    pub(super) const fn is_streaming(&self) -> bool {
        self.recently_active
            && matches!(self.state, ReplicationState::Replicating | ReplicationState::WindowFull)
    }

    /// Returns whether the follower's lag is small enough for it to vote without delaying commits.
    pub(super) fn has_caught_up(&self, raft: &Raft<Store>) -> bool {
        self.is_streaming()
            && raft.raft_log.last_index() - self.matched <= CAUGHT_UP_ENTRIES
            && raft.store().bytes_after(self.matched) <= CAUGHT_UP_BYTES
    }
}

/// Ends the probing of a follower that has the whole log.
///
/// `raft` probes after a snapshot, and stops when the follower acknowledges a further entry. If the
/// snapshot ends at the last index, an idle group has no such entry.
pub(super) fn end_needless_probe(raft: &mut Raft<Store>, follower: RaftId) {
    let last = raft.raft_log.last_index();
    if raft.state == StateRole::Leader
        && let Some(progress) = raft.mut_prs().get_mut(follower)
        && progress.state == ProgressState::Probe
        && progress.matched == last
    {
        progress.become_replicate();
    }
}

#[cfg(test)]
mod tests {
    use raft::SnapshotStatus;
    use raft::eraftpb::{Message, MessageType};

    use crate::core::fixture::Cluster;

    /// The acknowledgement and the end of the transfer reach the leader by different paths.
    #[test]
    fn follower_has_caught_up_after_a_snapshot_of_the_whole_log() {
        for is_acknowledged_first in [false, true] {
            let mut cluster = Cluster::elected(3);
            let leader = cluster.core(1);
            let (term, last) = (leader.term(), leader.last_index());
            let progress = leader.raw.raft.mut_prs().get_mut(2).unwrap();
            progress.matched = 0;
            progress.become_snapshot(last);

            if !is_acknowledged_first {
                leader.raw.report_snapshot(2, SnapshotStatus::Finish);
            }
            let mut ack = Message::default();
            ack.set_msg_type(MessageType::MsgAppendResponse);
            (ack.from, ack.to, ack.term, ack.index) = (2, 1, term, last);
            leader.receive(ack).unwrap();
            leader.raw.report_snapshot(2, SnapshotStatus::Finish);

            let progress = leader.progress(2).unwrap();
            assert!(progress.has_caught_up(&leader.raw.raft), "{progress:?}");
        }
    }
}
