//! Detection of a live proposer that censors frames.
//!
//! Such a proposer's batches are valid, so it could censor for its whole turn. A validator suspects
//! the proposer if local frames or forwarded copies wait a long time while that proposer keeps
//! deciding heights. The validator then withholds its vote until the propose timeout. If more than
//! a third do so, the round fails and the next proposer takes over. A false suspicion costs one
//! timeout.
//!
//! The same applies to a validator change that a quorum has approved, because the change may remove
//! the proposer, and to a proposer that is [slow](super::lateness).

use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::NodeId;

use crate::engine::view::View;
use crate::tendermint::Proposed;

/// How long an approved change or frames must wait before the proposer is suspected. For frames,
/// this counts from the host's first report.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);

/// For this long, batches that fill a slow link explain why frames wait. A false suspicion would
/// waste such a batch. The limit keeps a censor from hiding behind them.
const EXCUSED_FOR: Duration = Duration::from_secs(30);

/// Minimum number of heights decided during the wait. One may already have been in progress.
const HEIGHTS: u64 = 3;

/// Work no longer counts as waiting after this long without a report. The host reports waiting
/// frames every 100 ms, and at the deadline of a forwarded copy.
const FORGET_AFTER: Duration = Duration::from_secs(2);

/// The work that waits for the proposer, and the candidates that this node withholds from the core.
#[derive(Debug, Default)]
pub(super) struct Suspicion {
    /// How long local frames have been waiting.
    frames: Option<Wait>,
    /// How long an approved validator change has been waiting.
    change: Option<Wait>,
    /// The withheld candidates, each with its validity.
    withheld: Vec<(Proposed, bool)>,
}

impl Suspicion {
    /// Records that frames are waiting at this node.
    pub(super) fn on_frames_waiting(&mut self, view: &View) {
        let ongoing = self.frames.filter(|wait| wait.is_ongoing(view));
        self.frames = Some(Wait::extend(ongoing, view));
    }

    /// Begins the wait of the frames anew, because a batch has spent long on the wire.
    pub(super) fn on_slow_batch(&mut self, view: &View) {
        if let Some(wait) = self.frames.as_mut().filter(|wait| view.now < wait.excused_until) {
            (wait.since, wait.height) = (view.now, view.mark.height);
        }
    }

    /// Updates the waits after deciding a height whose round 0 proposer was `first_proposer`.
    ///
    /// If that proposer was skipped, this alone may explain the waits, so they are reset.
    /// Otherwise, of two alternating validators, the same one could be skipped forever while only
    /// it has its callers' frames.
    pub(super) fn on_decided(
        &mut self,
        first_proposer: NodeId,
        is_change_waiting: bool,
        view: &View,
    ) {
        if view.mark.proposer != Some(first_proposer.number()) {
            (self.frames, self.change) = (None, None);
        }
        self.change = is_change_waiting.then(|| Wait::extend(self.change, view));
    }

    /// Returns whether the round 0 proposer appears to censor frames or a validator change.
    ///
    /// A waiting change does not count if the proposed batch is itself a validator change.
    pub(super) fn suspects_proposer(&self, proposes_change: bool, view: &View) -> bool {
        let proposer = view.proposer_of(0);
        let is_long = |wait: Wait| wait.proposer == proposer && wait.is_long();
        let censors_frames = self.frames.is_some_and(|wait| is_long(wait) && wait.is_ongoing(view));
        let censors_change = !proposes_change && self.change.is_some_and(is_long);
        proposer != view.node && (censors_frames || censors_change)
    }

    /// Keeps a candidate from the core until the wait for round 0's proposal has ended.
    pub(super) fn withhold(&mut self, proposed: Proposed, is_valid: bool) {
        self.withheld.push((proposed, is_valid));
    }

    /// Removes and returns the withheld candidates.
    pub(super) fn take_withheld(&mut self) -> Vec<(Proposed, bool)> {
        std::mem::take(&mut self.withheld)
    }
}

/// A period during which work has been waiting under one proposer.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Now,
    excused_until: Now,
    /// When the work was last seen waiting, and the last decided height then.
    last: Now,
    last_height: u64,
    /// The last decided height when the wait began.
    height: u64,
    proposer: NodeId,
}

impl Wait {
    /// Extends `known` if the proposer is unchanged, or else starts a new wait.
    fn extend(known: Option<Self>, view: &View) -> Self {
        let (now, height, proposer) = (view.now, view.mark.height, view.proposer_of(0));
        match known {
            Some(known) if known.proposer == proposer => {
                Self { last: now, last_height: height, ..known }
            }
            _ => Self {
                since: now,
                excused_until: now + EXCUSED_FOR,
                last: now,
                last_height: height,
                height,
                proposer,
            },
        }
    }

    fn is_ongoing(&self, view: &View) -> bool {
        view.now < self.last.saturating_add(FORGET_AFTER)
    }

    /// Returns whether enough time and heights have passed to suspect the proposer.
    fn is_long(&self) -> bool {
        self.last >= self.since + SUSPECT_AFTER && self.last_height >= self.height + HEIGHTS
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::{FaultModel, Header};
    use quorate_driver_api::{Input, TimerId};

    use super::*;
    use crate::engine::testing::{Voter, genesis, header_after, view};
    use crate::tendermint::propose_timer;

    fn last_of_four() -> View {
        view(&genesis(FaultModel::Byzantine, 1..=4), 4)
    }

    #[test]
    fn skipping_a_proposer_resets_suspicion() {
        let (mut view, mut suspicion) = (last_of_four(), Suspicion::default());
        let proposer = view.proposer_of(0);
        for (made_by, waits) in [(proposer, true), (NodeId::new(2), false)] {
            suspicion.on_frames_waiting(&view);
            view.mark.proposer = Some(made_by.number());
            suspicion.on_decided(proposer, false, &view);
            assert_eq!(suspicion.frames.is_some(), waits, "{made_by}");
        }
    }

    #[test]
    fn proposer_is_suspected_only_after_enough_time_and_heights() {
        for (now, height, is_suspect) in [
            (SUSPECT_AFTER, HEIGHTS, true),
            (SUSPECT_AFTER, HEIGHTS - 1, false),
            (SUSPECT_AFTER / 2, HEIGHTS, false),
            (FORGET_AFTER, HEIGHTS, false),
        ] {
            let (mut view, mut suspicion) = (last_of_four(), Suspicion::default());
            suspicion.on_frames_waiting(&view);
            (view.now, view.mark.height) = (now, height);
            suspicion.on_frames_waiting(&view);
            // The frames may not have waited for this height.
            view.mark.height += 1;
            assert_eq!(suspicion.suspects_proposer(false, &view), is_suspect, "{now:?}, {height}");
        }
    }

    /// Rounds 0 and 4 have the same proposer, and the core shares candidates between rounds.
    #[test]
    fn later_round_proposal_of_suspect_is_withheld() {
        for rounds in [&[0][..], &[4, 0], &[0, 4]] {
            let mut voter = Voter::new();
            let (view, proposer) = (&mut voter.engine.view, NodeId::new(1));
            (view.mark.height, view.applied.0, view.now) = (HEIGHTS, HEIGHTS, SUSPECT_AFTER);
            let header = Header { state_index: HEIGHTS, ..header_after(&view.mark) };
            let wait = Wait {
                excused_until: Now::ZERO,
                since: Now::ZERO,
                last: view.now,
                last_height: HEIGHTS,
                height: 0,
                proposer,
            };
            voter.engine.consensus.suspicion.frames = Some(wait);
            for round in rounds {
                voter.receive_proposal((*round, None), &header);
                voter.finds_valid();
            }
            assert_eq!(voter.voted_in(), [], "{rounds:?}");
            assert_eq!(voter.engine.consensus.suspicion.withheld.len(), 1);
            voter.step(Input::Timer(TimerId(propose_timer(0))));
            assert!(
                voter.engine.consensus.suspicion.withheld.is_empty(),
                "the timeout releases the candidate"
            );
        }
    }
}
