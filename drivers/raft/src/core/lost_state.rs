//! Gets a snapshot for a follower that has lost its state but not its log, or that has no free
//! space for more entries.
//!
//! A snapshot empties the log, so it must cover every entry that the follower has acknowledged. The
//! follower therefore stops its log from growing, and asks for a snapshot up to its last entry. It
//! votes and answers heartbeats meanwhile, but does not campaign. If it has the longer log, though,
//! the others may be unable to win. It then leads only to pass its log on, and hands over.

use quorate_driver_api::{Index, Output};
use quorate_replicator::planted;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::{BACKLOG_BYTES_MAX, Core};
use crate::membership::RaftId;

/// How long a postponement lasts, unless the host repeats it.
const POSTPONED_TICKS: u8 = 10;

/// The error when a sole voter needs a snapshot: no other voter exists to send one.
#[derive(Debug, thiserror::Error)]
#[error("this node is the only voter")]
pub(crate) struct SoleVoter;

impl Core {
    /// Marks this node's state as lost, so that it asks the leader for a snapshot.
    ///
    /// # Errors
    ///
    /// This node is the only voter, so no other node can lead and send the snapshot.
    pub(crate) fn lose_state(&mut self) -> Result<(), SoleVoter> {
        if self.members.is_sole_voter(self.id()) {
            return Err(SoleVoter);
        }
        planted!(SnapshotNotRequested, return Ok(()));
        self.is_state_lost = true;
        Ok(())
    }

    pub(crate) const fn is_state_lost(&self) -> bool {
        self.is_state_lost
    }

    /// Lets the log grow for a while. Later requests for a snapshot name the new last entry.
    pub(crate) const fn postpone_snapshot(&mut self) {
        self.postponed_ticks = POSTPONED_TICKS;
    }

    /// Returns whether this node waits for a snapshot, with a log that no longer grows.
    ///
    /// Entries of an earlier term may be missing in the leader's log, and no snapshot would then
    /// cover them. So the follower first lets the leader replace them.
    fn awaits_snapshot(&self) -> bool {
        self.is_state_lost
            && (self.raw.raft.raft_log.last_term() == self.term()
                || self.store().bytes_after(self.applied) > BACKLOG_BYTES_MAX)
    }

    /// Returns whether an append must be dropped, because the log must not grow.
    pub(super) fn would_outgrow_snapshot(&self, append: &Message) -> bool {
        self.awaits_snapshot()
            && self.postponed_ticks == 0
            && append.term == self.term()
            && append.entries.last().is_some_and(|entry| entry.index > self.last_index())
    }

    /// Shortens such an append to the entries that the log has, unless those are committed. The
    /// leader may need this node's acknowledgement of them before it can make the snapshot.
    pub(super) fn keep_known_entries(&self, append: &mut Message) {
        let last = self.last_index();
        if append.commit < last && self.would_outgrow_snapshot(append) {
            let known = append.entries.iter().take_while(|entry| entry.index <= last).count();
            append.entries.truncate(known);
        }
    }

    /// Asks the leader for a snapshot, if this follower has lost its state or has no free space for
    /// more log. Call this at each tick, because the request can be lost.
    pub(super) fn request_snapshot(&mut self) {
        // A waiting follower accepts no new entries, because the snapshot must cover its whole log.
        // `postpone_snapshot` lifts that rule for some ticks, which are counted down here.
        self.postponed_ticks = self.postponed_ticks.saturating_sub(1);
        // A follower normally asks only once its last entry is of the current term, because the
        // leader may lack an older one. With a full disk it cannot persist such an entry, so it
        // also asks while writes are pending.
        let asks = self.awaits_snapshot() || self.is_state_lost && !self.is_durable();
        let Some(leader) = self.leader().filter(|_| asks) else { return };
        // In `raft`, a snapshot request is a rejected append that names the index to cover.
        let mut request = Message::default();
        request.set_msg_type(MessageType::MsgAppendResponse);
        (request.from, request.to, request.term) = (self.id(), leader, self.term());
        (request.reject, request.request_snapshot) = (true, self.last_index());
        self.raw.raft.msgs.push(request);
    }

    /// If this node has lost its state, remembers a candidate whose log is too old to get its vote.
    /// This node then campaigns itself, and hands over to that candidate.
    pub(super) fn note_candidate(&mut self, request: &Message) {
        if self.is_state_lost
            && !self.raw.raft.raft_log.is_up_to_date(request.index, request.log_term)
        {
            self.successor = Some(request.from);
        }
    }

    /// Transfers the leadership if this node leads without a state. Call this at each tick.
    pub(super) fn lead_for_successor(&mut self) {
        if !self.is_state_lost || !self.is_leader() || self.raw.raft.lead_transferee.is_some() {
            return;
        }
        match self.successor.take() {
            Some(successor) => self.transfer_leadership(successor),
            None => self.step_down(),
        }
    }

    /// On the leader, sends `follower` a snapshot up to at least `index`, or first has one made.
    pub(crate) fn on_snapshot_request(
        &mut self,
        (follower, term): (RaftId, u64),
        index: Index,
        out: &mut Output,
    ) {
        if !self.is_leader() || term != self.term() || index > self.applied {
            return;
        }
        if self.store().checkpoint().is_none_or(|checkpoint| checkpoint < index) {
            // The seal is of no use, but the host makes a checkpoint for it.
            out.seal = Some(self.applied);
        } else if let Some(progress) = self.raw.raft.mut_prs().get_mut(follower)
            && progress.state != ProgressState::Snapshot
        {
            // The appends that the follower has dropped would keep the snapshot from being sent.
            progress.become_probe();
            // Count the request as activity: a follower with a full disk may send nothing else.
            (progress.pending_request_snapshot, progress.recent_active) = (index, true);
            self.raw.raft.send_append(follower);
        }
    }

    /// Steps a snapshot at `index`. `raft` otherwise ignores one whose entries are in the log.
    pub(super) fn step_snapshot(&mut self, snapshot: Message, index: Index) {
        if self.is_state_lost && index >= self.last_index() {
            self.raw.raft.pending_request_snapshot = index;
        }
        let _ = self.raw.step(snapshot);
        self.raw.raft.pending_request_snapshot = 0;
    }
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::Body;

    use crate::core::fixture::Cluster;

    #[test]
    fn follower_without_a_state_acknowledges_the_entry_that_its_snapshot_needs() {
        let mut cluster = Cluster::elected(3);
        cluster.stop_last();
        cluster.core(1).propose(Body::Empty);
        cluster.stabilize_without(|message| message.from == 2);
        let unacknowledged = cluster.core(2).last_index();
        assert_eq!(cluster.core(1).committed(), unacknowledged - 1);

        cluster.core(2).lose_state().unwrap();
        cluster.core(1).raw.report_unreachable(2);
        cluster.core(1).propose(Body::Empty);
        cluster.stabilize();
        cluster.heartbeat();
        assert_eq!(cluster.core(1).committed(), unacknowledged);
        assert_eq!(cluster.core(2).last_index(), unacknowledged);
    }
}
