//! Detection of a live proposer that censors frames.
//!
//! Such a proposer's batches are valid, so it could censor for its whole turn. A validator suspects
//! the proposer if local frames or forwarded copies wait a long time while that proposer keeps
//! deciding heights. The validator then withholds its vote until the propose timeout. If more than
//! a third do so, the round fails and the next proposer takes over. A false suspicion costs one
//! timeout.
//!
//! The same applies to a validator change that a quorum has approved, because the change may remove
//! the proposer.

use std::time::Duration;

use quorate_driver_api::{Now, Output};
use quorate_replicator::NodeId;
use quorate_storage::Body;

use super::QuorumEngine;
use crate::tendermint::{Proposed, propose_timer};

/// How long an approved change or frames must wait before the proposer is suspected. For frames,
/// this counts from the host's first report.
const SUSPECT_AFTER: Duration = Duration::from_secs(1);

/// Minimum number of heights decided during the wait. One may already have been in progress.
const HEIGHTS: u64 = 3;

/// A wait ends after this long without a report. The host reports waiting frames every 100 ms, and
/// at the deadline of a forwarded copy.
const FORGET_AFTER: Duration = Duration::from_secs(2);

/// A period during which work has been waiting under one proposer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wait {
    since: Now,
    last: Now,
    height: u64,
    proposer: NodeId,
}

impl Wait {
    /// Returns whether enough time and heights have passed to suspect the proposer.
    fn is_long(&self, height: u64) -> bool {
        self.last >= self.since + SUSPECT_AFTER && height >= self.height + HEIGHTS
    }
}

impl QuorumEngine {
    /// Records that frames are waiting at this node.
    pub(super) fn note_wait(&mut self) {
        let now = self.now;
        let known = self.waits.filter(|known| now < known.last.saturating_add(FORGET_AFTER));
        self.waits = Some(self.waits_since(known));
    }

    /// Updates the waits after deciding a height whose round 0 proposer was `first`.
    ///
    /// If `first` was skipped, that alone may explain the waits, so they are reset. Otherwise, of
    /// two alternating validators, the same one could be skipped forever while only it has its
    /// callers' frames.
    pub(super) fn note_decided(&mut self, first: NodeId) {
        if self.mark.proposer != Some(first.number()) {
            (self.waits, self.change_waits) = (None, None);
        }
        self.note_change();
    }

    /// Updates the wait for an approved validator change.
    fn note_change(&mut self) {
        let waits = self.has_ready();
        self.change_waits = waits.then(|| self.waits_since(self.change_waits));
    }

    /// Extends `known` if the proposer is unchanged, or else starts a new wait.
    fn waits_since(&self, known: Option<Wait>) -> Wait {
        let (now, height, proposer) = (self.now, self.mark.height, self.first_proposer());
        let known = known.filter(|known| known.proposer == proposer);
        known.map_or(Wait { since: now, last: now, height, proposer }, |known| Wait {
            last: now,
            ..known
        })
    }

    /// Returns whether the round 0 proposer appears to censor frames or a validator change.
    ///
    /// A waiting change does not count if `proposed` is itself a validator change.
    fn suspects(&self, proposed: &Proposed) -> bool {
        let proposer = self.first_proposer();
        let is_long = |wait: &Wait| wait.proposer == proposer && wait.is_long(self.mark.height);
        let candidate = self.candidates.get(&proposed.value);
        let changes = candidate.is_some_and(|it| matches!(it.entry.body, Body::Members(_)));
        let holds_frames =
            self.waits.is_some_and(|it| is_long(&it) && self.now < it.last + FORGET_AFTER);
        proposer != self.node
            && (holds_frames || !changes && self.change_waits.as_ref().is_some_and(is_long))
    }

    /// Withholds a candidate from the core while this node waits for the round 0 proposal of a
    /// suspected proposer. Returns whether the candidate was withheld.
    ///
    /// A proposer that stalls log time is also suspected. Candidates for later rounds are withheld
    /// too, because the core would vote for one as soon as the suspect proposed it in round 0.
    pub(super) fn withhold(&mut self, proposed: Proposed, valid: bool, is_behind: bool) -> bool {
        let keeps = self.waits_for_first() && (is_behind || self.suspects(&proposed));
        if keeps {
            self.withheld.push((proposed, valid));
        }
        keeps
    }

    /// Returns whether this node is still waiting for the proposal of round 0.
    fn waits_for_first(&self) -> bool {
        self.height.as_ref().is_some_and(|height| height.has_timer(propose_timer(0)))
    }

    /// Passes the withheld candidates to the core once the wait for round 0's proposal has ended.
    pub(super) fn release_withheld(&mut self, out: &mut Output) {
        if self.waits_for_first() {
            return;
        }
        for (proposed, valid) in std::mem::take(&mut self.withheld) {
            self.submit_candidate(proposed, valid, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::Header;
    use quorate_driver_api::{Input, TimerId};

    use super::*;
    use crate::engine::testing::{Voter, header_after};

    #[test]
    fn skipping_a_proposer_resets_suspicion() {
        let mut engine = Voter::new().engine;
        let proposer = engine.first_proposer();
        for (made_by, waits) in [(proposer, true), (NodeId::new(2), false)] {
            engine.waits = Some(Wait { since: Now::ZERO, last: Now::ZERO, height: 0, proposer });
            engine.mark.proposer = Some(made_by.number());
            engine.note_decided(proposer);
            assert_eq!(engine.waits.is_some(), waits, "{made_by}");
        }
    }

    /// Rounds 0 and 4 have the same proposer, and the core shares candidates between rounds.
    #[test]
    fn later_round_proposal_of_suspect_is_withheld() {
        for rounds in [&[0][..], &[4, 0], &[0, 4]] {
            let mut voter = Voter::new();
            let (engine, proposer) = (&mut voter.engine, NodeId::new(1));
            (engine.mark.height, engine.applied.0) = (HEIGHTS, HEIGHTS);
            engine.now = SUSPECT_AFTER;
            let (since, last) = (Now::ZERO, engine.now);
            engine.waits = Some(Wait { since, last, height: 0, proposer });
            let header = Header { state_index: HEIGHTS, ..header_after(&engine.mark) };
            for round in rounds {
                voter.receive_proposal((*round, None), &header);
                voter.finds_valid();
            }
            assert_eq!(voter.voted_in(), [], "{rounds:?}");
            assert_eq!(voter.engine.withheld.len(), 1);
            voter.step(Input::Timer(TimerId(propose_timer(0))));
            assert!(voter.engine.withheld.is_empty(), "the timeout releases the candidate");
        }
    }
}
