//! Log writes: emits them, and tracks which of them are durable.
//!
//! The host numbers all writes, and reports the number (`Seq`) up to which they are durable.

use std::collections::VecDeque;

use quorate_driver_api::{Index, Output, Record, Seq};
use quorate_replicator::planted;
use raft::eraftpb::{Entry as CoreEntry, HardState, Message, MessageType};

use super::entries::{is_change, public_entry};
use crate::state_record::{Identity, StateRecord};

#[derive(Debug)]
pub(super) struct Writes {
    /// The content of the latest state record.
    record: StateRecord,
    durable: Seq,
    /// The last write of an identity, a term, a vote or a snapshot.
    vote_seq: Seq,
    /// That write, or a later one with the commit of a membership change.
    state_seq: Seq,
    /// The last write that requested a flush.
    flush_seq: Seq,
    /// How many ticks the running flush has taken so far, and how many the last one took.
    waited_ticks: usize,
    flush_ticks: usize,
    /// The `Ready`s of `raft` that wait for a write, oldest first.
    pending: VecDeque<PendingReady>,
    /// Indexes of the membership changes that no state record marks as committed yet.
    uncommitted_changes: VecDeque<Index>,
    /// The entries of the `Ready` that is being written.
    burst: Option<Burst>,
}

/// Entries with consecutive writes. They may exceed the capacity of the log, so those that are
/// durable must be applied, and trimmed, before the others can follow.
#[derive(Clone, Copy, Debug)]
struct Burst {
    /// The write of the first entry.
    seq: Seq,
    first: Index,
    last: Index,
}

#[derive(Debug)]
struct PendingReady {
    number: u64,
    /// The write that it waits for.
    seq: Seq,
    burst: Option<Burst>,
}

impl Writes {
    /// Starts from the state record and the entries on disk.
    pub(super) fn new(record: StateRecord, entries: &[CoreEntry]) -> Self {
        let changes =
            entries.iter().filter(|entry| entry.index > record.commit && is_change(entry));
        Self {
            uncommitted_changes: changes.map(|entry| entry.index).collect(),
            record,
            durable: 0,
            vote_seq: 0,
            state_seq: 0,
            flush_seq: 0,
            waited_ticks: 0,
            flush_ticks: 0,
            pending: VecDeque::new(),
            burst: None,
        }
    }

    pub(super) fn identity(&self) -> Option<&Identity> {
        self.record.identity.as_ref()
    }

    pub(super) const fn state_seq(&self) -> Seq {
        self.state_seq
    }

    pub(super) const fn flush_seq(&self) -> Seq {
        self.flush_seq
    }

    pub(super) const fn is_state_durable(&self) -> bool {
        self.state_seq <= self.durable
    }

    /// Returns whether all writes that requested a flush are durable.
    pub(super) const fn is_flushed(&self) -> bool {
        self.flush_seq <= self.durable
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn tick(&mut self) {
        self.waited_ticks += usize::from(!self.is_flushed());
    }

    /// Returns how many ticks a flush takes on this node.
    pub(super) fn flush_ticks(&self) -> usize {
        self.flush_ticks.max(self.waited_ticks)
    }

    pub(super) const fn is_vote_durable(&self) -> bool {
        self.vote_seq <= self.durable
    }

    /// Lets a heartbeat, or the response to one, overtake the commit of a membership change. It
    /// then reports no commit index. Returns the write that the message still waits for.
    pub(super) fn expedite(&self, message: &mut Message, after: Seq) -> Seq {
        use MessageType::{MsgHeartbeat, MsgHeartbeatResponse};
        if after <= self.durable.max(self.vote_seq)
            || !matches!(message.get_msg_type(), MsgHeartbeat | MsgHeartbeatResponse)
        {
            return after;
        }
        message.commit = 0;
        self.vote_seq
    }

    /// Returns the write that must be durable before a follower or candidate sends this message.
    pub(super) fn required_for(&self, kind: MessageType) -> Seq {
        match kind {
            // These promise nothing about the log.
            MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex => return self.state_seq,
            MessageType::MsgRequestVoteResponse => {
                planted!(VoteNotSynced, return 0);
            }
            MessageType::MsgAppendResponse => {
                planted!(AckNotSynced, return self.state_seq);
            }
            _ => {}
        }
        self.flush_seq
    }

    /// Writes the state record with the identity of a new member.
    pub(super) fn write_identity(&mut self, out: &mut Output) {
        self.state_seq = self.flush(Record::State(self.record.encode()), out);
        self.vote_seq = self.state_seq;
    }

    /// Empties the log, which continues after the snapshot at `index`.
    pub(super) fn write_reset(&mut self, index: Index, out: &mut Output) {
        let reset = Record::Reset { index };
        planted!(SnapshotWithoutReset, reset = Record::Trim { below: 1 });
        self.state_seq = self.flush(reset, out);
        self.vote_seq = self.state_seq;
        self.uncommitted_changes.clear();
        self.forget_bursts();
    }

    /// Writes entries to a log that ends at `last`, replacing any at or after their first index.
    pub(super) fn write_entries(&mut self, entries: &[CoreEntry], last: Index, out: &mut Output) {
        let Some(from) = entries.first().map(|entry| entry.index) else { return };
        let overwrites = from <= last;
        planted!(NeverCut, overwrites = false);
        if overwrites {
            self.flush(Record::Cut { from }, out);
            self.forget_bursts();
        }
        self.uncommitted_changes.retain(|index| *index < from);
        for entry in entries {
            if is_change(entry) {
                self.uncommitted_changes.push_back(entry.index);
            }
            self.flush(Record::Put(public_entry(entry)), out);
        }
        let later = entries.len() as u64 - 1;
        self.burst = Some(Burst { seq: self.flush_seq - later, first: from, last: from + later });
    }

    /// The log no longer has the entries that these writes store.
    fn forget_bursts(&mut self) {
        self.pending.iter_mut().for_each(|ready| ready.burst = None);
    }

    /// Writes the state record if safety requires it. A new commit index alone waits for the next
    /// tick, unless it comes `with_snapshot`.
    pub(super) fn write_hard_state(
        &mut self,
        hard: &HardState,
        with_snapshot: bool,
        out: &mut Output,
    ) {
        let new_term_or_vote = (hard.term, hard.vote) != (self.record.term, self.record.vote);
        planted!(TermNotStored, new_term_or_vote = false);
        let commits_change =
            self.uncommitted_changes.front().is_some_and(|index| *index <= hard.commit);
        self.uncommitted_changes.retain(|index| *index > hard.commit);
        (self.record.term, self.record.vote) = (hard.term, hard.vote);
        let is_required = new_term_or_vote || commits_change;
        // No entry may be applied before its term, or the snapshot in front of it, is durable.
        self.burst.take_if(|_| new_term_or_vote || with_snapshot);
        if is_required || with_snapshot {
            self.record.commit = hard.commit;
            let seq = self.flush(Record::State(self.record.encode()), out);
            if is_required {
                self.state_seq = seq;
            }
            if new_term_or_vote {
                self.vote_seq = seq;
            }
        }
    }

    /// Writes a new commit index without requesting a flush.
    pub(super) fn write_commit_lazily(&mut self, commit: Index, out: &mut Output) {
        if commit > self.record.commit {
            self.record.commit = commit;
            out.write(false, Record::State(self.record.encode()));
        }
    }

    /// Makes the `Ready` with this number wait for all flushes requested so far. Returns whether it
    /// has nothing to wait for.
    pub(super) fn track_ready(&mut self, number: u64, has_writes: bool) -> bool {
        let (seq, is_flushed, burst) = (self.flush_seq, self.is_flushed(), self.burst.take());
        planted!(LeaderNotSynced, is_flushed = true);
        match self.pending.back_mut() {
            None if is_flushed => return true,
            // Heartbeats continue while a disk is stalled or full. Merging keeps the queue bounded.
            Some(last) if !has_writes && last.seq == seq => last.number = number,
            _ => self.pending.push_back(PendingReady { number, seq, burst }),
        }
        false
    }

    /// Records that all writes up to `seq` are durable. Returns the number of the last `Ready` that
    /// this completes.
    pub(super) fn on_durable(&mut self, seq: Seq) -> Option<u64> {
        if !self.is_flushed() {
            self.flush_ticks = std::mem::take(&mut self.waited_ticks);
        }
        self.durable = self.durable.max(seq);
        let mut number = None;
        while let Some(ready) = self.pending.pop_front_if(|ready| ready.seq <= self.durable) {
            number = Some(ready.number);
        }
        number
    }

    /// Returns the last durable entry of the oldest `Ready` that still waits.
    pub(super) fn last_durable_in_burst(&self) -> Option<Index> {
        let Burst { seq, first, last } = self.pending.front()?.burst?;
        Some(last.min(first + self.durable.checked_sub(seq)?))
    }

    /// Writes a record and requests a flush.
    fn flush(&mut self, record: Record, out: &mut Output) -> Seq {
        self.flush_seq = out.write(true, record);
        self.flush_seq
    }
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::Body;

    use super::*;
    use crate::core::entries::core_entry_with;

    fn entry(index: Index, body: Body) -> CoreEntry {
        CoreEntry { index, term: 1, ..core_entry_with(body) }
    }

    fn commit(commit: Index) -> HardState {
        HardState { commit, ..HardState::default() }
    }

    #[test]
    fn commit_index_is_flushed_only_for_a_membership_change() {
        let entries = [entry(1, Body::Empty), entry(2, Body::Members("change".into()))];
        let (mut writes, mut out) =
            (Writes::new(StateRecord::default(), &entries), Output::default());
        writes.write_hard_state(&commit(1), false, &mut out);
        assert!(out.writes.is_empty());
        writes.write_hard_state(&commit(2), false, &mut out);
        assert!(out.writes[0].flush && !writes.is_state_durable());
    }

    #[test]
    fn heartbeat_overtakes_the_commit_of_a_change_without_reporting_it() {
        let entries = [entry(1, Body::Members("change".into()))];
        let (mut writes, mut out) =
            (Writes::new(StateRecord::default(), &entries), Output::default());
        writes.write_identity(&mut out);
        writes.write_hard_state(&commit(1), false, &mut out);
        let sent = |kind| {
            let mut message = Message { commit: 1, ..Message::default() };
            message.set_msg_type(kind);
            (writes.expedite(&mut message, writes.state_seq()), message.commit)
        };
        assert_eq!([MessageType::MsgHeartbeat, MessageType::MsgAppend].map(sent), [(1, 0), (2, 1)]);
    }

    #[test]
    fn acknowledgements_wait_for_entries_but_heartbeat_responses_do_not() {
        let (mut writes, mut out) = (Writes::new(StateRecord::default(), &[]), Output::default());
        writes.write_identity(&mut out);
        writes.write_entries(&[entry(1, Body::Empty)], 0, &mut out);
        assert_eq!(writes.required_for(MessageType::MsgHeartbeatResponse), 1);
        assert_eq!(writes.required_for(MessageType::MsgAppendResponse), 2);
    }

    #[test]
    fn burst_counts_in_part_unless_it_is_replaced_or_its_term_is_new() {
        let entries = [4, 5, 6].map(|index| entry(index, Body::Empty));
        let durable = |then: &dyn Fn(&mut Writes, &mut Output), is_same_ready: bool| {
            let (mut writes, mut out) =
                (Writes::new(StateRecord::default(), &[]), Output::default());
            writes.write_identity(&mut out);
            writes.write_entries(&entries, 3, &mut out);
            if is_same_ready {
                then(&mut writes, &mut out);
            }
            writes.track_ready(1, true);
            if !is_same_ready {
                then(&mut writes, &mut out);
            }
            [1, 2, 3].map(|seq| {
                assert_eq!(writes.on_durable(seq), None);
                writes.last_durable_in_burst()
            })
        };
        assert_eq!(durable(&|_, _| {}, true), [None, Some(4), Some(5)]);
        let new_term = HardState { term: 1, ..commit(5) };
        assert_eq!(durable(&|it, out| it.write_hard_state(&new_term, false, out), true), [None; 3]);
        assert_eq!(durable(&|it, out| it.write_hard_state(&commit(5), true, out), true), [None; 3]);
        assert_eq!(durable(&|it, out| it.write_entries(&entries[1..], 6, out), false), [None; 3]);
        assert_eq!(durable(&|it, out| it.write_reset(9, out), false), [None; 3]);
    }

    #[test]
    fn ready_without_writes_waits_for_earlier_ones() {
        let (mut writes, mut out) = (Writes::new(StateRecord::default(), &[]), Output::default());
        assert!(writes.track_ready(1, false));
        writes.write_entries(&[entry(1, Body::Empty)], 0, &mut out);
        assert!(!writes.track_ready(2, true));
        assert!(!writes.track_ready(3, false));
        assert_eq!(writes.on_durable(1), Some(3));
        assert!(writes.is_idle());
    }
}
