//! Candidates: the batches proposed at the current height, and their validation.

use quorate_certificate::{Header, is_provable};
use quorate_driver_api::{Output, Verdict};
use quorate_replicator::planted;
use quorate_storage::{Body, Entry, Tag};

use super::QuorumEngine;
use crate::message::Block;
use crate::tendermint::{ConsensusMessage, Proposed};

/// A batch proposed at the current height.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) entry: Entry,
    pub(super) header: Header,
    /// The peer that first proposed the batch; `None` for local and recovered candidates.
    pub(super) from: Option<u64>,
    pub(super) verdict: CandidateValidity,
    /// Whether the candidate has been written to the log.
    pub(super) is_stored: bool,
}

/// The verdict on a candidate, as reported to the Tendermint core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CandidateValidity {
    /// No verdict yet.
    Open,
    /// The candidate is valid.
    Valid,
    /// The candidate was rejected when proposed in the given round.
    Refused(u32),
}

/// Maximum candidates per validator and height, not limiting those with a prevote quorum. This
/// covers a few rounds, and keeps one validator from displacing the candidates of another.
const CANDIDATES_EACH: usize = 4;

impl QuorumEngine {
    /// Handles a proposal for the current height, which may carry its batch.
    pub(super) fn proposal(
        &mut self,
        proposed: Proposed,
        consensus_message: ConsensusMessage,
        block: Option<Block>,
        out: &mut Output,
    ) {
        let Some(height) = &self.height else { return };
        if !height.proposes(&proposed) || !height.verifies(&consensus_message, &mut self.keys) {
            return;
        }
        let header = match (self.candidates.get(&proposed.value), &block) {
            (Some(known), _) => &known.header,
            (None, Some(block)) if block.is_of(&proposed.value) => &block.header,
            // The batch is missing or does not match. The right one may still arrive.
            _ => return,
        };
        // The header's proposer also proposes the next heights, so a new batch must name its real
        // proposer. Hide a mismatch from the core, which may know the batch from a round where it
        // is legitimate and would vote for it. Do not record a rejection either: the named
        // validator may propose the same batch in its turn.
        if proposed.pol_round.is_none() && header.proposer != proposed.proposer {
            return;
        }
        self.core(out, |height, keys, actions| height.receive(consensus_message, keys, actions));
        if self.candidates.contains_key(&proposed.value) {
            return self.resubmit_candidate(proposed, out);
        }
        let Some(Block { head, header, body }) = block else { return };
        if !self.makes_room(&proposed) {
            return;
        }
        let entry = Entry { index: header.height, tag: Tag(proposed.value), head, body };
        let follows = self.follows(&header, &entry.body);
        planted!(CandidatesUnjudged, follows = true);
        let from = Some(proposed.proposer);
        let candidate =
            Candidate { entry, header, from, verdict: CandidateValidity::Open, is_stored: false };
        self.candidates.insert(proposed.value, candidate);
        if follows {
            self.check(proposed, out);
        } else {
            self.submit_candidate(proposed, false, out);
        }
    }

    /// Returns whether the proposer has room for another candidate, evicting its oldest rejected
    /// candidate if necessary.
    fn makes_room(&mut self, proposed: &Proposed) -> bool {
        let Some(height) = &self.height else { return false };
        let is_its = |candidate: &Candidate| candidate.from == Some(proposed.proposer);
        let its = || self.candidates.iter().filter(|(_, candidate)| is_its(candidate));
        if its().count() < CANDIDATES_EACH || height.has_polka(proposed) {
            return true;
        }
        let refused = its().filter_map(|(value, candidate)| match candidate.verdict {
            CandidateValidity::Refused(round) => Some((round, *value)),
            CandidateValidity::Open | CandidateValidity::Valid => None,
        });
        let oldest = refused.min();
        oldest.is_some_and(|(_, value)| self.candidates.remove(&value).is_some())
    }

    /// Reports the verdict on a candidate to the core.
    pub(super) fn submit_candidate(&mut self, proposed: Proposed, valid: bool, out: &mut Output) {
        if let Some(candidate) = self.candidates.get_mut(&proposed.value) {
            candidate.verdict = if valid {
                CandidateValidity::Valid
            } else {
                CandidateValidity::Refused(proposed.round)
            };
        }
        self.core(out, |height, keys, actions| height.candidate(proposed, valid, keys, actions));
    }

    /// Resubmits a valid candidate that the core dropped.
    ///
    /// The core accepts two candidates per round, and a third only once a quorum has voted for it.
    /// A Byzantine proposer can fill that limit to deny a node the value that others are locked on.
    fn resubmit_candidate(&mut self, proposed: Proposed, out: &mut Output) {
        let candidate = self.candidates.get(&proposed.value);
        let is_valid =
            candidate.is_some_and(|candidate| candidate.verdict == CandidateValidity::Valid);
        if is_valid && self.height.as_ref().is_some_and(|height| height.lacks(&proposed.value)) {
            self.submit_candidate(proposed, true, out);
        }
    }

    /// Asks the host to validate a stored candidate.
    pub(super) fn check(&mut self, proposed: Proposed, out: &mut Output) {
        let Some(candidate) = self.candidates.get(&proposed.value) else { return };
        let entry = candidate.entry.clone();
        let ticket = self.ticket();
        self.checks.insert(ticket, proposed);
        out.checks.push((ticket, entry));
    }

    /// Returns whether a batch validly extends the last height. All honest nodes agree on this.
    fn follows(&self, header: &Header, body: &Body) -> bool {
        header.height == self.next()
            && header.previous == self.mark.value
            && header.validators == self.mark.validators.digest()
            && header.next_validators == self.mark.next_validators.digest()
            && (header.state_index, header.state) == self.applied
            && match body {
                Body::Members(bytes) => self.may_change(bytes),
                Body::Frames(bytes) => {
                    is_provable(bytes) && self.inspection.calls().verify_batch(bytes)
                }
                Body::Empty => true,
            }
    }

    /// Handles the host's verdict on a candidate.
    pub(super) fn checked(&mut self, ticket: u64, verdict: Verdict, out: &mut Output) {
        let Some(proposed) = self.checks.remove(&ticket) else { return };
        #[cfg(quorate_planted)]
        let verdict = match verdict {
            _ if quorate_planted::Bug::CandidatesUnjudged.is_planted() => Verdict::Valid,
            Verdict::Ahead(_) if quorate_planted::Bug::LogTimeUnjudged.is_planted() => {
                Verdict::Valid
            }
            verdict => verdict,
        };
        if let Verdict::Ahead(by) = verdict {
            return self.defer_early(proposed, by, out);
        }
        let is_behind = verdict == Verdict::Behind && self.is_clock_confirmed();
        if verdict == Verdict::Behind {
            self.compare_clocks(out);
        }
        let valid = verdict != Verdict::Invalid;
        if !self.withhold(proposed, valid, is_behind) {
            self.submit_candidate(proposed, valid, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::FaultModel;
    use quorate_driver_api::{Input, Opening};
    use quorate_storage::Recovered;

    use super::*;
    use crate::engine::testing::{self, Voter, decided_after, header_after, key, open, opening};
    use crate::engine::voting_status::VotingStatus;
    use crate::mark::Mark;
    use crate::tendermint::signed_vote_of;

    /// Returns whether a validator asks its host to validate a header whose proposer is `named`.
    fn is_validated(named: u64, rounds: (u32, Option<u32>)) -> bool {
        let mut voter = Voter::new();
        voter.receive_proposal(
            rounds,
            &Header { proposer: named, ..header_after(&voter.engine.mark) },
        );
        !voter.out.checks.is_empty()
    }

    /// Otherwise a proposer could pick the next proposer: itself, or a validator that is down.
    #[test]
    fn new_batch_must_name_its_proposer() {
        for round in 0..3 {
            for named in 1..=5 {
                let proposes = named == u64::from(round) + 1;
                assert_eq!(is_validated(named, (round, None)), proposes, "{round}: {named}");
            }
        }
    }

    #[test]
    fn misattributed_batch_can_be_proposed_by_named_validator() {
        let mut voter = Voter::new();
        let header = Header { proposer: 2, ..header_after(&voter.engine.mark) };
        voter.receive_proposal((0, None), &header);
        voter.receive_proposal((1, None), &header);
        assert_eq!(voter.out.checks.len(), 1);
    }

    #[test]
    fn others_can_repropose_batch_with_prevote_quorum() {
        assert!(is_validated(1, (1, Some(0))) && is_validated(1, (2, Some(0))));
    }

    /// A rejection is permanent, and other validators may be locked on the candidate.
    #[test]
    fn node_defers_validation_until_log_is_applied() {
        let genesis = testing::genesis(FaultModel::Byzantine, 1..=4);
        let chain = genesis.chain(0);
        let first = Mark::genesis(&genesis, &chain);
        let mark = decided_after(&first, &genesis);
        let (head, proof) = mark.proved.clone().unwrap();
        let entry = Entry { index: 1, tag: Tag(mark.value), head, body: Body::Empty };
        // The journal already has a vote for height 2.
        let vote = signed_vote_of((&chain, 0), (false, 2, 0, None), 2, &key(2)).unwrap();
        let log = Recovered {
            first: 1,
            decided: vec![(1, entry.tag, proof)],
            entries: vec![entry],
            notes: vec![(2, vote.note())],
            state: Some(VotingStatus::alone(1).encode(&chain)),
            ..Recovered::default()
        };
        let engine = open(&genesis, Opening { log, ..opening(&genesis, 4) });
        let mut voter = Voter { engine, out: Output::default() };
        assert!(voter.engine.height.is_some());
        let state = [1; 32];
        let header = Header { state_index: 1, state, ..header_after(&mark) };
        voter.receive_proposal((0, None), &header);
        assert!(voter.out.checks.is_empty(), "validation must be deferred");
        voter.step(Input::Applied { index: 1, state });
        voter.finds_valid();
        assert_eq!(voter.voted_in(), [0]);
    }

    /// A Byzantine proposer claims an earlier prevote quorum to get the batch validated.
    #[test]
    fn batch_valid_only_in_later_round_gets_no_vote() {
        let mut voter = Voter::new();
        let header = Header { proposer: 4, ..header_after(&voter.engine.mark) };
        voter.receive_proposal((4, Some(3)), &header);
        assert_eq!(voter.out.checks.len(), 1);
        voter.finds_valid();
        voter.receive_proposal((0, None), &header);
        assert_eq!(voter.voted_in(), []);
    }
}
