//! Outputs of the core: turns each `Ready` of `raft` into writes, messages and deliveries.
//!
//! The *core* wraps the `raft` crate's state machine (`raw`). A *delivery* passes a committed entry
//! on to be applied. `Turn` collects the messages and reads of one pass of the event loop.

use bytes::Bytes;
use quorate_driver_api::{Deliver, Delivery, Index, Now, Output, Seq};
use quorate_replicator::planted;
use raft::Ready;
use raft::eraftpb::{Entry as CoreEntry, Message, MessageType};

use super::conf::{conf_change, conf_state};
use super::entries::{is_change, public_entry, tag};
use super::{Core, Turn};
use crate::head::SnapshotHeader;
use crate::membership::{ChangeEntry, MarkCache};
use crate::snapshots::{SentSnapshot, StagedSnapshot};

impl Core {
    /// Adds the output for all inputs so far to `turn` and `out`.
    pub(crate) fn settle(&mut self, now: Now, turn: &mut Turn, out: &mut Output) {
        self.append_proposals();
        planted!(OldTermCounted, self.commit_by_counting_replicas());
        self.commit_notices.send_due(&mut self.raw.raft, now, out);
        loop {
            self.update_election_timer();
            if !self.raw.has_ready() {
                break;
            }
            let ready = self.raw.ready();
            self.handle_ready(ready, turn, out);
        }
        self.proposals.release(self.is_leader().then(|| tag(self.term())), out);
        for request in self.raw.mut_store().take_fetch_requests() {
            self.fetches.start(request, self.config.append_bytes_max, out);
        }
    }

    /// Emits the writes, messages, read indexes and committed entries of one `Ready`.
    ///
    /// Writes are numbered, and complete later. Each message is queued with the number of the write
    /// that must be durable before it is sent; 0 means that it waits for none.
    fn handle_ready(&mut self, mut ready: Ready, turn: &mut Turn, out: &mut Output) {
        let has_writes = self.write(&mut ready, out);
        // Only a leader has messages that may overtake its log writes. They wait only for the write
        // of its term and vote.
        for mut message in ready.take_messages() {
            self.shorten_probe(&mut message);
            self.queue_message(message, self.writes.state_seq(), turn);
        }
        for message in ready.take_persisted_messages() {
            // `request_snapshot` is 0 in an ordinary message. A snapshot request acknowledges
            // nothing, so it need not wait for earlier writes. It must not wait either: on a full
            // disk, those writes do not complete.
            let after = match message.request_snapshot {
                0 => self.writes.required_for(message.get_msg_type()),
                _ => 0,
            };
            self.queue_message(message, after, turn);
        }
        let reads = ready.take_read_states().into_iter();
        turn.reads.extend(reads.map(|state| (state.request_ctx, state.index)));
        let (committed, number) = (ready.take_committed_entries(), ready.number());
        self.raw.advance_append_async(ready);
        // If this `Ready` has no flush to wait for, report it as persisted at once.
        if self.writes.track_ready(number, has_writes) {
            self.raw.on_persist_ready(number);
        }
        for entry in committed {
            self.deliver(&entry, turn, out);
        }
    }

    /// Writes the snapshot, entries and hard state of a `Ready`. Returns whether it wrote anything.
    fn write(&mut self, ready: &mut Ready, out: &mut Output) -> bool {
        let before = out.last_seq();
        let snapshot = Some(ready.snapshot()).filter(|snapshot| !snapshot.is_empty());
        let install = snapshot.map(|snapshot| self.reset_log(snapshot.get_metadata().index, out));
        if !ready.entries().is_empty() {
            self.writes.write_entries(ready.entries(), self.store().last(), out);
            self.raw.mut_store().append(ready.take_entries());
        }
        if let Some(hard) = ready.hs() {
            self.writes.write_hard_state(hard, install.is_some(), out);
        }
        // The install waits for all writes of this `Ready`, not only for the reset: `raft` panics
        // if a snapshot is applied before `on_persist_ready`.
        out.deliveries
            .extend(install.map(|what| Delivery { after: self.writes.flush_seq(), what }));
        out.last_seq() > before
    }

    /// Resets the log to the accepted snapshot, and returns the delivery that installs it.
    fn reset_log(&mut self, index: Index, out: &mut Output) -> Deliver {
        let StagedSnapshot { mark, encoded_mark, .. } = self.incoming.begin_install(index);
        self.writes.write_reset(index, out);
        self.raw.mut_store().reset(index, mark.term);
        self.fetches.cancel_all();
        (self.delivered, self.log_first) = (index, index + 1);
        self.mark = MarkCache::new(&mark, encoded_mark.clone());
        self.members = mark.members;
        out.members.push((index, self.members.to_public()));
        Deliver::Install { index, mark: encoded_mark }
    }

    fn queue_message(&mut self, mut message: Message, after: Seq, turn: &mut Turn) {
        if message.get_msg_type() != MessageType::MsgSnapshot {
            let after = self.writes.expedite(&mut message, after);
            return turn.messages.push((message, after));
        }
        let metadata = message.get_snapshot().get_metadata();
        let (index, log_bytes) = (metadata.index, self.store().bytes_up_to(self.last_index()));
        self.outgoing.insert(message.to, SentSnapshot { index, log_bytes });
        let header = SnapshotHeader { leader_term: message.term, snapshot_term: metadata.term };
        turn.snapshots.push((message.to, index, header));
    }

    /// Passes a committed entry to the host.
    fn deliver(&mut self, entry: &CoreEntry, turn: &mut Turn, out: &mut Output) {
        self.delivered = entry.index;
        if is_change(entry) && self.apply_change(entry) {
            out.members.push((entry.index, self.members.to_public()));
            turn.changes.push(entry.index);
        }
        self.proposals.on_committed(entry.index);
        let mark = self.mark.encoded(entry.term, &self.members);
        let what = Deliver::Batch { entry: public_entry(entry), mark, proof: Bytes::new() };
        out.deliveries.push(Delivery { after: 0, what });
    }

    /// Applies a committed membership change. Returns `false` if it is invalid, in which case every
    /// node ignores it.
    fn apply_change(&mut self, entry: &CoreEntry) -> bool {
        let Ok(ChangeEntry { change, .. }) = ChangeEntry::decode(&entry.data) else { return false };
        if !self.members.apply(entry.index, &change) {
            return false;
        }
        if let Some(change) = conf_change(&change) {
            let mut actual = self.raw.apply_conf_change(&change).expect("the change was validated");
            actual.voters.sort_unstable();
            actual.voters_outgoing.sort_unstable();
            let expected = conf_state(&self.members);
            assert_eq!(
                (actual.voters, actual.voters_outgoing),
                (expected.voters, expected.voters_outgoing),
                "`raft` and the member list agree on the voters"
            );
        }
        true
    }

    /// A planted bug: commits what a majority has stored, whatever its term.
    #[cfg(quorate_planted)]
    fn commit_by_counting_replicas(&mut self) {
        if self.is_leader() {
            let (index, _) = self.raw.raft.mut_prs().maximal_committed_index();
            self.raw.raft.raft_log.commit_to(index);
        }
    }
}
