//! Inputs of the core: ticks, messages, durable writes, applied entries and admin requests.

use bytes::Bytes;
use quorate_driver_api::{Now, Output, Placed};
use quorate_storage::{Body, Entry, Index, Record, Seq};
use raft::SnapshotStatus;
use raft::eraftpb::{Message, MessageType, Snapshot};

use super::changes::conf_state;
use super::entries::{core_entry, tag};
use super::{
    APPEND_BYTES_MAX, APPENDS_IN_FLIGHT, BACKLOG_BYTES_MAX, CAUGHT_UP_BYTES, Core, CoreRole,
    InFlightFetch, ReplicationState, wire,
};
use crate::membership::{Change, ChangeEntry, Mark};

impl Core {
    /// Advances time by one tick.
    pub(crate) fn tick(&mut self, now: Now) {
        // Override the only random choice of `raft`, to keep runs deterministic.
        self.raw.raft.set_randomized_election_timeout(self.drawn);
        if self.leads() {
            if self.writes_stall(now) {
                // Commits now depend on the followers alone. A node with a working disk should
                // lead.
                let term = self.term();
                self.raw.raft.become_follower(term, 0);
                self.stepped_down_for_disk = true;
            } else {
                self.raw.tick();
            }
        } else if self.may_campaign() {
            self.raw.tick();
        } else {
            self.tick_silently();
        }
        self.observe_role();
    }

    /// Advances time by one tick without starting an election.
    ///
    /// The node still grants its vote after an election timeout without contact with a leader.
    pub(crate) fn tick_silently(&mut self) {
        self.raw.raft.election_elapsed += 1;
    }

    pub(super) fn writes_stall(&self, now: Now) -> bool {
        let oldest = self.persisting.iter().find(|ready| ready.must);
        oldest.is_some_and(|ready| now.saturating_sub(ready.since) > self.election_timeout)
    }

    /// Returns whether all writes that require a flush are durable.
    pub(super) fn is_durable(&self) -> bool {
        self.flush_seq <= self.durable && self.raw.raft.raft_log.unstable_entries().is_empty()
    }

    /// Returns whether this node may start an election.
    ///
    /// During a snapshot install, `raft` would scan below the snapshot for unapplied membership
    /// changes.
    pub(super) fn may_campaign(&self) -> bool {
        self.is_durable() && self.installing.is_none()
    }

    /// Starts an election. `depose` skips the pre-vote, in order to replace a live leader.
    pub(crate) fn campaign(&mut self, depose: bool) {
        let durable = self.raw.raft.raft_log.persisted == self.last();
        if self.leads() || !durable || self.installing.is_some() {
            return;
        }
        if depose && self.role() == CoreRole::Follower {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgTimeoutNow);
            (message.from, message.to, message.term) = (self.id(), self.id(), self.term());
            // `raft` ignores the message on a node that may not campaign.
            let _ = self.raw.step(message);
        } else {
            let _ = self.raw.campaign();
        }
        self.observe_role();
    }

    pub(crate) fn step_down(&mut self) {
        if self.leads() {
            let term = self.term();
            self.raw.raft.become_follower(term, 0);
            self.observe_role();
            // Let the other nodes time out first.
            self.drawn = 2 * self.timing.election - 1;
        }
    }

    /// Broadcasts the commit index and steps down, after this member was removed.
    pub(crate) fn leave(&mut self) {
        if self.leads() {
            self.raw.raft.bcast_append();
            self.step_down();
        }
    }

    pub(crate) fn transfer(&mut self, to: u64) {
        self.flush_proposals();
        self.raw.transfer_leader(to);
    }

    /// Handles a message from a known sender, decoded by [`wire`](self::wire).
    ///
    /// # Errors
    ///
    /// Fails if this node has lost entries that it acknowledged.
    pub(crate) fn receive(&mut self, mut message: Message) -> Result<(), String> {
        let m = &message;
        match m.get_msg_type() {
            MessageType::MsgAppend => {
                let backlog = self.store().bytes_after(self.applied);
                if backlog > BACKLOG_BYTES_MAX && !m.entries.is_empty() && m.term == self.term() {
                    return Ok(());
                }
            }
            MessageType::MsgAppendResponse => {
                let Some(progress) = self.raw.raft.prs().get(m.from) else { return Ok(()) };
                let matched = progress.matched;
                // A stale rejection would move the next index to or below the matched index
                // (tikv/raft-rs 557).
                let stale = m.reject && (m.index <= matched || m.reject_hint < matched);
                if stale || !m.reject && m.index > self.last() {
                    return Ok(());
                }
                self.limit_inflight(m.from);
            }
            MessageType::MsgHeartbeatResponse => self.limit_inflight(m.from),
            MessageType::MsgHeartbeat if m.term >= self.term() && m.commit > self.last() => {
                return Err(format!(
                    "this node acknowledged entries up to index {}, but its log ends at {}: \
                     acknowledged entries are lost. Remove this node and add it again with an \
                     empty directory",
                    m.commit,
                    self.last()
                ));
            }
            // With writes in flight, a transfer target would count itself too early.
            MessageType::MsgTimeoutNow if !self.may_campaign() => return Ok(()),
            // A former leader does not forward read requests.
            MessageType::MsgReadIndex if !self.leads() => return Ok(()),
            _ => {}
        }
        if message.get_msg_type() == MessageType::MsgReadIndex {
            self.make_name_unique(&mut message);
        }
        // The only possible error is a response from a node that is no longer a member.
        let _ = self.raw.step(message);
        self.observe_role();
        Ok(())
    }

    /// Makes the name of a follower's read request unique.
    ///
    /// A duplicate can arrive after the original was answered, while heartbeat responses for the
    /// original are still in flight. These would confirm the duplicate, and with it all earlier
    /// unconfirmed requests.
    fn make_name_unique(&mut self, request: &mut Message) {
        self.read_requests += 1;
        for named in request.mut_entries().iter_mut() {
            named.data = [&named.data[..], &self.read_requests.to_le_bytes()].concat().into();
        }
    }

    /// Offers a staged snapshot to the core, which accepts it if it is ahead of the log.
    pub(crate) fn receive_snapshot(
        &mut self,
        from: u64,
        head: wire::SnapshotHead,
        index: Index,
        mark_bytes: Bytes,
        mark: Mark,
    ) {
        let mut members = conf_state(&mark.members);
        let listed = mark.members.by_raft_id(self.id()).is_some();
        if !listed && mark.members.next_raft_id() <= self.id() {
            // The snapshot predates this member. A later log entry adds it.
            members.learners.push(self.id());
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (index, head.snapshot_term);
        metadata.set_conf_state(members);
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgSnapshot);
        (message.from, message.to, message.term) = (from, self.id(), head.term);
        message.set_snapshot(snapshot);
        let _ = self.raw.step(message);
        if self.raw.snap().is_some_and(|taken| taken.get_metadata().index == index) {
            self.staged = Some((index, mark_bytes, mark.members));
        }
        self.observe_role();
    }

    pub(crate) fn snapshot_sent(&mut self, to: u64, arrived: bool) {
        if !arrived {
            self.restoring.remove(&to);
        }
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raw.report_snapshot(to, status);
    }

    /// Records that all writes up to `seq` are durable.
    pub(crate) fn persisted(&mut self, seq: Seq) {
        self.durable = self.durable.max(seq);
        let mut number = None;
        while let Some(ready) = self.persisting.front()
            && ready.seq <= self.durable
        {
            number = Some(ready.number);
            self.persisting.pop_front();
        }
        if let Some(number) = number {
            self.raw.on_persist_ready(number);
        }
        if self.is_durable() {
            self.stepped_down_for_disk = false;
        }
        self.observe_role();
    }

    /// Records that all entries up to `index` are applied.
    pub(crate) fn applied(&mut self, index: Index) {
        if index <= self.applied || index > self.delivered {
            return;
        }
        self.applied = index;
        self.raw.advance_apply_to(index);
        if let Some((at, mark)) = self.installing.take_if(|(at, _)| *at <= index) {
            let members = conf_state(&mark.members);
            self.raw.mut_store().set_checkpoint(at, mark.term, members);
        }
        self.evict();
    }

    pub(super) fn evict(&mut self) {
        let settled = self.applied.min(self.raw.raft.raft_log.persisted);
        let bytes = self.cache_bytes;
        self.raw.mut_store().evict(bytes, settled);
    }

    /// Records a stored checkpoint, and trims the log below `trim_below`. A bounded part is
    /// retained for lagging followers.
    pub(crate) fn checkpointed(
        &mut self,
        index: Index,
        mark: &Mark,
        trim_below: Index,
        out: &mut Output,
    ) {
        let members = conf_state(&mark.members);
        if self.store().checkpoint().is_none_or(|known| known < index) {
            self.raw.mut_store().set_checkpoint(index, mark.term, members);
        }
        let alone = self.members.list().len() < 2;
        let mut below = trim_below.min(index + 1);
        if !alone {
            below = below.min(self.store().first_of_last(self.retention.idle));
        }
        self.trim(below, out);
    }

    /// Trims checkpointed entries, except those that follow a snapshot in transit.
    pub(crate) fn trim(&mut self, mut below: Index, out: &mut Output) {
        if let Some(wanted) = self.wanted_by_restoring() {
            below = below.min(wanted.max(self.store().first_of_last(self.retention.streaming)));
        }
        if below > self.log_first && below <= self.applied + 1 {
            self.log_first = below;
            self.raw.mut_store().trim(below - 1);
            out.write(false, Record::Trim { below });
        }
    }

    /// Stops retaining log for an unreachable member that received a snapshot. A transfer that is
    /// still running reports its own end.
    pub(crate) fn lost(&mut self, raft_id: u64) {
        let progress = self.progress(raft_id);
        if progress.is_none_or(|it| !matches!(it.state, ReplicationState::Snapshot(_))) {
            self.restoring.remove(&raft_id);
        }
    }

    /// Returns the first index needed by a member that is receiving or installing a snapshot.
    ///
    /// A member accepts only a bounded backlog during an install. Catching up beyond that bound
    /// therefore shows that the install has finished.
    fn wanted_by_restoring(&mut self) -> Option<Index> {
        let written = self.store().bytes_up_to(self.last());
        let mut restoring = std::mem::take(&mut self.restoring);
        restoring.retain(|raft_id, (_, before)| {
            let is_done = written > *before + BACKLOG_BYTES_MAX + CAUGHT_UP_BYTES;
            self.progress(*raft_id).is_some() && !(is_done && self.has_caught_up(*raft_id))
        });
        self.restoring = restoring;
        let wanted = self
            .restoring
            .iter()
            .filter_map(|(raft_id, (at, _))| Some(self.progress(*raft_id)?.matched.max(*at) + 1));
        wanted.min()
    }

    /// Handles the result of a fetch.
    ///
    /// # Errors
    ///
    /// Fails if the log returns entries that differ from those written.
    pub(crate) fn fetched(&mut self, ticket: u64, entries: Vec<Entry>) -> Result<(), String> {
        let Some(InFlightFetch { from, contexts }) = self.fetches.remove(&ticket) else {
            return Ok(());
        };
        let mut window = Vec::with_capacity(entries.len());
        for (entry, index) in entries.into_iter().zip(from..) {
            let Some(term) = self.store().term_of(index) else { break };
            if entry.index != index || entry.tag != tag(term) {
                return Err(format!(
                    "the log holds {:?} at index {}, but {:?} was written to index {index}: run \
                     `quorate verify`",
                    entry.tag,
                    entry.index,
                    tag(term)
                ));
            }
            window.push(core_entry(entry, term));
        }
        if window.is_empty() {
            // The entries were trimmed in the meantime, so the follower gets a snapshot.
            let gone = from.min(self.applied);
            if self.store().checkpoint().is_some_and(|checkpoint| checkpoint >= gone) {
                self.raw.mut_store().trim(gone);
            }
        }
        self.raw.mut_store().set_window(window);
        for context in contexts {
            self.raw.on_entries_fetched(context);
        }
        self.raw.mut_store().set_window(Vec::new());
        Ok(())
    }

    /// Returns whether this node is the leader, is still a member, and is not handing over.
    pub(crate) fn may_propose(&self) -> bool {
        self.leads() && self.transferee().is_none() && self.members.by_raft_id(self.id()).is_some()
    }

    /// Appends a batch to the log. Requires [`may_propose`](Self::may_propose).
    pub(crate) fn propose(&mut self, batch: Body) -> Placed {
        assert!(self.may_propose(), "only an active leader proposes batches");
        let index = self.last() + self.pending.len() as u64 + 1;
        let placed = Placed { index, tag: tag(self.term()) };
        let entry = wire::entry(batch);
        self.proposed.push_back((placed, entry.data.len()));
        self.proposed_bytes += entry.data.len();
        self.pending.push(entry);
        placed
    }

    /// Appends a membership change, if this node may propose and no other change is pending.
    pub(crate) fn propose_change(&mut self, change: Change) -> bool {
        self.flush_proposals();
        if !self.may_propose() || self.change_is_pending() {
            return false;
        }
        let change = ChangeEntry { after: self.members.changed_at(), change };
        let entry = wire::entry(Body::Members(change.encode()));
        let placed = self.raw.raft.append_entry(&mut [entry]);
        assert!(placed, "the Raft core refused a membership entry");
        self.raw.raft.pending_conf_index = self.last();
        self.raw.raft.bcast_append();
        true
    }

    /// Requests a read index. The answer carries `name`; the request may be dropped silently.
    pub(crate) fn read(&mut self, name: Vec<u8>) {
        self.raw.read_index(name);
    }

    pub(super) fn flush_proposals(&mut self) {
        if !self.leads() {
            self.pending.clear();
        }
        if self.pending.is_empty() {
            return;
        }
        for peer in self.members.list().iter().map(|member| member.raft_id).collect::<Vec<_>>() {
            self.limit_inflight(peer);
        }
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.id();
        message.set_entries(std::mem::take(&mut self.pending).into());
        let placed = self.raw.step(message);
        assert!(placed.is_ok(), "the Raft core refused the leader's proposal: {placed:?}");
    }

    /// Bounds the bytes in flight to a follower by adjusting its message limit.
    ///
    /// At the byte limit no further message is sent. For a lagging follower, the message limit
    /// assumes full appends.
    pub(super) fn limit_inflight(&mut self, peer: u64) {
        if !self.leads() || peer == self.id() {
            return;
        }
        let store = self.store();
        let Some(progress) = self.raw.raft.prs().get(peer) else { return };
        let sent = store.bytes_up_to(progress.next_idx.saturating_sub(1));
        let in_flight = sent - store.bytes_up_to(progress.matched).min(sent);
        let full = usize::try_from(APPEND_BYTES_MAX).expect("1 MiB fits in usize");
        let messages = if in_flight >= self.inflight_bytes as u64 {
            1
        } else if store.bytes_after(progress.matched) > APPEND_BYTES_MAX {
            (self.inflight_bytes / full).clamp(1, APPENDS_IN_FLIGHT)
        } else {
            APPENDS_IN_FLIGHT
        };
        self.raw.raft.adjust_max_inflight_msgs(peer, messages);
    }
}
