//! A log with only the guaranteed behaviour: a crash keeps the durable writes, and an arbitrary
//! prefix of the others.

use std::collections::VecDeque;

use quorate_driver_api::LogWrite;
use quorate_storage::{Entry, Index, Record, Recovered, Seq, Tag};

/// The log of one node, across restarts.
#[derive(Debug)]
pub struct LogModel {
    /// The durable records, applied as the real log applies them.
    pub durable: Recovered,
    /// The writes that are not durable yet, in order.
    pending: VecDeque<LogWrite>,
}

impl LogModel {
    pub(super) fn new() -> Self {
        Self { durable: Recovered { first: 1, ..Recovered::default() }, pending: VecDeque::new() }
    }

    pub(super) fn write(&mut self, write: LogWrite) {
        self.pending.push_back(write);
    }

    /// Returns the last write that a sync started now would cover, or `None` if no flush is needed.
    pub(crate) fn wants_sync(&self) -> Option<Seq> {
        let flush = self.pending.iter().any(|write| write.flush);
        self.pending.back().filter(|_| flush).map(|write| write.seq)
    }

    /// Makes all writes up to `seq` durable.
    pub(super) fn sync(&mut self, seq: Seq) {
        while self.pending.front().is_some_and(|write| write.seq <= seq) {
            self.keep_one();
        }
    }

    /// Simulates a power loss in which the first `kept` pending writes survive.
    pub(super) fn crash(&mut self, kept: usize) {
        (0..kept.min(self.pending.len())).for_each(|_| self.keep_one());
        self.pending.clear();
    }

    /// Returns the number of writes that are not durable.
    pub(crate) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Returns whether this entry is on stable storage, or its index has been trimmed.
    pub(crate) fn holds(&self, index: Index, tag: Tag) -> bool {
        index < self.durable.first || self.position(index, tag).is_some()
    }

    /// Returns consecutive durable entries with their proofs, from the start of `range`. Picks the
    /// decided entry at each index, or else the newest.
    pub fn fetch(&self, range: std::ops::Range<Index>) -> Vec<(Entry, bytes::Bytes)> {
        let mut found = Vec::new();
        for index in range {
            let decided = self.durable.decided.iter().find(|(at, ..)| *at == index);
            let candidates = self.durable.entries.iter().filter(|entry| entry.index == index);
            let tagged = |entry: &&Entry| decided.is_none_or(|(_, tag, _)| *tag == entry.tag);
            let Some(entry) = candidates.filter(tagged).last() else { break };
            let proof = decided.map(|(.., proof)| proof.clone()).unwrap_or_default();
            found.push((entry.clone(), proof));
        }
        found
    }

    fn position(&self, index: Index, tag: Tag) -> Option<usize> {
        // Sorted by index: candidates of one index are neighbours.
        let first = self.durable.entries.partition_point(|entry| entry.index < index);
        let candidates =
            self.durable.entries[first..].iter().take_while(|entry| entry.index == index);
        candidates.zip(first..).find(|(entry, _)| entry.tag == tag).map(|(_, position)| position)
    }

    fn decided(&self, index: Index) -> Option<Tag> {
        self.durable.decided.iter().find(|(at, ..)| *at == index).map(|(_, tag, _)| *tag)
    }

    fn keep_one(&mut self) {
        let Some(LogWrite { record, .. }) = self.pending.pop_front() else { return };
        match record {
            Record::Put(entry) => self.put(entry),
            Record::Cut { from } => {
                let decided: Vec<_> = self.durable.decided.iter().map(|(at, ..)| *at).collect();
                let kept = |entry: &Entry| entry.index < from || decided.contains(&entry.index);
                self.durable.entries.retain(kept);
            }
            Record::Decide { index, tag, proof } => {
                if index >= self.durable.first && self.decided(index).is_none_or(|old| old == tag) {
                    self.durable.entries.retain(|entry| entry.index != index || entry.tag == tag);
                    self.durable.decided.retain(|(at, ..)| *at != index);
                    let position = self.durable.decided.partition_point(|(at, ..)| *at < index);
                    self.durable.decided.insert(position, (index, tag, proof));
                }
            }
            Record::State(state) => self.durable.state = Some(state),
            Record::Note { index, note } => {
                if index >= self.durable.first {
                    let position = self.durable.notes.partition_point(|(at, _)| *at <= index);
                    self.durable.notes.insert(position, (index, note));
                }
            }
            Record::Reset { index } => {
                let state = self.durable.state.take();
                let (first, reset) = (index + 1, Some(index));
                self.durable = Recovered { first, reset, state, ..Recovered::default() };
            }
            Record::Trim { below } => {
                let first = self.durable.first.max(below);
                self.durable.first = first;
                self.durable.entries.retain(|entry| entry.index >= first);
                self.durable.decided.retain(|(at, ..)| *at >= first);
                self.durable.notes.retain(|(at, _)| *at >= first);
            }
        }
    }

    fn put(&mut self, entry: Entry) {
        let void = self.decided(entry.index).is_some_and(|tag| tag != entry.tag);
        if entry.index < self.durable.first || void {
            return;
        }
        match self.position(entry.index, entry.tag) {
            Some(position) => self.durable.entries[position] = entry,
            None => {
                let at = |other: &Entry| other.index <= entry.index;
                let position = self.durable.entries.partition_point(at);
                self.durable.entries.insert(position, entry);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_storage::Body;

    use super::*;

    fn put(index: Index, tag: u8) -> Record {
        let tag = Tag([tag; 32]);
        Record::Put(Entry { index, tag, head: Bytes::new(), body: Body::Empty })
    }

    fn log(records: Vec<Record>) -> LogModel {
        let mut log = LogModel::new();
        for (seq, record) in (1..).zip(records) {
            log.write(LogWrite { seq, flush: true, record });
        }
        log
    }

    #[test]
    fn crash_keeps_durable_writes_and_a_prefix_of_pending_ones() {
        let mut log = log(vec![put(1, 0), put(2, 0), put(3, 0)]);
        log.sync(1);
        log.crash(1);
        assert!(log.holds(1, Tag::ZERO) && log.holds(2, Tag::ZERO) && !log.holds(3, Tag::ZERO));
        assert_eq!(log.pending(), 0);
    }

    #[test]
    fn decide_cut_trim_and_reset_discard_the_right_entries() {
        let decide = Record::Decide { index: 2, tag: Tag([1; 32]), proof: Bytes::new() };
        let records = vec![put(1, 0), put(2, 0), put(2, 1), decide, put(3, 0), put(4, 0)];
        let mut log = log(records);
        log.write(LogWrite { seq: 7, flush: true, record: Record::Cut { from: 2 } });
        log.sync(7);
        // The decided candidate remains. Its rival and the later undecided entries are discarded.
        let left: Vec<_> = log.durable.entries.iter().map(|e| (e.index, e.tag.0[0])).collect();
        assert_eq!(left, [(1, 0), (2, 1)]);
        assert_eq!(log.fetch(1..9).len(), 2);
        log.write(LogWrite { seq: 8, flush: true, record: Record::Trim { below: 2 } });
        log.sync(8);
        assert_eq!((log.durable.first, log.durable.entries.len()), (2, 1));
        log.write(LogWrite { seq: 9, flush: true, record: Record::Reset { index: 9 } });
        log.sync(9);
        assert_eq!((log.durable.first, log.durable.entries.len()), (10, 0));
    }
}
