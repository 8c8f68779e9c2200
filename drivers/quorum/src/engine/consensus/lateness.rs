//! Detection of a proposer that is much slower than a quorum, usually because it is far away.
//!
//! Such a proposer's precommit arrives long after the others have decided without it, and its next
//! proposal is delayed just as long. The delay is measured against the time from the proposal to
//! the decision, so validators that are equally far apart are never late. A late proposer is
//! [suspected](super::suspicion).

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::NodeId;

use crate::engine::view::View;

/// A shorter delay is never late. A scheduler or a disk can cause it on any validator.
const LATE_AFTER_MIN: Duration = Duration::from_millis(20);

/// A proposer is suspected if it was late at this many of its last [`HEIGHTS`] heights. These
/// include its previous turn, so a proposer that is still slow loses the next one early.
const LATE_HEIGHTS: u32 = 8;
const HEIGHTS: u32 = 10;

/// Validators suspect a slow proposer only at every fourth height, so that they all do so at once.
const STEP: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Lateness {
    /// One bit for each height of a proposer, set if it was late. The lowest is the newest.
    late: BTreeMap<NodeId, u16>,
    /// The last height at which the proposer's precommit arrived before the decision.
    timely: u64,
    /// When the last proposal has arrived.
    proposed_at: Now,
    /// A decided height that still lacks its proposer's precommit, the proposer, and the time from
    /// which the precommit counts as late.
    awaited: Option<(u64, NodeId, Now)>,
}

impl Lateness {
    pub(super) const fn on_proposal(&mut self, view: &View) {
        self.proposed_at = view.now;
    }

    pub(super) fn on_precommit(&mut self, from: NodeId, height: u64, view: &View) {
        if (height, from) == (view.next(), view.proposer_of(0)) {
            self.timely = height;
        } else if let Some((.., due)) = self.awaited.take_if(|it| (it.0, it.1) == (height, from)) {
            self.record(from, view.now > due);
        }
    }

    /// Handles the decision of a height whose round 0 had this proposer.
    pub(super) fn on_decided(&mut self, proposer: NodeId, view: &View) {
        let height = view.mark.height;
        self.late.retain(|node, _| view.knows(*node));
        if self.timely == height {
            self.record(proposer, false);
        } else if view.mark.proposer == Some(proposer.number()) {
            let due = view.now + LATE_AFTER_MIN.max(view.now.saturating_sub(self.proposed_at));
            self.awaited = Some((height, proposer, due));
        }
    }

    /// Returns whether the proposer of the next height should lose its turn.
    pub(super) fn is_proposer_slow(&self, view: &View) -> bool {
        let proposer = view.proposer_of(0);
        // A proposer always gets the first height of its turn, in case it has become faster.
        let has_had_chance = view.mark.proposer == Some(proposer.number());
        let is_slow = |late: &u16| late & 1 == 1 && late.count_ones() >= LATE_HEIGHTS;
        view.next() % STEP == STEP - 1
            && has_had_chance
            && self.late.get(&proposer).is_some_and(is_slow)
    }

    fn record(&mut self, proposer: NodeId, is_late: bool) {
        let late = self.late.entry(proposer).or_default();
        *late = (*late << 1 | u16::from(is_late)) & ((1 << HEIGHTS) - 1);
    }
}
