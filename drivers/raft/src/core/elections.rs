//! Ticks, elections and leadership changes.

use std::time::Duration;

use quorate_driver_api::Output;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::{Core, CoreRole, is_pre_vote_request};
use crate::membership::RaftId;

/// The successor ends its running flush, stores the last entries, and stores its vote. Then the
/// voters end their running flush, and store theirs.
const TRANSFER_FLUSHES: usize = 5;

impl Core {
    /// Advances time by one tick.
    pub(crate) fn tick(&mut self, out: &mut Output) {
        if self.removed_at.is_some() {
            // Other nodes may not know of the removal yet, and may need this node's vote.
            return self.tick_without_election();
        }
        self.writes.tick();
        self.request_snapshot();
        self.lead_for_successor();
        self.election_timer.tick(self.writes.is_vote_durable(), &mut self.raw.raft);
        self.led_ticks = if self.is_leader() { self.led_ticks + 1 } else { 0 };
        if self.is_leader() {
            self.tick_as_leader();
        } else if self.may_campaign() {
            self.raw.tick();
        } else if self.raw.raft.state != StateRole::Candidate {
            // A candidate's election timer runs only once its vote is durable and its requests are
            // sent.
            self.tick_without_election();
        }
        self.update_election_timer();
        self.writes.write_commit_lazily(self.committed().min(self.store().last()), out);
    }

    /// Returns whether this node has led for less than an election timeout. A live follower may not
    /// have answered it yet.
    pub(crate) fn is_new_leader(&self) -> bool {
        self.led_ticks < self.timing().election_ticks
    }

    /// `raft` aborts a transfer after one election timeout, so this begins it again while the
    /// successor may still be waiting for its disk.
    fn tick_as_leader(&mut self) {
        let successor = self.transferee();
        self.transfer_ticks = successor.map_or(0, |_| self.transfer_ticks + 1);
        self.raw.tick();
        if let Some(to) = successor.filter(|_| self.is_leader() && self.transferee().is_none())
            && self.transfer_ticks < self.transfer_flush_ticks()
        {
            self.raw.transfer_leader(to);
        }
    }

    /// Returns how many ticks a transfer may wait for disks that are as slow as this node's.
    pub(crate) fn transfer_flush_ticks(&self) -> usize {
        TRANSFER_FLUSHES * self.writes.flush_ticks()
    }

    /// Lets the leader's lease expire, so that this node grants votes, but starts no election.
    fn tick_without_election(&mut self) {
        self.raw.raft.election_elapsed += 1;
    }

    /// Call this after anything that may have changed the term or the role.
    pub(super) fn update_election_timer(&mut self) {
        self.election_timer.update(&mut self.raw.raft);
    }

    /// Returns whether all entries and votes are durable.
    pub(super) fn is_durable(&self) -> bool {
        self.writes.is_flushed() && self.raw.raft.raft_log.unstable_entries().is_empty()
    }

    /// Returns whether this node may start an election.
    ///
    /// A candidate scans its log for unapplied membership changes. During a snapshot install, that
    /// scan would start at entries that no longer exist.
    pub(super) fn may_campaign(&self) -> bool {
        self.is_durable()
            && !self.incoming.is_installing()
            && (!self.is_state_lost || self.successor.is_some())
    }

    /// Starts an election without waiting for a timeout, if no other node can lead.
    pub(crate) fn campaign_if_sole_voter(&mut self) {
        if self.members.is_sole_voter(self.id()) {
            self.campaign(false);
        }
    }

    /// If the leader was removed, makes the first voter campaign without waiting for a timeout.
    pub(crate) fn campaign_if_leader_was_removed(&mut self) {
        if self.leader().is_some_and(|leader| self.members.was_removed(leader))
            && self.members.voters().next().is_some_and(|first| first.raft_id == self.id())
        {
            self.campaign_without_pre_vote();
        }
    }

    /// Returns whether this node has heard its leader within the election timeout, and therefore
    /// ignores requests for votes.
    pub(crate) fn protects_leader(&self) -> bool {
        self.leader().is_some() && self.raw.raft.election_elapsed < self.timing.election_ticks
    }

    /// On a follower, records that its leader has been silent for at least this long.
    pub(crate) fn count_silence(&mut self, silence: Duration) {
        let ticks =
            silence.min(self.timing.election_timeout).as_nanos() / self.timing.tick.as_nanos();
        let ticks = usize::try_from(ticks).expect("an election timeout has few ticks");
        self.raw.raft.election_elapsed = self.raw.raft.election_elapsed.max(ticks);
    }

    /// On a follower, records a sign of life from its leader that `raft` does not see.
    pub(crate) fn hear_leader(&mut self) {
        self.raw.raft.election_elapsed = 0;
    }

    /// Returns whether `message` asks for a pre-vote, with a log that is as new as this node's.
    pub(crate) fn would_support(&self, message: &Message) -> bool {
        is_pre_vote_request(message)
            && message.term > self.term()
            && self.raw.raft.raft_log.is_up_to_date(message.index, message.log_term)
    }

    /// Starts an election with a pre-vote, which fails if a majority still trusts the leader.
    pub(crate) fn campaign_with_pre_vote(&mut self) {
        if self.may_campaign() {
            self.campaign(false);
        }
    }

    /// Ignores the answers to this node's request for pre-votes.
    pub(crate) fn withdraw_pre_vote(&mut self) {
        if self.raw.raft.state == StateRole::PreCandidate {
            let term = self.term();
            self.raw.raft.become_follower(term, 0);
            self.update_election_timer();
        }
    }

    /// Starts an election that can replace a live leader.
    pub(crate) fn campaign_without_pre_vote(&mut self) {
        // Only a follower accepts the message that skips the pre-vote.
        self.campaign(self.role() == CoreRole::Follower);
    }

    fn campaign(&mut self, skip_pre_vote: bool) {
        let is_log_durable = self.raw.raft.raft_log.persisted == self.last_index();
        let lacks_state = self.incoming.is_installing() || self.is_state_lost;
        if self.is_leader() || !is_log_durable || lacks_state {
            return;
        }
        if skip_pre_vote {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgTimeoutNow);
            (message.from, message.to, message.term) = (self.id(), self.id(), self.term());
            // `raft` ignores the message on a node that may not campaign.
            let _ = self.raw.step(message);
        } else {
            let _ = self.raw.campaign();
        }
        self.update_election_timer();
    }

    pub(crate) fn step_down(&mut self) {
        if self.is_leader() {
            self.commit_notices.send_all(&mut self.raw.raft);
            let term = self.term();
            self.raw.raft.become_follower(term, 0);
            self.update_election_timer();
            self.election_timer.postpone();
        }
    }

    pub(crate) fn transfer_leadership(&mut self, to: RaftId) {
        self.append_proposals();
        self.raw.transfer_leader(to);
    }

    /// Makes a waking leader send heartbeats, and gives the followers a full timeout to respond.
    pub(crate) fn resume_heartbeats(&mut self) {
        if self.is_leader() {
            self.raw.raft.election_elapsed = 0;
            self.raw.ping();
        }
    }
}
