//! The consensus instance of one height, which passes inputs to the core.

use std::fmt;

use malachitebft_core_consensus as consensus;
use malachitebft_core_consensus::{Input, LocallyProposedValue, ProposedValue, State};
use malachitebft_core_types as core;
use malachitebft_core_types::{Round, Validity, ValueOrigin, VoteExtensionPolicy};
use quorate_certificate::{Evidence, ValueId};

use super::action::Action;
use super::certificates::{verify_polka, verify_rounds};
use super::context::{Address, Context, Height, Id, Validators, Value, proposer_position};
use super::effects::{Effects, broadcast};
use super::evidence::evidence_of;
use super::journal::{Journal, Replayed, diverged};
use super::message::{ConsensusMessage, Proposed};
use super::params::HeightParams;
use super::timers::{propose_timer, timer_of};
use super::wire::{self, WireMessage};
use crate::config::Timing;
use crate::keys::Keys;

/// Maximum number of rounds that a message may be ahead. Honest validators stay within this limit.
pub(crate) const ROUNDS_AHEAD: u32 = consensus::MAX_FUTURE_ROUND_LOOKAHEAD;

/// The consensus instance of one height.
pub(crate) struct Tendermint {
    state: State<Context>,
    effects: Effects,
}

impl fmt::Debug for Tendermint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tendermint")
            .field("height", &self.effects.params.height)
            .field("round", &self.effects.round)
            .field("wanted_round", &self.effects.wanted_round)
            .finish_non_exhaustive()
    }
}

/// Queries.
impl Tendermint {
    /// Returns the current round.
    pub(crate) const fn round(&self) -> u32 {
        self.effects.round
    }

    /// Returns whether this node should propose a candidate now.
    pub(crate) const fn wants_value(&self) -> bool {
        self.effects.wanted_round.is_some()
    }

    /// Returns whether this node has precommitted to a candidate. If so, the height may already be
    /// decided elsewhere.
    pub(crate) const fn has_precommitted(&self) -> bool {
        self.effects.has_precommitted
    }

    /// Returns whether this node is still waiting for the proposal of round 0.
    pub(crate) fn awaits_first_proposal(&self) -> bool {
        self.effects.timers.is_active(propose_timer(0))
    }

    /// Returns the active timers.
    pub(crate) fn timers(&self) -> impl Iterator<Item = u64> {
        self.effects.timers.active()
    }

    /// Returns whether the core lacks this candidate.
    pub(crate) fn lacks(&self, value: &ValueId) -> bool {
        self.state.full_proposal_keeper.get_value_by_id(&self.height(), &Id(*value)).is_none()
    }

    /// Returns whether a prevote quorum (polka) is known for the proposal's value and round.
    pub(crate) fn has_polka(&self, proposed: &Proposed) -> bool {
        self.state.polka_certificate(Round::new(proposed.round), &Id(proposed.value)).is_some()
    }

    /// Returns whether `proposed` comes from the proposer of its round.
    pub(crate) fn is_from_proposer(&self, proposed: &Proposed) -> bool {
        let HeightParams { validators, first, .. } = &self.effects.params;
        let position = proposer_position(*first, proposed.round, validators.validators().len());
        validators.validators().get(position).is_some_and(|known| known.node == proposed.proposer)
    }

    /// Returns whether `message` is a proposal with a valid signature.
    pub(crate) fn is_signed_proposal(&self, message: &ConsensusMessage, keys: &Keys) -> bool {
        let WireMessage::Proposal(proposal) = &message.0 else { return false };
        let validators = &self.effects.params.validators;
        let signed = wire::signed_proposal(keys.chain(), validators.epoch(), &proposal.message);
        let proposer = validators.get(proposal.message.proposer.0);
        proposer.is_some_and(|known| keys.verify(&known.key, &signed, &proposal.signature))
    }

    const fn height(&self) -> Height {
        Height(self.effects.params.height)
    }
}

/// Inputs. Each appends the work for the engine to `actions`.
impl Tendermint {
    /// Creates an instance, whose first input must be [`start`](Self::start) or
    /// [`replay`](Self::replay).
    pub(crate) fn new(params: HeightParams, timing: &Timing) -> Self {
        Self { state: params.initial_state(), effects: Effects::new(params, timing) }
    }

    /// Starts round 0.
    pub(crate) fn start(&mut self, keys: &mut Keys, actions: &mut Vec<Action>) {
        let validators = Validators::new(&self.effects.params.validators);
        let policy = VoteExtensionPolicy::Disabled;
        self.run(Input::StartHeight(self.height(), validators, false, None, policy), keys, actions);
    }

    /// Restores the height from its journal, repeating this node's earlier actions and messages.
    pub(crate) fn replay(&mut self, journal: Journal, keys: &mut Keys, actions: &mut Vec<Action>) {
        let own_votes: Vec<_> = journal.votes_of(self.effects.params.node).cloned().collect();
        self.effects.has_precommitted = own_votes.iter().any(|vote| vote.commitment().is_some());
        self.effects.replayed = journal.replayed;
        self.state.index_wal_entries(journal.inputs.iter());
        keys.trust(true);
        self.start(keys, actions);
        for input in journal.inputs {
            if is_over(actions) {
                break;
            }
            self.run(input, keys, actions);
        }
        keys.trust(false);
        if !is_over(actions)
            && let Some(vote) = own_votes.iter().find(|it| self.may_vote_again(it.kind, it.round))
        {
            let kind = match vote.kind {
                core::VoteType::Prevote => "prevote",
                core::VoteType::Precommit => "precommit",
            };
            actions.push(diverged(kind, self.height(), vote.round));
        }
        self.effects.replayed = Replayed::default();
        self.state.reset_entries_index();
    }

    /// Handles a consensus message for this height.
    pub(crate) fn receive(
        &mut self,
        message: ConsensusMessage,
        keys: &mut Keys,
        actions: &mut Vec<Action>,
    ) {
        let (params, votes) = (&self.effects.params, self.state.driver.votes());
        let input = match message.0 {
            // The core would journal every copy of a conflicting vote, without limit.
            WireMessage::Vote(vote) if votes.has_equivocation_evidence(&vote) => return,
            WireMessage::Vote(vote) => Input::Vote(vote),
            WireMessage::Proposal(proposal) => Input::Proposal(proposal),
            // Verify certificates first. In a certificate that it does not need, the core would
            // verify every conflicting vote instead of stopping at the first forged one.
            WireMessage::Polka(polka) if verify_polka(&polka, params, keys).is_err() => return,
            WireMessage::Rounds(rounds) if verify_rounds(&rounds, params, keys).is_err() => return,
            WireMessage::Polka(polka) => Input::PolkaCertificate(polka),
            WireMessage::Rounds(rounds) => Input::RoundCertificate(rounds),
        };
        self.run(input, keys, actions);
    }

    /// Proposes `value` in the round for which the core wants a candidate.
    pub(crate) fn propose(&mut self, value: ValueId, keys: &mut Keys, actions: &mut Vec<Action>) {
        let Some(round) = self.effects.wanted_round.take() else { return };
        let value = LocallyProposedValue::new(self.height(), Round::new(round), Value(Id(value)));
        self.run(Input::Propose(value), keys, actions);
    }

    /// Reports that the batch of a proposal is available, and whether it is valid.
    pub(crate) fn candidate(
        &mut self,
        proposed: Proposed,
        is_valid: bool,
        keys: &mut Keys,
        actions: &mut Vec<Action>,
    ) {
        let candidate = ProposedValue {
            height: self.height(),
            round: Round::new(proposed.round),
            valid_round: Round::Nil,
            proposer: Address(proposed.proposer),
            value: Value(Id(proposed.value)),
            validity: Validity::from_bool(is_valid),
        };
        self.run(Input::ProposedValue(candidate, ValueOrigin::Consensus), keys, actions);
    }

    /// Handles an expired timer.
    pub(crate) fn timeout(&mut self, timer: u64, keys: &mut Keys, actions: &mut Vec<Action>) {
        if let Some(timeout) = self.effects.timers.expire(timer) {
            self.run(Input::TimeoutElapsed(timeout), keys, actions);
        }
    }

    /// Takes the evidence collected so far, for a height that the local core does not finish.
    pub(crate) fn take_evidence(&mut self) -> Vec<Evidence> {
        let found = consensus::MisbehaviorEvidence {
            proposals: self.state.driver.take_proposal_evidence(),
            votes: self.state.driver.take_vote_evidence(),
        };
        evidence_of(found, self.effects.params.validators.epoch())
    }

    fn run(&mut self, input: Input<Context>, keys: &mut Keys, actions: &mut Vec<Action>) {
        let Self { state, effects } = self;
        let result: Result<(), consensus::Error<Context>> = consensus::process!(
            input: input,
            state: state,
            metrics: &(),
            with: effect => effects.handle(effect, keys, actions)
        );
        self.broadcast_lock(actions);
        match result {
            Ok(()) => self.end_first_round_early(keys, actions),
            Err(consensus::Error::ReplayDivergence(kind, height, round)) => {
                actions.push(diverged(&kind.to_string(), height, round));
            }
            Err(error) => match keys.fault() {
                Some(fault) => actions.push(Action::Fault(fault)),
                // A peer's message is inconsistent with the core's state. Ignore the message.
                None => drop(error),
            },
        }
    }

    /// Ends round 0 as soon as a quorum has precommitted nil.
    ///
    /// The round can no longer decide, so a failed proposer costs one timeout instead of two. Later
    /// rounds wait for the timeout, which resynchronizes validators that a Byzantine validator
    /// keeps apart (Tendermint, line 47).
    fn end_first_round_early(&mut self, keys: &mut Keys, actions: &mut Vec<Action>) {
        let timer = timer_of(core::Timeout::precommit(Round::ZERO));
        // During replay, the journal determines when each round ends.
        let is_replaying = !self.effects.replayed.is_empty();
        let (kind, nil) = (core::VoteType::Precommit, core::Threshold::Nil);
        if !is_replaying
            && self.effects.timers.is_active(timer)
            && self.state.driver.votes().is_threshold_met(&Round::ZERO, kind, nil)
        {
            actions.push(Action::Timer(timer, None));
            self.timeout(timer, keys, actions);
        }
    }

    /// Broadcasts the polka and proposal that this node is locked on.
    ///
    /// A Byzantine validator may have revealed the polka only to this node. The others would then
    /// propose values that this node cannot vote for, until its own turn. Nothing is sent for a
    /// height that ends in round 0. The core does the same, but only from its tenth round on.
    fn broadcast_lock(&mut self, actions: &mut Vec<Action>) {
        let Some((round, id)) = self.effects.take_lock_to_broadcast() else { return };
        let mut voters = Vec::new();
        if let Some(polka) = self.state.polka_certificate(round, &id) {
            voters.extend(polka.polka_signatures.iter().map(|it| it.address.0));
            actions.push(broadcast(&WireMessage::Polka(polka.clone())));
        }
        let proposal = self.state.driver.proposal_and_validity_for_round_and_value(round, id);
        if let Some((proposal, Validity::Valid)) = proposal {
            actions.push(Action::Relay(
                WireMessage::Proposal(proposal.clone()).encode(),
                id.0,
                voters,
            ));
        }
    }

    /// Returns whether the core could cast this vote of the current round a second time.
    ///
    /// The core compares the votes that replay produces with the journal, but does not notice a
    /// journaled vote that replay fails to produce.
    fn may_vote_again(&self, kind: core::VoteType, round: Round) -> bool {
        let last = match kind {
            core::VoteType::Prevote => &self.state.last_signed_prevote,
            core::VoteType::Precommit => &self.state.last_signed_precommit,
        };
        self.state.driver.round() == round && last.is_none()
    }
}

/// Returns whether `actions` end the height.
fn is_over(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::Decide { .. } | Action::Fault(_)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use malachitebft_core_types::{
        NilOrVal, PolkaCertificate, PolkaSignature, RoundCertificate, RoundCertificateType,
        RoundSignature, SignedMessage, SignedVote,
    };
    use quorate_certificate::{
        ChainId, FaultModel, Genesis, Scheme, SigningKey, Validator, ValidatorSet,
    };
    use quorate_driver_api::codec::Reader;

    use super::*;
    use crate::config::QuorumConfig;
    use crate::tendermint::context::Proposal;
    use crate::tendermint::signed_vote_of;

    const VALUE: ValueId = [7; 32];

    fn key(node: u64) -> SigningKey {
        SigningKey::from_bytes(&[vec![1], vec![node as u8; 32]].concat()).unwrap()
    }

    /// The last of four validators at height 1, across restarts.
    struct Node {
        chain: ChainId,
        validators: ValidatorSet,
        keys: Keys,
        height: Tendermint,
        journal: Vec<Bytes>,
        /// The votes sent, as `(is_precommit, round, value)`.
        votes: Vec<(bool, u32, Option<ValueId>)>,
        /// The last relayed value, and the validators that need no copy of its batch.
        relayed: Option<(ValueId, Vec<u64>)>,
    }

    impl Node {
        fn new() -> Self {
            let validator = |node| Validator { node, power: 1, key: key(node).public().clone() };
            let (model, scheme) = (FaultModel::Byzantine, Scheme::Ed25519);
            let all = (1..=4).map(validator).collect();
            let genesis = Genesis::new([7; 16], model, scheme, 500, all).unwrap();
            let (chain, validators) = (genesis.chain(0), genesis.validators().clone());
            let mut keys = Keys::new(chain, Arc::new(key(4)), None, Arc::default());
            let (timing, mut actions) = (QuorumConfig::default().check().unwrap(), Vec::new());
            let mut height = Tendermint::new(params(&validators), &timing);
            height.start(&mut keys, &mut actions);
            let (journal, votes) = (Vec::new(), Vec::new());
            let mut node = Self { chain, validators, keys, height, journal, votes, relayed: None };
            node.perform(actions);
            node
        }

        fn restart(&mut self) {
            let (timing, mut actions) = (QuorumConfig::default().check().unwrap(), Vec::new());
            self.height = Tendermint::new(params(&self.validators), &timing);
            self.height.replay(
                Journal::decode(&self.journal).unwrap(),
                &mut self.keys,
                &mut actions,
            );
            let lines = self.journal.len();
            self.perform(actions);
            assert_eq!(self.journal.len(), lines, "replay must not journal records again");
        }

        fn perform(&mut self, actions: Vec<Action>) {
            for action in actions {
                match action {
                    Action::Note { note, .. } => self.journal.push(note),
                    Action::Broadcast(consensus_message, _) => {
                        let vote = ConsensusMessage::decode(&mut Reader::new(&consensus_message))
                            .unwrap()
                            .vote();
                        let vote =
                            vote.map(|(is_precommit, _, round, it)| (is_precommit, round, it));
                        self.votes.extend(vote);
                    }
                    Action::Relay(_, value, holders) => self.relayed = Some((value, holders)),
                    Action::Fault(reason) => panic!("{reason}"),
                    _ => {}
                }
            }
        }

        fn receive(&mut self, wire_message: WireMessage) {
            let mut actions = Vec::new();
            self.height.receive(ConsensusMessage(wire_message), &mut self.keys, &mut actions);
            self.perform(actions);
        }

        fn timeout(&mut self, timeout: core::Timeout) {
            let mut actions = Vec::new();
            self.height.timeout(timer_of(timeout), &mut self.keys, &mut actions);
            self.perform(actions);
        }

        fn vote(&self, node: u64, what: (bool, u32, Option<ValueId>)) -> SignedVote<Context> {
            let (is_precommit, round, value) = what;
            let what = (is_precommit, 1, round, value);
            match signed_vote_of((&self.chain, 0), what, node, &key(node)).unwrap().0 {
                WireMessage::Vote(vote) => vote,
                _ => panic!("it is a vote"),
            }
        }

        /// Delivers this vote from nodes 1 and 2.
        fn receive_votes(&mut self, what: (bool, u32, Option<ValueId>)) {
            for node in [1, 2] {
                self.receive(WireMessage::Vote(self.vote(node, what)));
            }
        }

        /// Delivers a round 0 polka for `VALUE`, signed by all other validators.
        fn receive_polka(&mut self) {
            let sign = |node| {
                let vote = self.vote(node, (false, 0, Some(VALUE)));
                PolkaSignature::new(Address(node), vote.signature)
            };
            self.receive(WireMessage::Polka(PolkaCertificate {
                height: Height(1),
                round: Round::ZERO,
                value_id: Id(VALUE),
                polka_signatures: (1..=3).map(sign).collect(),
            }));
        }

        /// Delivers a proposal of `VALUE` in `round`, with proof-of-lock round 0.
        fn receive_proposal(&mut self, round: u32) {
            let proposer = u64::from(round) + 1;
            let message = Proposal {
                height: Height(1),
                round: Round::new(round),
                value: Value(Id(VALUE)),
                pol_round: Round::ZERO,
                proposer: Address(proposer),
            };
            let signed = wire::signed_proposal(&self.chain, 0, &message);
            let signature = key(proposer).sign(&signed).unwrap();
            self.receive(WireMessage::Proposal(SignedMessage::new(message, signature)));
        }
    }

    fn params(validators: &ValidatorSet) -> HeightParams {
        HeightParams {
            height: 1,
            node: 4,
            validators: validators.clone(),
            first: 0,
            fault_model: FaultModel::Byzantine,
        }
    }

    /// The core forgets old rounds when it locks, so a repeated message changes its state again.
    #[test]
    fn message_repeated_after_lock_survives_restart() {
        let mut node = Node::new();
        let round = Round::new;
        node.timeout(core::Timeout::propose(round(0)));
        node.receive_polka();
        node.timeout(core::Timeout::prevote(round(0)));
        node.receive_votes((true, 0, None));
        node.timeout(core::Timeout::precommit(round(0)));

        node.receive_proposal(1);
        let proposed = Proposed { round: 1, pol_round: Some(0), value: VALUE, proposer: 2 };
        let mut actions = Vec::new();
        node.height.candidate(proposed, true, &mut node.keys, &mut actions);
        node.perform(actions);
        node.receive_votes((false, 1, Some(VALUE)));
        assert_eq!(node.votes.last(), Some(&(true, 1, Some(VALUE))), "it has locked itself");
        node.receive_votes((true, 1, None));
        node.timeout(core::Timeout::precommit(round(1)));
        let (value, mut holders) = node.relayed.take().unwrap();
        holders.sort_unstable();
        assert_eq!((value, holders), (VALUE, vec![1, 2, 4]), "only node 3 may lack the batch");

        // The next proposer has seen only the polka of round 0.
        node.receive_polka();
        node.receive_proposal(2);
        let vote = (false, 2, Some(VALUE));
        assert_eq!(node.votes.last(), Some(&vote));
        node.restart();
        node.timeout(core::Timeout::propose(round(2)));
        let of_round: Vec<_> = node.votes.iter().filter(|it| (it.0, it.1) == (false, 2)).collect();
        assert!(of_round.iter().all(|it| **it == vote), "{of_round:?}");
    }

    /// Otherwise the node could vote twice in one round.
    #[test]
    fn a_vote_that_does_not_follow_from_the_journal_is_a_fault() {
        let mut node = Node::new();
        node.timeout(core::Timeout::propose(Round::ZERO));
        assert_eq!(node.votes, [(false, 0, None)]);
        for (lines, is_fault) in [(&node.journal[..], false), (&node.journal[1..], true)] {
            let (timing, mut actions) = (QuorumConfig::default().check().unwrap(), Vec::new());
            let mut height = Tendermint::new(params(&node.validators), &timing);
            height.replay(Journal::decode(lines).unwrap(), &mut node.keys, &mut actions);
            let fault = actions.iter().find_map(|action| match action {
                Action::Fault(reason) => Some(reason.as_str()),
                _ => None,
            });
            let is_reported =
                fault.is_some_and(|reason| reason.contains("recorded prevote of round 0"));
            assert_eq!((fault.is_some(), is_reported), (is_fault, is_fault), "{fault:?}");
        }
    }

    /// The core would verify every conflicting vote in the certificate.
    #[test]
    fn invalid_certificate_costs_at_most_one_verification() {
        let mut node = Node::new();
        node.timeout(core::Timeout::propose(Round::ZERO));
        for voter in 1..=3 {
            node.receive(WireMessage::Vote(node.vote(voter, (true, 0, None))));
        }
        assert_eq!(node.height.round(), 1);
        let before = node.keys.cache().len();
        let made_up = |number| RoundSignature {
            vote_type: core::VoteType::Precommit,
            value_id: NilOrVal::Val(Id([number; 32])),
            address: Address(1),
            signature: key(2).sign(&[number]).unwrap(),
        };
        node.receive(WireMessage::Rounds(RoundCertificate {
            height: Height(1),
            round: Round::ZERO,
            cert_type: RoundCertificateType::Precommit,
            round_signatures: (0..100).map(made_up).collect(),
        }));
        assert!(node.keys.cache().len() <= before + 1, "{}", node.keys.cache().len() - before);
    }

    #[test]
    fn repeated_conflicting_vote_is_journaled_once() {
        let mut node = Node::new();
        node.receive(WireMessage::Vote(node.vote(1, (false, 0, None))));
        let second = node.vote(1, (false, 0, Some(VALUE)));
        let lines = node.journal.len();
        for _ in 0..100 {
            node.receive(WireMessage::Vote(second.clone()));
        }
        assert_eq!(node.journal.len(), lines + 1);
        assert_eq!(node.height.take_evidence().len(), 1);
    }
}
