//! The decided part of the log: its bounds, its checkpoint, and its delivery to the host.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_driver_api::{Deliver, Delivery, Entry, Index, Output, Record, Seq};

use super::decision::Decision;
use super::gate::Gate;
use super::view::View;
use crate::mark::Mark;

/// The decided heights that this node can deliver and serve.
#[derive(Debug)]
pub(crate) struct Log {
    first: Index,
    checkpoint: Option<Mark>,
    last: Option<(Entry, Bytes)>,
    /// Deliveries that were produced while opening and that wait for writes.
    held: VecDeque<Delivery>,
}

impl Log {
    pub(super) const fn new(first: Index, checkpoint: Option<Mark>) -> Self {
        Self { first, checkpoint, last: None, held: VecDeque::new() }
    }

    /// Returns the first index of the log.
    pub(super) const fn first(&self) -> Index {
        self.first
    }

    /// Returns the mark of the latest stored checkpoint.
    pub(super) const fn checkpoint(&self) -> Option<&Mark> {
        self.checkpoint.as_ref()
    }

    /// Returns the entry and certificate of the last decided height, which may not be durable yet.
    pub(super) const fn last(&self) -> Option<&(Entry, Bytes)> {
        self.last.as_ref()
    }

    /// Keeps the last decided height in memory, so that it can be served without a log read.
    pub(super) fn set_last(&mut self, entry: Entry, proof: Bytes) {
        self.last = Some((entry, proof));
    }

    /// Delivers a decided height once write `after` is durable. `mark` is the state after it.
    pub(super) fn deliver(
        &mut self,
        decision: Decision,
        mark: &Mark,
        after: Seq,
        out: &mut Output,
    ) {
        let Decision { entry, proof, .. } = decision;
        let what =
            Deliver::Batch { entry: entry.clone(), mark: mark.encode(), proof: proof.clone() };
        out.deliveries.push(Delivery { after, what });
        self.set_last(entry, proof);
    }

    /// Takes back the deliveries that wait for a write, which opening must not return (R7).
    pub(super) fn hold_deliveries(&mut self, out: &mut Output) {
        let immediate = out.deliveries.iter().take_while(|delivery| delivery.after == 0).count();
        self.held.extend(out.deliveries.drain(immediate..));
    }

    /// Returns the held deliveries to the host.
    pub(super) fn release_deliveries(&mut self, out: &mut Output) {
        out.deliveries.extend(self.held.drain(..));
    }

    /// Records a stored checkpoint. Returns whether it is the latest one.
    pub(super) fn record_checkpoint(&mut self, index: Index, mark: &[u8], view: &View) -> bool {
        let is_latest = self.checkpoint.as_ref().is_none_or(|latest| latest.height < index);
        if is_latest {
            self.checkpoint = Mark::decode(&view.chain, mark).ok();
        }
        is_latest
    }

    /// Trims entries that a stored checkpoint covers.
    pub(super) fn trim(&mut self, below: Index, view: &View, out: &mut Output) {
        // Keep the last height. A validator that helped decide it may lack only that height, and if
        // all validators are needed, the group stalls until that validator catches up.
        let below = below.min(view.mark.height);
        if below > self.first {
            self.first = below;
            out.write(false, Record::Trim { below });
        }
    }

    /// Writes `cut`, which lets the log begin after the staged snapshot. The host installs that
    /// snapshot once the record is durable.
    pub(super) fn install(
        &mut self,
        cut: Record,
        mark: Mark,
        encoded: Bytes,
        gate: &mut Gate,
        out: &mut Output,
    ) {
        let index = mark.height;
        self.first = index + 1;
        self.checkpoint = Some(mark);
        self.last = None;
        gate.write(cut, out);
        let what = Deliver::Install { index, mark: encoded };
        out.deliveries.push(Delivery { after: gate.seq(), what });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::first_of_four;

    #[test]
    fn trimming_keeps_last_height() {
        let (mut view, mut out) = (first_of_four(), Output::default());
        view.mark.height = 5;
        let mut log = Log::new(1, None);
        log.trim(6, &view, &mut out);
        log.trim(3, &view, &mut out);
        assert_eq!((log.first(), out.writes.len()), (5, 1));
    }

    #[test]
    fn snapshot_is_installed_after_reset_is_durable() {
        let (mut log, mut out) = (Log::new(1, None), Output::default());
        let mark = Mark { height: 9, ..first_of_four().mark };
        log.install(Record::Reset { index: 9 }, mark, Bytes::new(), &mut Gate::default(), &mut out);
        assert!(matches!(out.writes[0].record, Record::Reset { index: 9 }));
        assert_eq!((out.deliveries[0].after, log.first()), (out.writes[0].seq, 10));
    }
}
