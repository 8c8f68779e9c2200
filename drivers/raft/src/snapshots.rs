//! Snapshots: their header, and their state on the sending and on the receiving node.
//!
//! ```text
//!   leader:    sends its checkpoint --> retains the log after it until the follower has caught up
//!   follower:  staged (on disk) --> installing (log reset, state being replaced) --> applied
//! ```
//!
//! The host transfers and stores the data. The driver sees only the index, the mark and the header.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_driver_api::Index;

use crate::head::{Envelope, Head};
use crate::membership::{Mark, NUMBER_MAX, RaftId};

/// A snapshot that the host has received and stored, but not installed.
#[derive(Debug)]
pub(crate) struct StagedSnapshot {
    pub(crate) index: Index,
    /// The term of the leader that sent it.
    pub(crate) leader_term: u64,
    pub(crate) mark: Mark,
    pub(crate) encoded_mark: Bytes,
}

impl StagedSnapshot {
    /// Decodes the mark and the head. Returns `None` if they are malformed or inconsistent.
    pub(crate) fn decode(index: Index, mark: Bytes, head: &[u8]) -> Option<(Envelope, Self)> {
        let Ok(Head::Snapshot { envelope, header }) = Head::read(head) else { return None };
        let (mark, encoded_mark) = (Mark::decode(&mark).ok()?, mark);
        let is_consistent = mark.term == header.snapshot_term
            && header.snapshot_term <= header.leader_term
            && (1..=NUMBER_MAX).contains(&index)
            && mark.members.changed_at() <= index;
        let snapshot = Self { index, leader_term: header.leader_term, mark, encoded_mark };
        is_consistent.then_some((envelope, snapshot))
    }
}

/// The snapshots that this node receives.
#[derive(Debug, Default)]
pub(crate) struct IncomingSnapshots {
    /// A snapshot that `raft` has accepted, until the end of the turn.
    accepted: Option<StagedSnapshot>,
    /// The snapshot that the host is installing. It becomes the checkpoint afterwards.
    installing: Option<(Index, Mark)>,
}

impl IncomingSnapshots {
    pub(crate) fn accept(&mut self, snapshot: StagedSnapshot) {
        self.accepted = Some(snapshot);
    }

    /// Returns the accepted snapshot, which must be the one at `index`.
    pub(crate) fn begin_install(&mut self, index: Index) -> StagedSnapshot {
        let snapshot = self.accepted.take().expect("`raft` restores only a staged snapshot");
        assert_eq!(snapshot.index, index, "`raft` restores the snapshot that it accepted last");
        self.installing = Some((index, snapshot.mark.clone()));
        snapshot
    }

    pub(crate) const fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Returns the index and mark of the snapshot being installed, if `applied` has reached it.
    pub(crate) fn finish_install(&mut self, applied: Index) -> Option<(Index, Mark)> {
        self.installing.take_if(|(index, _)| *index <= applied)
    }
}

/// The followers that are receiving a snapshot from this node, or may still be installing it.
#[derive(Debug, Default)]
pub(crate) struct OutgoingSnapshots(BTreeMap<RaftId, SentSnapshot>);

#[derive(Clone, Copy, Debug)]
pub(crate) struct SentSnapshot {
    pub(crate) index: Index,
    /// The bytes that had been appended to the log when the snapshot was sent.
    pub(crate) log_bytes: u64,
}

impl OutgoingSnapshots {
    pub(crate) fn insert(&mut self, follower: RaftId, snapshot: SentSnapshot) {
        self.0.insert(follower, snapshot);
    }

    /// Stops retaining log for a follower.
    pub(crate) fn remove(&mut self, follower: RaftId) {
        self.0.remove(&follower);
    }

    /// Returns the first index that any of the followers still needs.
    ///
    /// `matched` returns a follower's match index, or `None` if no log should be retained for it
    /// any more. Such a follower is removed.
    pub(crate) fn first_needed(
        &mut self,
        matched: impl Fn(RaftId, SentSnapshot) -> Option<Index>,
    ) -> Option<Index> {
        let mut first: Option<Index> = None;
        self.0.retain(|follower, snapshot| {
            let Some(matched) = matched(*follower, *snapshot) else { return false };
            let needed = matched.max(snapshot.index) + 1;
            first = Some(first.map_or(needed, |first| first.min(needed)));
            true
        });
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::{envelope, members_after};
    use crate::head::SnapshotHeader;
    use crate::membership::Change;

    /// Stages a snapshot whose mark has term 2, and a membership change at index 2.
    fn stage(index: Index, leader_term: u64, snapshot_term: u64) -> Option<StagedSnapshot> {
        let members = members_after(4, [3, 4].map(|raft_id| Change::Remove { raft_id }));
        let head = envelope(1, 2).encode_snapshot(SnapshotHeader { leader_term, snapshot_term });
        let staged = StagedSnapshot::decode(index, Mark { term: 2, members }.encode(), &head);
        staged.map(|(_, snapshot)| snapshot)
    }

    #[test]
    fn inconsistent_snapshots_are_rejected() {
        assert!(stage(9, 3, 2).is_some());
        assert!(stage(9, 3, 1).is_none(), "header and mark disagree on the term");
        assert!(stage(9, 1, 2).is_none(), "the snapshot is newer than its sender");
        assert!(stage(1, 3, 2).is_none(), "the members changed after the snapshot");
    }

    #[test]
    fn install_ends_when_its_index_is_applied() {
        let mut incoming = IncomingSnapshots::default();
        incoming.accept(stage(9, 3, 2).unwrap());
        incoming.begin_install(9);
        assert!(incoming.finish_install(8).is_none() && incoming.is_installing());
        assert!(incoming.finish_install(9).is_some() && !incoming.is_installing());
    }

    #[test]
    fn log_is_retained_for_the_slowest_follower() {
        let mut outgoing = OutgoingSnapshots::default();
        outgoing.insert(2, SentSnapshot { index: 10, log_bytes: 0 });
        outgoing.insert(3, SentSnapshot { index: 20, log_bytes: 0 });
        assert_eq!(outgoing.first_needed(|_, _| Some(15)), Some(16));
        assert_eq!(outgoing.first_needed(|follower, _| (follower == 3).then_some(15)), Some(21));
        assert_eq!(outgoing.first_needed(|_, _| Some(15)), Some(21), "follower 2 is forgotten");
    }
}
