//! A follower's replication progress, as the leader sees it.

use quorate_storage::Index;
use raft::{ProgressState, Raft, StateRole};

use super::store::Store;
use crate::membership::RaftId;

/// A follower has caught up when its lag is within both limits: about one turn's worth of entries.
const CAUGHT_UP_ENTRIES: u64 = 64;
pub(super) const CAUGHT_UP_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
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

impl Progress {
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
