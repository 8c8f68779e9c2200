//! Support for the deprecated answer `ReadAnswer::ThroughLog`, which no built-in driver gives.
//!
//! A read with that answer waits for a *marker*: any batch, empty if need be, that this node
//! proposes after the answer. The read is confirmed when its marker is applied.

use quorate_driver_api::Placed;
use quorate_storage::Index;

use super::waiting::{ReadGroup, Waiting};

#[derive(Debug, Default)]
pub(crate) struct Markers {
    /// Reads that need a marker.
    unmarked: Vec<ReadGroup>,
    /// Reads whose marker the engine is driving.
    marked: Vec<(Placed, ReadGroup)>,
}

impl Markers {
    pub(super) fn add(&mut self, reads: ReadGroup) {
        self.unmarked.push(reads);
    }

    /// Returns whether any read needs a marker.
    pub(crate) fn are_wanted(&self) -> bool {
        !self.unmarked.is_empty()
    }

    /// Uses a newly placed batch as the marker of all reads that need one.
    pub(crate) fn mark(&mut self, placed: Placed) {
        if self.are_wanted() {
            self.marked.extend(self.unmarked.drain(..).map(|reads| (placed, reads)));
        }
    }

    /// Requeues the reads whose marker matches `is_lost`, so that they get a new marker.
    pub(crate) fn release(&mut self, is_lost: impl Fn(&Placed) -> bool) {
        let lost = self.marked.extract_if(.., |(placed, _)| is_lost(placed));
        self.unmarked.extend(lost.map(|(_, reads)| reads));
    }

    /// Moves the reads whose marker is the applied batch to `confirmed`.
    pub(super) fn applied(&mut self, applied: Placed, confirmed: &mut Vec<(Index, ReadGroup)>) {
        if self.marked.is_empty() {
            return;
        }
        let marked = self.marked.extract_if(.., |(placed, _)| *placed == applied);
        confirmed.extend(marked.map(|(placed, reads)| (placed.index, reads)));
        self.release(|placed| placed.index == applied.index);
    }

    pub(super) fn lists(&mut self) -> impl Iterator<Item = &mut Vec<Waiting>> {
        let marked = self.marked.iter_mut().map(|(_, reads)| reads);
        self.unmarked.iter_mut().chain(marked).map(|reads| &mut reads.waiting)
    }

    pub(super) fn drop_empty(&mut self) {
        self.unmarked.retain(|reads| !reads.waiting.is_empty());
        self.marked.retain(|(_, reads)| !reads.waiting.is_empty());
    }
}
