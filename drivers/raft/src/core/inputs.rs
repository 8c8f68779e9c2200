//! Inputs of the core: messages, proposals, and the results of the host's work.
//!
//! The *core* wraps the state machine of the `raft` crate (`raw`), and does no I/O. The *host* is
//! the rest of the node, which writes the log and *fetches* older entries from disk for the core.

use quorate_driver_api::{Body, Entry, Index, Output, Placed, Seq};
use quorate_replicator::NodeId;
use raft::eraftpb::{Message, MessageType, Snapshot};

use super::conf::conf_state;
use super::entries::{core_entry, core_entry_with, tag};
use super::error::CoreError;
use super::fetches::Fetch;
use super::{BACKLOG_BYTES_MAX, Core};
use crate::membership::{Change, ChangeEntry, RaftId, Removed, next_step};
use crate::snapshots::StagedSnapshot;

impl Core {
    /// Passes a peer's message to `raft`, after the checks and adjustments that this driver adds.
    /// The caller has already decoded the message and checked its envelope.
    ///
    /// # Errors
    ///
    /// Fails if this node has lost entries that it acknowledged, or the leader has.
    pub(crate) fn receive(&mut self, mut message: Message) -> Result<(), CoreError> {
        // Stop if the leader's log contradicts an entry that this node has committed.
        self.check_for_fork(&message)?;
        if message.get_msg_type() == MessageType::MsgAppend {
            self.keep_known_entries(&mut message);
        }
        if self.should_drop(&message) {
            return Ok(());
        }
        match message.get_msg_type() {
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                self.limit_inflight(message.from);
            }
            // A leader caps the commit index in a heartbeat at what this follower has acknowledged.
            // An index beyond the log therefore shows that the follower has lost entries.
            MessageType::MsgHeartbeat
                if message.term >= self.term() && message.commit > self.last_index() =>
            {
                return Err(CoreError::AcknowledgedEntriesLost {
                    acknowledged: message.commit,
                    last: self.last_index(),
                });
            }
            MessageType::MsgRequestPreVote => self.note_candidate(&message),
            MessageType::MsgRequestVoteResponse if !message.reject => {
                self.election_timer.on_vote(message.term, &self.raw.raft);
            }
            MessageType::MsgReadIndex => self.make_request_id_unique(&mut message),
            _ => {}
        }
        match message.get_msg_type() {
            MessageType::MsgAppendResponse => self.step_append_response(message),
            MessageType::MsgHeartbeatResponse => self.step_heartbeat_response(message),
            // The only possible error is a response from a node that is no longer a member.
            _ => drop(self.raw.step(message)),
        }
        self.update_election_timer();
        Ok(())
    }

    /// Returns whether `raft` must not see this message.
    fn should_drop(&self, message: &Message) -> bool {
        match message.get_msg_type() {
            MessageType::MsgAppend => {
                self.store().bytes_after(self.applied) > BACKLOG_BYTES_MAX
                    && !message.entries.is_empty()
                    && message.term == self.term()
                    || self.would_outgrow_snapshot(message)
            }
            MessageType::MsgAppendResponse => match self.raw.raft.prs().get(message.from) {
                // A stale rejection would move the next index to or below the matched index
                // (tikv/raft-rs 557).
                Some(progress) if message.reject => {
                    message.index <= progress.matched || message.reject_hint < progress.matched
                }
                Some(_) => message.index > self.last_index(),
                None => true,
            },
            // With writes in flight, a transfer target would count its own log too early.
            MessageType::MsgTimeoutNow => self.is_state_lost || !self.may_campaign(),
            // A node with a fast disk times out first, and must not end the election of another.
            MessageType::MsgRequestPreVote => {
                self.election_timer.awaits_votes(&self.raw.raft)
                    && message.from != self.raw.raft.vote
            }
            // A former leader does not forward read requests. The requester retries.
            MessageType::MsgReadIndex => !self.is_leader(),
            _ => false,
        }
    }

    /// Appends a counter to the id of a follower's read request.
    ///
    /// A duplicate can arrive after the original was answered, while heartbeat responses for the
    /// original are still in flight. With the same id, these would confirm the duplicate, and with
    /// it all earlier unconfirmed requests.
    fn make_request_id_unique(&mut self, request: &mut Message) {
        self.read_requests += 1;
        for entry in request.mut_entries().iter_mut() {
            entry.data = [&entry.data[..], &self.read_requests.to_le_bytes()].concat().into();
        }
    }

    /// Offers a staged snapshot to `raft`, which accepts it if it is ahead of the log.
    pub(crate) fn receive_snapshot(&mut self, from: RaftId, staged: StagedSnapshot) {
        let mut conf = conf_state(&staged.mark.members);
        if staged.mark.members.next_raft_id() <= self.id() {
            // A later entry adds this node, but `raft` ignores a snapshot that does not list it.
            conf.learners.push(self.id());
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (staged.index, staged.mark.term);
        metadata.set_conf_state(conf);
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgSnapshot);
        (message.from, message.to, message.term) = (from, self.id(), staged.leader_term);
        message.set_snapshot(snapshot);
        self.step_snapshot(message, staged.index);
        if self.raw.snap().is_some_and(|accepted| accepted.get_metadata().index == staged.index) {
            self.incoming.accept(staged);
            self.is_state_lost = false;
        }
        self.update_election_timer();
    }

    /// Persists the identity of a node that has just become a member.
    pub(crate) fn write_identity(&mut self, out: &mut Output) {
        self.writes.write_identity(out);
    }

    /// Records that all writes up to `seq` are durable.
    pub(crate) fn on_durable(&mut self, seq: Seq) {
        if let Some(ready) = self.writes.on_durable(seq) {
            self.raw.on_persist_ready(ready);
        }
        if let Some(index) = self.writes.last_durable_in_burst()
            && let Some(term) = self.store().term_of(index)
        {
            self.raw.raft.on_persist_entries(index, term);
        }
        self.update_election_timer();
    }

    /// Records that all entries up to `index` are applied.
    pub(crate) fn on_applied(&mut self, index: Index) {
        // The snapshot for a lost state can have the index that was applied before.
        if index < self.applied || index > self.delivered {
            return;
        }
        self.applied = index;
        self.raw.advance_apply_to(index);
        if let Some((installed, mark)) = self.incoming.finish_install(index) {
            self.raw.mut_store().set_checkpoint(installed, mark.term, conf_state(&mark.members));
        }
        self.evict();
    }

    /// Sends fetched entries to the followers that wait for them.
    ///
    /// `ticket` identifies the read from disk that has returned `entries`.
    ///
    /// # Errors
    ///
    /// Fails if the log returns entries that differ from those written.
    pub(crate) fn on_fetched(
        &mut self,
        ticket: u64,
        entries: impl ExactSizeIterator<Item = Entry>,
    ) -> Result<(), CoreError> {
        let Some(Fetch { from, contexts }) = self.fetches.finish(ticket) else { return Ok(()) };
        // Check each entry against the term in memory. The entry's tag encodes the stored term.
        let mut fetched = Vec::with_capacity(entries.len());
        for (entry, index) in entries.zip(from..) {
            let Some(term) = self.store().term_of(index) else { break };
            if entry.index != index || entry.tag != tag(term) {
                return Err(CoreError::OtherEntryFetched {
                    found: Box::new((entry.index, entry.tag)),
                    expected: Box::new((index, tag(term))),
                });
            }
            fetched.push(core_entry(entry, term));
        }
        if fetched.is_empty() {
            // The entries were trimmed in the meantime, so the follower gets a snapshot.
            let trimmed = from.min(self.applied);
            if self.store().checkpoint().is_some_and(|checkpoint| checkpoint >= trimmed) {
                self.raw.mut_store().trim(trimmed);
            }
        }
        // Lend the entries to the store while `raft` retries the sends that needed them. Each
        // context stands for one such send.
        self.raw.mut_store().set_fetched(fetched);
        for context in contexts {
            self.raw.on_entries_fetched(context);
        }
        self.raw.mut_store().set_fetched(Vec::new());
        Ok(())
    }

    /// Requests a read index. The answer carries `id`; the request may be dropped silently.
    pub(crate) fn request_read_index(&mut self, id: Vec<u8>) {
        self.raw.read_index(id);
    }

    /// Returns whether this node is the leader, is still a member, and is not handing over.
    pub(crate) fn may_propose(&self) -> bool {
        self.is_leader()
            && self.transferee().is_none()
            && self.members.by_raft_id(self.id()).is_some()
    }

    /// Returns how many batches the leader accepts now.
    pub(crate) fn batches_wanted(&self) -> u32 {
        // A batch's timestamp must not precede that of any earlier one, so the host must first
        // apply all entries of earlier terms.
        if self.store().term_of(self.applied) != Some(self.term()) {
            return 0;
        }
        self.proposals.capacity(self.config.batches_in_flight)
    }

    /// Queues a batch for the log. Requires [`may_propose`](Self::may_propose).
    pub(crate) fn propose(&mut self, batch: Body) -> Placed {
        assert!(self.may_propose(), "only an active leader proposes batches");
        self.proposals.push(core_entry_with(batch), self.last_index(), tag(self.term()))
    }

    /// Records that the batch at `index` has frames that `node` forwarded.
    pub(crate) fn set_forwarded(&mut self, index: Index, node: NodeId) {
        if let Some(member) = self.members.by_node(node) {
            self.commit_notices.set_awaited(&self.raw.raft, member.raft_id, index);
        }
    }

    /// Handles the timer of the commit notices. The end of the turn sends those that are due.
    pub(crate) const fn on_commit_timer(&mut self) {
        self.commit_notices.on_timer();
    }

    /// Appends the queued batches to the log, or drops them if this node no longer leads.
    pub(super) fn append_proposals(&mut self) {
        if self.proposals.is_queue_empty() {
            return;
        }
        let mut entries = self.proposals.take_queue();
        if !self.is_leader() {
            return;
        }
        for position in 0..self.members.list().len() {
            self.limit_inflight(self.members.list()[position].raft_id);
        }
        let appended = self.may_propose() && self.raw.raft.append_entry(&mut entries);
        assert!(appended, "the Raft core refused the leader's proposal");
        self.raw.raft.bcast_append();
    }

    /// Appends a membership change, if this node may propose and no other change is pending.
    /// Returns whether it did.
    pub(crate) fn propose_change(&mut self, change: Change) -> bool {
        self.append_proposals();
        if !self.may_propose() || self.change_is_pending() {
            return false;
        }
        let entry = ChangeEntry { previous: self.members.changed_at(), change };
        let entry = core_entry_with(Body::Members(entry.encode()));
        // A regular proposal would make `raft` decode the entry as protobuf.
        let appended = self.raw.raft.append_entry(&mut [entry]);
        assert!(appended, "the Raft core refused a membership entry");
        self.raw.raft.pending_conf_index = self.last_index();
        self.raw.raft.bcast_append();
        true
    }

    /// On a leader, proposes the next step of a running membership change if it is due. Returns
    /// whether it did.
    pub(crate) fn continue_member_change(&mut self) -> bool {
        if !self.may_propose() || self.change_is_pending() {
            return false;
        }
        let has_caught_up = |learner| {
            self.progress(learner).is_some_and(|progress| progress.has_caught_up(&self.raw.raft))
        };
        next_step(&self.members, has_caught_up).is_some_and(|change| self.propose_change(change))
    }

    /// Reacts to the delivered membership change at `index`. Returns the removed members that this
    /// node, as their leader, should notify.
    pub(crate) fn after_member_change(&mut self, index: Index) -> Vec<Removed> {
        self.commit_notices.forget_removed(&self.raw.raft);
        if self.members.was_removed(self.id()) {
            self.set_removed(index);
            if self.is_leader() {
                // The followers must learn that the removal is committed.
                self.raw.raft.bcast_append();
                self.step_down();
            }
        }
        if self.is_leader() { self.members.removed_at(index) } else { Vec::new() }
    }

    /// Records that this node was removed from the group. It starts no more elections on its own.
    pub(crate) const fn set_removed(&mut self, index: Index) {
        self.removed_at = Some(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RaftConfig;
    use crate::core::fixture::Cluster;

    #[test]
    fn appends_stay_within_the_configured_size() {
        let config = RaftConfig { append_bytes_max: 2500, ..RaftConfig::default() };
        let mut cluster = Cluster::elected_with(2, &config);
        let leader = cluster.core(1);
        for bytes in [4000, 1000, 1000, 1000] {
            leader.propose(Body::Frames(vec![0; bytes].into()));
        }
        leader.append_proposals();
        while leader.raw.raft.prs().get(2).unwrap().next_idx <= leader.last_index() {
            leader.raw.raft.send_append(2);
        }
        let entries: Vec<_> = leader.raw.raft.msgs.iter().map(|it| it.entries.len()).collect();
        assert_eq!(entries, [1, 2, 1]);
    }
}
