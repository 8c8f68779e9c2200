//! Tracks the group's log: what is durable, where it begins, and the snapshot that replaces it.
//!
//! ```text
//!   snapshot:  staged --the engine accepts it--> installing --restored--> installed
//!                '--not in the same turn--> discarded
//! ```

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_driver_api::LogWrite;
use quorate_storage::{Entry, Index, Record, Seq};

use crate::log::proved::{ProofCache, ProvedBatch};

#[derive(Debug, Default)]
pub(crate) struct LogProgress {
    /// Whether writes count as durable as soon as the engine issues them.
    is_volatile: bool,
    /// Every write up to here is on stable storage.
    durable: Seq,
    /// The last flushed write that the engine issued when it opened. Until that write is durable,
    /// the log may lack a decided entry or hold a losing candidate in its place.
    restored: Seq,
    /// The first index of the log.
    first: Index,
    /// Trim writes that are not yet durable, each with its index. A restart may still find the
    /// trimmed entries.
    trims: VecDeque<(Seq, Index)>,
    /// The snapshot that is being installed. Deliveries pause meanwhile.
    installing: Option<(Index, Bytes)>,
    /// The index of a snapshot that was reported to the engine as staged since the last turn.
    staged: Option<Index>,
    /// The index of a snapshot that the log was reset to, but that is not installed yet. The group
    /// cannot be reopened without this snapshot.
    reset_to: Option<Index>,
    proved: ProofCache,
}

impl LogProgress {
    /// Starts with a log that begins at `first`. `opening` holds the writes that the engine issued
    /// when it opened.
    pub(crate) fn new(first: Index, opening: &[LogWrite], is_volatile: bool) -> Self {
        let restored = opening.iter().rfind(|write| write.flush).map_or(0, |write| write.seq);
        Self { is_volatile, restored, first, ..Self::default() }
    }

    pub(crate) const fn is_volatile(&self) -> bool {
        self.is_volatile
    }

    pub(crate) const fn durable(&self) -> Seq {
        self.durable
    }

    pub(crate) const fn first(&self) -> Index {
        self.first
    }

    /// Returns whether the log holds the decided entries, so that subscribers may read it.
    pub(crate) const fn is_readable(&self) -> bool {
        self.durable >= self.restored
    }

    /// Records a write that the engine has issued.
    pub(crate) fn issued(&mut self, write: &LogWrite) {
        match write.record {
            Record::Trim { below } => {
                self.first = self.first.max(below);
                self.trims.push_back((write.seq, below));
            }
            Record::Reset { index } => self.reset_to = Some(index),
            _ => {}
        }
    }

    /// Records that every write up to `seq` is on stable storage. If that includes a trim, returns
    /// the index below which the entries are gone for good.
    pub(crate) fn made_durable(&mut self, seq: Seq) -> Option<Index> {
        self.durable = seq;
        let trims = std::iter::from_fn(|| self.trims.pop_front_if(|(trim, _)| *trim <= seq));
        trims.map(|(_, below)| below).max()
    }

    /// Records that the engine is notified of a staged snapshot.
    pub(crate) const fn staged(&mut self, index: Index) {
        self.staged = Some(index);
    }

    /// Returns the snapshot staged in this turn, unless the log was reset to it, or it is being
    /// installed (R5).
    pub(crate) fn take_discarded(&mut self) -> Option<Index> {
        let index = self.staged.take()?;
        let is_installing = self.installing.as_ref().is_some_and(|(at, _)| *at == index);
        (self.reset_to != Some(index) && !is_installing).then_some(index)
    }

    pub(crate) fn begin_install(&mut self, index: Index, mark: Bytes) {
        self.installing = Some((index, mark));
    }

    pub(crate) const fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Ends the wait for the snapshot at `index`, and returns its mark.
    pub(crate) fn take_install(&mut self, index: Index) -> Bytes {
        let (requested, mark) = self.installing.take().expect("an install was requested");
        assert_eq!(requested, index, "the installed snapshot is the requested one");
        mark
    }

    /// Records that the state is restored from the snapshot at `index`.
    pub(crate) fn installed(&mut self, index: Index) {
        self.reset_to = None;
        // The log was reset or trimmed to start after the snapshot.
        self.first = self.first.max(index + 1);
        self.proved.gap();
    }

    /// Records an applied entry with its proof.
    pub(crate) fn applied(&mut self, entry: Entry, proof: Bytes) {
        self.proved.delivered(entry, proof);
    }

    /// Returns the decided entry at the index of `read`, which came from the log. At a recent
    /// index, the log may still hold an entry that was only proposed.
    pub(crate) fn decided_entry(&self, read: Entry) -> Entry {
        self.proved.entry(read.index).unwrap_or(read)
    }

    /// Returns the entries that [`decided_entry`](Self::decided_entry) prefers to the log.
    pub(crate) fn recent_entries(&self) -> Vec<Entry> {
        self.proved.entries()
    }

    /// Looks up the batch decided at `index`, with its proof.
    pub(crate) fn decided(&self, index: Index, applied: Index) -> ProvedBatch {
        if index == 0 || index > applied {
            return ProvedBatch::Nothing(format!(
                "index {index} is not decided, as far as this node knows; it has applied {applied}"
            ));
        }
        if let Some(batch) = self.proved.get(index) {
            return ProvedBatch::Here(batch);
        }
        if index < self.first {
            return ProvedBatch::Nothing(format!(
                "index {index} is no longer in the log of this node, which begins at {}",
                self.first
            ));
        }
        ProvedBatch::InLog
    }

    pub(crate) fn shrink(&mut self) {
        self.proved.shrink();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(seq: Seq, record: Record) -> LogWrite {
        LogWrite { seq, flush: true, record }
    }

    #[test]
    fn trim_hides_entries_at_once_but_is_final_only_when_durable() {
        let mut log = LogProgress::new(1, &[], false);
        for (seq, below) in [(2, 5), (3, 7), (4, 9)] {
            log.issued(&write(seq, Record::Trim { below }));
        }
        assert!(matches!(log.decided(8, 10), ProvedBatch::Nothing(_)));
        assert_eq!(log.decided(9, 10), ProvedBatch::InLog);
        assert_eq!([1, 3, 4].map(|seq| log.made_durable(seq)), [None, Some(7), Some(9)]);
    }

    #[test]
    fn staged_snapshot_is_discarded_unless_the_log_is_reset_to_it() {
        let mut log = LogProgress::new(1, &[], false);
        log.staged(5);
        log.issued(&write(1, Record::Reset { index: 5 }));
        assert_eq!(log.take_discarded(), None);
        log.staged(6);
        assert_eq!([log.take_discarded(), log.take_discarded()], [Some(6), None]);
    }

    #[test]
    fn log_is_readable_once_the_opening_writes_are_durable() {
        let mut log = LogProgress::new(1, &[write(1, Record::State(Bytes::new()))], false);
        assert!(!log.is_readable());
        log.made_durable(1);
        assert!(log.is_readable());
    }
}
