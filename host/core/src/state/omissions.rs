//! Records which frames of the retained log a subscriber does not get.
//!
//! A batch has a sorted list: the slots that were not accepted, then the
//! [void](quorate_replicator::Outcomes::void) ones with their highest bit set. Earlier programs
//! ignore the second part.

use quorate_replicator::{BatchFrame, planted};
use quorate_storage::Index;

use super::GroupState;
use crate::legacy;
use crate::state::frame_outcome::FrameOutcome;

const VOID: u32 = 1 << 31;

/// A sentinel at the end of a batch's list: void frames up to that batch may be unmarked.
const VOIDS_UNKNOWN: u32 = u32::MAX;

/// Returns whether `slot` is void, given the `omitted` slots of its batch.
pub(crate) fn is_void(omitted: &[u32], slot: u32) -> bool {
    omitted.binary_search(&(slot | VOID)).is_ok()
}

impl GroupState {
    /// Records which frames of the batch just applied are hidden from subscribers, because the log
    /// itself does not show that. A *slot* is the number of a frame in its batch.
    ///
    /// Two kinds are hidden. The first were not accepted, such as duplicates; `fresh` has all the
    /// others. The second were accepted but are *void*, and get the bit `VOID`: the frames that the
    /// state machine has marked so, and the requests to delete old frames, whose slots are in
    /// `releases`.
    pub(super) fn record_omissions(
        &mut self,
        index: Index,
        fresh: &[BatchFrame],
        releases: &[u32],
    ) {
        planted!(SkipsForgotten, return);
        // Most batches hide nothing, and get no entry.
        if fresh.len() == self.frame_outcomes.len()
            && self.outcomes.voids().is_empty()
            && releases.is_empty()
        {
            return;
        }
        let omitted = (0..)
            .zip(&self.frame_outcomes)
            .filter(|(_, (.., frame_outcome))| *frame_outcome != FrameOutcome::Fresh);
        let voids = self.outcomes.voids().iter().map(|number| fresh[*number].slot);
        let voids = voids.chain(releases.iter().copied()).map(|slot| slot | VOID);
        let mut slots = Vec::from_iter(omitted.map(|(slot, _)| slot).chain(voids));
        slots.sort_unstable();
        self.omissions.insert(index, slots);
    }

    /// After a restore, records that the checkpoint may not say which earlier frames were void
    /// (hidden from subscribers, as refused commands are). Checkpoints of protocol version 4 may
    /// lack these marks.
    pub(super) fn doubt_voids(&mut self) {
        if legacy::may_lack_void_marks(self.protocol)
            && !self.has_database()
            && self.application().is_some()
            && self.knows_voids_from(self.applied())
        {
            self.omissions.entry(self.applied()).or_default().push(VOIDS_UNKNOWN);
        }
    }

    /// Returns whether all void frames from `index` on are marked.
    pub(crate) fn knows_voids_from(&self, index: Index) -> bool {
        self.omissions.range(index..).all(|(_, slots)| slots.last() != Some(&VOIDS_UNKNOWN))
    }

    /// Returns the omitted slots of a retained batch.
    pub(crate) fn omitted(&self, index: Index) -> &[u32] {
        self.omissions.get(&index).map_or(&[], Vec::as_slice)
    }

    /// Forgets the lists of entries below `below`, which were trimmed from the log.
    pub(crate) fn trim(&mut self, below: Index) {
        let retained = self.omissions.split_off(&below);
        let trimmed = std::mem::replace(&mut self.omissions, retained);
        if let Some(stale) = &mut self.stale_omissions {
            stale.extend(trimmed.into_keys());
        }
    }
}
