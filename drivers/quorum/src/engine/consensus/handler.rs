//! Runs the Tendermint core, and turns its actions into writes, messages and timers.

use std::time::Duration;

use quorate_certificate::{Certificate, ValueId};
use quorate_driver_api::{Body, DecodedBatch, Outgoing, Output, Record, TimerId, Verdict};
use quorate_replicator::{NodeId, planted};

use super::candidates::Candidate;
use super::state::Consensus;
use super::validity::extends_chain;
use crate::calls::Calls;
use crate::engine::decision::Decision;
use crate::engine::evidence::EvidenceStore;
use crate::engine::gate::Gate;
use crate::engine::send::{self, NOTICE_FROM_BYTES};
use crate::engine::tickets::Tickets;
use crate::engine::view::View;
use crate::keys::Keys;
use crate::message::{self, Block, body_parts};
use crate::tendermint::{
    Action, ConsensusMessage, HeightParams, Journal, Proposed, ROUNDS_AHEAD, Tendermint,
};

/// [`Consensus`] together with everything that it borrows to handle one input.
///
/// A method returns a decision as soon as the core reaches one. The engine must then end the height
/// before it passes in another input.
pub(crate) struct ConsensusHandler<'a> {
    pub(crate) state: &'a mut Consensus,
    pub(crate) view: &'a View,
    pub(crate) calls: &'a Calls,
    pub(crate) keys: &'a mut Keys,
    pub(crate) gate: &'a mut Gate,
    pub(crate) tickets: &'a mut Tickets,
    pub(crate) evidence: EvidenceStore<'a>,
    pub(crate) fault: &'a mut Option<String>,
    pub(crate) out: &'a mut Output,
}

impl ConsensusHandler<'_> {
    /// Starts the next height.
    #[must_use]
    pub(crate) fn begin(&mut self) -> Option<Decision> {
        let timing = self.state.timeouts.begin_height(&self.state.timing, self.view.now);
        self.state.core = Some(Tendermint::new(self.params(), &timing));
        self.state.began = self.view.now;
        self.run_core(Tendermint::start)
    }

    /// Restores the next height from its journal, repeating this node's earlier messages.
    #[must_use]
    pub(crate) fn replay(&mut self, journal: Journal) -> Option<Decision> {
        self.state.core = Some(Tendermint::new(self.params(), &self.state.timing));
        self.run_core(|core, keys, actions| core.replay(journal, keys, actions))
    }

    /// Proposes this node's batch if the core wants a value. The batch stays the same in all
    /// rounds, until the height is decided.
    #[must_use]
    pub(crate) fn propose_own(&mut self) -> Option<Decision> {
        let value = self.state.candidates.own()?;
        // After a slow flush, the batch's timestamp would be so old that it looks Byzantine.
        let drift = Duration::from_millis(self.view.genesis.log_time_drift_max_ms());
        if self.state.round() == 0 && self.state.flush_time.own(self.view.now) > drift / 2 {
            send::urgent(
                self.view.others(),
                message::flushing(&self.view.chain, self.view.next(), &value),
                self.out,
            );
        }
        self.run_core(|core, keys, actions| core.propose(value, keys, actions))
    }

    /// Handles an expired timer of the core.
    #[must_use]
    pub(crate) fn on_timeout(&mut self, timer: u64) -> Option<Decision> {
        self.run_core(|core, keys, actions| core.timeout(timer, keys, actions))
    }

    /// Handles a validator's message about the next height or a later one.
    #[must_use]
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: ConsensusMessage,
        block: Option<Block>,
    ) -> Option<Decision> {
        let proposed = message.proposal();
        // A restarted node resumes its height while it may still be applying earlier ones. It
        // cannot validate a batch until those are applied.
        let is_too_early = proposed.is_some() && !self.view.has_applied_all();
        if message.height() > self.view.next() || !self.state.is_running() || is_too_early {
            if let Some(Proposed { value, .. }) = proposed {
                self.state.announce(from, value, self.view.now);
            }
            self.state.future_messages.store(from, message, block);
            return None;
        }
        match proposed {
            None => self.run_core(|core, keys, actions| core.receive(message, keys, actions)),
            // There is no lower limit: a proposal from a past round may still be decided.
            Some(proposed) if proposed.round.saturating_sub(self.state.round()) <= ROUNDS_AHEAD => {
                self.on_proposal(proposed, message, block)
            }
            Some(_) => None,
        }
    }

    /// Handles the host's verdict on a candidate.
    #[must_use]
    pub(crate) fn on_verdict(&mut self, ticket: u64, verdict: Verdict) -> Option<Decision> {
        let proposed = self.state.candidates.finish_check(ticket)?;
        planted!(CandidatesUnjudged, verdict = Verdict::Valid);
        let early_by = if let Verdict::Ahead(by) = verdict { Some(by) } else { None };
        planted!(LogTimeUnjudged, early_by = None);
        // A prevote quorum includes an honest validator that found the candidate timely. Others may
        // be locked on it, and an announcement that a Byzantine node withholds from this node never
        // arrives.
        if let Some(by) = early_by.filter(|_| !self.had_polka(&proposed)) {
            self.state.clock.defer(proposed, by, self.view, self.out);
            return None;
        }
        let is_behind = verdict == Verdict::Behind && !self.was_timely_when_announced(&proposed);
        let stalls_log_time = is_behind && self.state.clock.is_confirmed(self.view);
        if is_behind
            && !stalls_log_time
            && !self.state.clock.is_alone(self.view)
            && self.awaits_first_proposal()
            && !self.had_polka(&proposed)
        {
            self.state.clock.defer(proposed, Duration::MAX, self.view, self.out);
            return None;
        }
        if is_behind {
            self.state.clock.query_peers(self.view, self.out);
        }
        let is_valid = verdict != Verdict::Invalid;
        // Candidates for later rounds are withheld too, because the core would vote for one as soon
        // as the suspect proposed it in round 0.
        if self.awaits_first_proposal() && (stalls_log_time || self.suspects_proposer(&proposed)) {
            self.state.suspicion.withhold(proposed, is_valid);
            return None;
        }
        self.submit(proposed, is_valid)
    }

    /// Passes the withheld candidates to the core once the wait for round 0's proposal has ended.
    #[must_use]
    pub(crate) fn release_withheld(&mut self) -> Option<Decision> {
        if self.awaits_first_proposal() {
            return None;
        }
        let mut withheld = self.state.suspicion.take_withheld().into_iter();
        withheld.find_map(|(proposed, is_valid)| self.submit(proposed, is_valid))
    }

    fn params(&self) -> HeightParams {
        HeightParams {
            height: self.view.next(),
            node: self.view.node.number(),
            validators: self.view.validators().clone(),
            first: self.view.first_position(),
            fault_model: self.view.fault_model,
        }
    }

    /// Returns whether the candidate has had a prevote quorum in any round.
    fn had_polka(&self, proposed: &Proposed) -> bool {
        let Some(core) = &self.state.core else { return false };
        let last = self.state.round().max(proposed.round);
        (0..=last).any(|round| core.has_polka(&Proposed { round, ..*proposed }))
    }

    /// Returns whether the timestamp of a candidate is behind only by the time for its flush and
    /// its transfer.
    fn was_timely_when_announced(&self, Proposed { value, .. }: &Proposed) -> bool {
        let (Some(at), Some(candidate)) =
            (self.state.transit.announced_at(value), self.state.candidates.get(value))
        else {
            return false;
        };
        let lag_max_ms = 2 * self.view.genesis.log_time_drift_max_ms();
        DecodedBatch::decode(&body_parts(&candidate.entry.body).1)
            .is_ok_and(|it| it.head.log_time.plus_ms(lag_max_ms) >= at)
    }

    fn on_notice(&mut self, proposed: Proposed) {
        let Consensus { transit, clock, timing, .. } = self.state;
        transit.on_notice(proposed, clock.own_at(self.view.now), timing, self.view);
    }

    fn awaits_first_proposal(&self) -> bool {
        self.state.core.as_ref().is_some_and(Tendermint::awaits_first_proposal)
    }

    fn suspects_proposer(&self, proposed: &Proposed) -> bool {
        let candidate = self.state.candidates.get(&proposed.value);
        let is_change = candidate.is_some_and(|it| matches!(it.entry.body, Body::Members(_)));
        self.state.suspicion.suspects_proposer(is_change, self.view)
            || self.state.lateness.is_proposer_slow(self.view)
    }

    /// Handles a proposal for the current height, which may carry its batch.
    #[must_use]
    fn on_proposal(
        &mut self,
        proposed: Proposed,
        message: ConsensusMessage,
        block: Option<Block>,
    ) -> Option<Decision> {
        let core = self.state.core.as_ref()?;
        if !core.is_from_proposer(&proposed) || !core.is_signed_proposal(&message, self.keys) {
            return None;
        }
        let header = match (self.state.candidates.get(&proposed.value), &block) {
            (Some(known), _) => &known.header,
            (None, Some(block)) if block.is_of(&proposed.value) => &block.header,
            // The right batch may still arrive.
            (None, Some(_)) => return None,
            (None, None) => {
                self.on_notice(proposed);
                return None;
            }
        };
        // The header's proposer also proposes the next heights, so a new batch must name its real
        // proposer. Hide a mismatch from the core, which may know the batch from a round where it
        // is legitimate and would vote for it. Do not record a rejection either: the named
        // validator may propose the same batch in its turn.
        if proposed.pol_round.is_none() && header.proposer != proposed.proposer {
            return None;
        }
        let decision = self.run_core(|core, keys, actions| core.receive(message, keys, actions));
        if decision.is_some() {
            return decision;
        }
        match self.state.candidates.get(&proposed.value) {
            Some(_) => self.resubmit(proposed),
            None => self.add_candidate(proposed, block?),
        }
    }

    /// Keeps a new batch, and asks the host to validate it unless it is plainly invalid.
    #[must_use]
    fn add_candidate(&mut self, proposed: Proposed, block: Block) -> Option<Decision> {
        let has_polka = self.state.core.as_ref()?.has_polka(&proposed);
        if !has_polka && !self.state.candidates.make_room_for(proposed.proposer) {
            return None;
        }
        let extends = extends_chain(&block.header, &block.body, self.view, self.calls);
        planted!(CandidatesUnjudged, extends = true);
        let bytes = if extends { body_parts(&block.body).1.len() } else { 0 };
        let on_wire = self.state.transit.missing_for(proposed.round, self.view.now);
        if bytes >= NOTICE_FROM_BYTES && on_wire > Some(self.state.timing.propose) {
            self.state.suspicion.on_slow_batch(self.view);
        }
        self.state.transit.settle(proposed.proposer, bytes, &self.state.timing, self.view);
        self.state.candidates.add(&proposed, block);
        self.state.lateness.on_proposal(self.view);
        if !extends {
            return self.submit(proposed, false);
        }
        self.state.candidates.request_check(proposed, self.tickets, self.out);
        None
    }

    /// Reports the verdict on a candidate to the core.
    #[must_use]
    fn submit(&mut self, proposed: Proposed, is_valid: bool) -> Option<Decision> {
        self.state.candidates.set_validity(&proposed, is_valid);
        self.run_core(|core, keys, actions| core.candidate(proposed, is_valid, keys, actions))
    }

    /// Resubmits a valid candidate that the core dropped.
    ///
    /// The core accepts two candidates per round, and a third only once a quorum has voted for it.
    /// A Byzantine proposer can fill that limit to deny a node the value that others are locked on.
    #[must_use]
    fn resubmit(&mut self, proposed: Proposed) -> Option<Decision> {
        let is_valid = self.state.candidates.get(&proposed.value).is_some_and(Candidate::is_valid);
        if is_valid && self.state.core.as_ref()?.lacks(&proposed.value) {
            return self.submit(proposed, true);
        }
        None
    }

    /// Feeds an input to the core, and performs the resulting actions in order.
    #[must_use]
    fn run_core(
        &mut self,
        input: impl FnOnce(&mut Tendermint, &mut Keys, &mut Vec<Action>),
    ) -> Option<Decision> {
        let mut actions = Vec::new();
        input(self.state.core.as_mut()?, self.keys, &mut actions);
        self.perform(actions)
    }

    #[must_use]
    fn perform(&mut self, actions: Vec<Action>) -> Option<Decision> {
        let index = self.view.next();
        let mut certificate = None;
        for action in actions {
            match action {
                Action::Persist(value) => self.state.candidates.store(&value, self.gate, self.out),
                Action::Note { note, is_own: true } => {
                    self.gate.write(Record::Note { index, note }, self.out);
                }
                Action::Note { note, is_own: false } => {
                    self.out.write(false, Record::Note { index, note });
                }
                Action::Broadcast(message, candidate) => self.broadcast(&message, candidate, &[]),
                Action::Relay(message, value, voters) => {
                    self.broadcast(&message, Some(value), &voters)
                }
                Action::Timer(timer, after) => {
                    let after = after.map(|it| self.state.lengthen(timer, it, self.view.now));
                    self.out.timers.push((TimerId(timer), after));
                }
                Action::Decide { round, value, signatures } => {
                    match Certificate::new(index, round, value, signatures) {
                        Ok(decided) => certificate = Some(decided),
                        Err(error) => *self.fault = Some(format!("height {index}: {error}")),
                    }
                }
                Action::Evidence(found) => self.evidence.add(found, &self.view.chain, self.out),
                Action::Fault(reason) => *self.fault = Some(reason),
            }
        }
        self.record_decision(&certificate?)
    }

    /// Sends a consensus message, with the batch of `candidate`, once the gated writes are durable.
    /// A large batch does not go to its `holders`.
    fn broadcast(&mut self, message: &[u8], candidate: Option<ValueId>, holders: &[u64]) {
        let entry =
            candidate.and_then(|value| Some(self.state.candidates.get(&value)?.entry.clone()));
        let (mut to, after) = (self.view.others(), self.gate.seq());
        planted!(WordsNotSynced, after = 0);
        let block = entry.as_ref().map(|entry| (&entry.head, &entry.body));
        let is_large = block.is_some_and(|(_, body)| body_parts(body).1.len() >= NOTICE_FROM_BYTES);
        // The batch would arrive long after its round. The peer fetches it if it is decided.
        to.retain(|peer| !is_large || !self.view.congested.contains(peer));
        to.retain(|peer| !is_large || !holders.contains(&peer.number()));
        if block.is_some() && self.state.round() == 0 {
            to.retain(|peer| !self.view.far_behind.contains(*peer, self.view.now));
        }
        if to.is_empty() {
            return;
        }
        if let Some(value) = candidate.filter(|_| is_large) {
            let (round, proposer) = (self.state.round(), self.view.node.number());
            self.on_notice(Proposed { round, pol_round: None, value, proposer });
            let message = message::consensus(&self.view.chain, message, None);
            self.out.sends.push(Outgoing { to: to.clone(), after, urgent: true, message });
        }
        // A small batch has no notice, so it must not wait behind the batches of other groups.
        let message = message::consensus(&self.view.chain, message, block);
        self.out.sends.push(Outgoing { to, after, urgent: !is_large, message });
    }

    /// Writes a decision that the core reached from votes.
    #[must_use]
    fn record_decision(&mut self, certificate: &Certificate) -> Option<Decision> {
        let value = certificate.value();
        self.state.candidates.store(value, self.gate, self.out);
        let Some(Candidate { entry, header, .. }) = self.state.candidates.remove(value) else {
            *self.fault = Some(format!(
                "height {} is decided, but its batch is missing; this is a bug in quorate",
                self.view.next()
            ));
            return None;
        };
        let decision = Decision { entry, header, proof: certificate.encode().into() };
        // No flush is needed: a quorum has persisted its precommits and the batch, so the decision
        // can be derived again after a crash.
        self.out.write(false, decision.record());
        Some(decision)
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::{FaultModel, Header};
    use quorate_driver_api::{Entry, Input, Opening, Recovered, Tag};

    use super::*;
    use crate::engine::testing::{self, Voter, decided_after, header_after, key, open, opening};
    use crate::mark::Mark;
    use crate::state_record::StateRecord;
    use crate::tendermint::signed_vote_of;

    /// Returns whether a validator asks its host to validate a header whose proposer is `named`.
    fn is_validated(named: u64, rounds: (u32, Option<u32>)) -> bool {
        let mut voter = Voter::new();
        voter.receive_proposal(
            rounds,
            &Header { proposer: named, ..header_after(&voter.engine.view.mark) },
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
        let header = Header { proposer: 2, ..header_after(&voter.engine.view.mark) };
        voter.receive_proposal((0, None), &header);
        voter.receive_proposal((1, None), &header);
        assert_eq!(voter.out.checks.len(), 1);
    }

    #[test]
    fn others_can_repropose_batch_with_prevote_quorum() {
        assert!(is_validated(1, (1, Some(0))) && is_validated(1, (2, Some(0))));
    }

    #[test]
    fn early_candidate_gets_a_vote_only_after_a_prevote_quorum() {
        let mut voter = Voter::new();
        let header = Header { proposer: 1, ..header_after(&voter.engine.view.mark) };
        let finds_early = |voter: &mut Voter| {
            let (ticket, _) = voter.out.checks.pop().expect("a check was requested");
            let verdict = Verdict::Ahead(Duration::from_secs(1));
            voter.step(Input::Checked { ticket, verdict });
        };
        voter.receive_proposal((0, None), &header);
        let chain = voter.engine.view.chain;
        for node in 1..=3 {
            finds_early(&mut voter);
            assert_eq!(voter.voted_in(), [], "with {} prevotes", node - 1);
            let prevote = (false, 1, 0, Some(header.id()));
            let prevote = signed_vote_of((&chain, 0), prevote, node, &key(node)).unwrap();
            let message = message::consensus(&chain, &prevote.encode(), None);
            voter.step(Input::Message { from: NodeId::new(node), message });
            voter.step(Input::Timer(crate::engine::timers::EARLY));
        }
        finds_early(&mut voter);
        assert!(voter.voted_in().contains(&0));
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
            notes: vec![(2, vote.encode())],
            state: Some(StateRecord::alone(1).encode(&chain)),
            ..Recovered::default()
        };
        let engine = open(&genesis, Opening { log, ..opening(&genesis, 4) });
        let mut voter = Voter { engine, out: Output::default() };
        assert!(voter.engine.consensus.is_running());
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
        let header = Header { proposer: 4, ..header_after(&voter.engine.view.mark) };
        voter.receive_proposal((4, Some(3)), &header);
        assert_eq!(voter.out.checks.len(), 1);
        voter.finds_valid();
        voter.receive_proposal((0, None), &header);
        assert_eq!(voter.voted_in(), []);
    }
}
