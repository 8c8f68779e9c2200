//! A private wrapper around Malachite's Tendermint core. Only this module uses the core, whose
//! types never appear on the wire, on disk or in the public API.
//!
//! ```text
//!   start, receive, propose, candidate, timeout ---> core ---> effects ---> actions, in order
//! ```
//!
//! Each [`Tendermint`] value runs one height. The wrapper handles the core's effects synchronously:
//! it signs and verifies itself, and turns all external work into an [`Action`]. The engine
//! performs the actions in order, so each vote is written to the journal before it is sent.

mod context;
pub(crate) mod wire;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use malachitebft_core_consensus as consensus;
use malachitebft_core_consensus::{
    Effect, Input, LivenessMsg, LocallyProposedValue, ProposedValue, Resumable, Resume,
    SignedConsensusMsg, State,
};
use malachitebft_core_types as core;
use malachitebft_core_types::{
    CertificateError, LinearTimeouts, NilOrVal, PolkaCertificate, Round, RoundCertificate,
    RoundCertificateType, SignedMessage, SignedVote, ThresholdParam, ThresholdParams, Validity,
    ValueOrigin, ValuePayload, VoteExtensionPolicy,
};
use quorate_certificate::{ChainId, Evidence, FaultModel, Signature, ValidatorSet, ValueId};
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::planted;

use self::context::{Address, Context, Height, Id, Proposal, Validators, Value, Vote};
use self::wire::WireMessage;
use crate::config::Timing;
use crate::keys::Keys;

pub(crate) use self::context::proposer_position;

/// Maximum number of rounds that a message may be ahead. Honest validators stay within this limit.
pub(crate) const ROUNDS_AHEAD: u32 = consensus::MAX_FUTURE_ROUND_LOOKAHEAD;

/// An action for the engine. Actions must be performed in order.
#[derive(Debug)]
pub(crate) enum Action {
    /// Write this valid candidate to the log, ahead of the journal records that follow.
    Persist(ValueId),
    /// Write a journal record. This node's own messages must be durable before they are sent.
    Note {
        /// The encoded record.
        note: Bytes,
        /// Whether the record is this node's own vote or proposal.
        is_own: bool,
    },
    /// Broadcast a message once earlier writes are durable. A proposal names the candidate to
    /// attach.
    Broadcast(Bytes, Option<ValueId>),
    /// A timer to set, or to cancel.
    Timer(u64, Option<Duration>),
    /// The height is decided.
    Decide {
        /// The deciding round.
        round: u32,
        /// The decided candidate.
        value: ValueId,
        /// The precommits of a quorum.
        signatures: Vec<(u64, Signature)>,
    },
    /// Store evidence of equivocation.
    Evidence(Vec<Evidence>),
    /// The engine must stop.
    Fault(String),
}

/// A consensus message: a vote, a proposal, or a polka or round certificate.
#[derive(Clone, Debug)]
pub(crate) struct ConsensusMessage(WireMessage);

/// The fields of a proposal that the engine needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Proposed {
    pub(crate) round: u32,
    /// The earlier round in which, according to the proposer, a quorum prevoted for the value. The
    /// core checks this before it votes.
    pub(crate) pol_round: Option<u32>,
    pub(crate) value: ValueId,
    pub(crate) proposer: u64,
}

impl ConsensusMessage {
    pub(crate) fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        WireMessage::decode(from).map(Self)
    }

    pub(crate) const fn height(&self) -> u64 {
        match &self.0 {
            WireMessage::Vote(vote) => vote.message.height.0,
            WireMessage::Proposal(proposal) => proposal.message.height.0,
            WireMessage::Polka(polka) => polka.height.0,
            WireMessage::Rounds(rounds) => rounds.height.0,
        }
    }

    /// Returns `(is_precommit, height, round, value)` if this message is a vote.
    pub(crate) fn vote(&self) -> Option<(bool, u64, u32, Option<ValueId>)> {
        let WireMessage::Vote(vote) = &self.0 else { return None };
        let Vote { kind, height, round, value, .. } = &vote.message;
        let is_precommit = *kind == core::VoteType::Precommit;
        Some((is_precommit, height.0, round.as_u32()?, context::signed_value(value).copied()))
    }

    pub(crate) fn encode(&self, to: &mut Writer) {
        self.0.encode(to);
    }

    /// Returns the votes in a polka or round certificate, each with its voter.
    pub(crate) fn votes_in(&self, first: usize) -> Vec<(u64, Self)> {
        let context = Context { first };
        let votes: Vec<_> = match &self.0 {
            WireMessage::Polka(polka) => polka.votes(&context).collect(),
            WireMessage::Rounds(rounds) => rounds.votes(&context).collect(),
            WireMessage::Vote(_) | WireMessage::Proposal(_) => Vec::new(),
        };
        let consensus_message =
            |vote: SignedVote<Context>| (vote.message.validator.0, Self(WireMessage::Vote(vote)));
        votes.into_iter().map(consensus_message).collect()
    }

    /// Builds a precommit from an existing signature.
    pub(crate) fn precommit(
        (height, round, value): (u64, u32, Option<ValueId>),
        node: u64,
        signature: Signature,
    ) -> Self {
        let vote = vote_of((true, height, round, value), node);
        Self(WireMessage::Vote(SignedVote::new(vote, signature)))
    }

    /// Encodes this message as a journal record.
    pub(crate) fn note(&self) -> Bytes {
        let mut to = Writer::default();
        self.0.encode(&mut to);
        to.finish()
    }

    /// Returns the proposal, if this message is one.
    pub(crate) fn proposal(&self) -> Option<Proposed> {
        let WireMessage::Proposal(proposal) = &self.0 else { return None };
        let Proposal { round, value: Value(Id(value)), pol_round, proposer, .. } =
            &proposal.message;
        Some(Proposed {
            round: round.as_u32()?,
            pol_round: pol_round.as_u32(),
            value: *value,
            proposer: proposer.0,
        })
    }

    /// Returns `(signer, signed bytes, signature)` for each signature in this message, assuming
    /// `epoch`. The decoder's limits bound their number.
    pub(crate) fn signed(&self, chain: &ChainId, epoch: u64) -> Vec<(u64, Vec<u8>, Signature)> {
        // Votes do not depend on the proposer.
        let context = Context { first: 0 };
        let votes: Vec<_> = match &self.0 {
            WireMessage::Vote(vote) => vec![vote.clone()],
            WireMessage::Proposal(proposal) => {
                let message = wire::signed_proposal(chain, epoch, &proposal.message);
                return vec![(proposal.message.proposer.0, message, proposal.signature.clone())];
            }
            WireMessage::Polka(polka) => polka.votes(&context).collect(),
            WireMessage::Rounds(rounds) => rounds.votes(&context).collect(),
        };
        let signed = votes.into_iter().map(|vote| {
            let message = wire::signed_vote(chain, epoch, &vote.message);
            (vote.message.validator.0, message, vote.signature)
        });
        signed.collect()
    }

    /// Returns the voter if this message is a vote. Validators send only their own votes.
    pub(crate) const fn voter(&self) -> Option<u64> {
        match &self.0 {
            WireMessage::Vote(vote) => Some(vote.message.validator.0),
            WireMessage::Proposal(_) | WireMessage::Polka(_) | WireMessage::Rounds(_) => None,
        }
    }
}

/// The parameters of a height.
#[derive(Clone, Debug)]
pub(crate) struct HeightParams {
    pub(crate) height: u64,
    pub(crate) node: u64,
    pub(crate) validators: ValidatorSet,
    /// The position of the round 0 proposer in the validator set.
    pub(crate) first: usize,
    pub(crate) fault_model: FaultModel,
    /// Whether this node votes.
    pub(crate) votes: bool,
}

/// The consensus instance of one height.
pub(crate) struct Tendermint {
    params: HeightParams,
    state: Option<State<Context>>,
    timing: LinearTimeouts,
    timers: BTreeSet<u64>,
    /// During replay, the hashes of the journal records, so that they are not written again.
    replayed: BTreeSet<[u8; 32]>,
    /// The core wants a candidate for this round.
    wants: Option<u32>,
    round: u32,
    /// Whether this node has precommitted to some candidate.
    precommitted: bool,
    /// The round and value of this node's latest lock. `must_broadcast_lock` is set when the proof
    /// of the lock is due to be sent.
    locked: Option<(Round, Id)>,
    must_broadcast_lock: bool,
}

impl std::fmt::Debug for Tendermint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tendermint")
            .field("height", &self.params.height)
            .field("round", &self.round)
            .field("wants", &self.wants)
            .finish_non_exhaustive()
    }
}

impl Tendermint {
    /// Begins a height.
    pub(crate) fn begin(
        params: HeightParams,
        timing: &Timing,
        keys: &mut Keys,
        actions: &mut Vec<Action>,
    ) -> Self {
        let mut tendermint = Self::new(params, timing);
        tendermint.start(keys, actions);
        tendermint
    }

    /// Restores a height from its journal, repeating this node's earlier actions and messages.
    ///
    /// # Errors
    ///
    /// The journal is malformed.
    pub(crate) fn replay(
        params: HeightParams,
        timing: &Timing,
        journal: &[Bytes],
        keys: &mut Keys,
        actions: &mut Vec<Action>,
    ) -> Result<Self, Malformed> {
        let inputs: Vec<_> =
            journal.iter().map(|note| wire::decode_note(note)).collect::<Result<_, _>>()?;
        let mut tendermint = Self::new(params, timing);
        tendermint.replayed.extend(journal.iter().map(|note| *blake3::hash(note).as_bytes()));
        if let Some(state) = &mut tendermint.state {
            state.index_wal_entries(inputs.iter());
        }
        let node = Address(tendermint.params.node);
        tendermint.precommitted = inputs.iter().any(|input| match input {
            Input::Vote(SignedMessage { message: vote, .. }) => {
                vote.validator == node && is_commitment(vote)
            }
            _ => false,
        });
        let own = inputs.iter().filter_map(|input| match input {
            Input::Vote(vote) if vote.message.validator == node => {
                Some((vote.message.kind, vote.message.round))
            }
            _ => None,
        });
        let own: Vec<_> = own.collect();
        keys.trust(true);
        tendermint.start(keys, actions);
        for input in inputs {
            if actions
                .iter()
                .any(|action| matches!(action, Action::Decide { .. } | Action::Fault(_)))
            {
                break;
            }
            tendermint.run(input, keys, actions);
        }
        keys.trust(false);
        let is_over =
            actions.iter().any(|action| matches!(action, Action::Decide { .. } | Action::Fault(_)));
        let missing = own.into_iter().find(|vote| !is_over && tendermint.may_vote_again(*vote));
        if let Some((kind, round)) = missing {
            let kind = match kind {
                core::VoteType::Prevote => "prevote",
                core::VoteType::Precommit => "precommit",
            };
            actions.push(diverged(kind, Height(tendermint.params.height), round));
        }
        tendermint.replayed.clear();
        if let Some(state) = &mut tendermint.state {
            state.reset_entries_index();
        }
        Ok(tendermint)
    }

    /// Returns whether the core could cast this vote of the current round a second time.
    ///
    /// The core compares the votes that replay produces with the journal, but does not notice a
    /// journaled vote that replay fails to produce.
    fn may_vote_again(&self, (kind, round): (core::VoteType, Round)) -> bool {
        self.state.as_ref().is_some_and(|state| {
            let last = match kind {
                core::VoteType::Prevote => &state.last_signed_prevote,
                core::VoteType::Precommit => &state.last_signed_precommit,
            };
            state.driver.round() == round && last.is_none()
        })
    }

    fn new(params: HeightParams, timing: &Timing) -> Self {
        let thresholds = match params.fault_model {
            #[cfg(quorate_planted)]
            FaultModel::Byzantine if quorate_planted::Bug::HalfIsQuorum.is_planted() => {
                ThresholdParams {
                    quorum: ThresholdParam::new(1, 2),
                    honest: ThresholdParam::new(0, 1),
                }
            }
            FaultModel::Byzantine => ThresholdParams::default(),
            // Any two majorities have a node in common, and no node lies.
            FaultModel::Crash => ThresholdParams {
                quorum: ThresholdParam::new(1, 2),
                honest: ThresholdParam::new(0, 1),
            },
        };
        let core_params = consensus::Params {
            address: Address(params.node),
            threshold_params: thresholds,
            value_payload: ValuePayload::ProposalAndParts,
            enabled: params.votes,
        };
        let (context, validators) =
            (Context { first: params.first }, Validators::new(&params.validators));
        // The engine buffers messages for later heights, because it knows their senders.
        let state = State::new(context, Height(params.height), validators, core_params, 1, 1);
        let timing = LinearTimeouts {
            propose: timing.propose,
            propose_delta: timing.longer,
            prevote: timing.prevote,
            prevote_delta: timing.longer,
            precommit: timing.precommit,
            precommit_delta: timing.longer,
            rebroadcast: timing.rebroadcast,
            max_timeout: timing.longest,
        };
        Self {
            params,
            state: Some(state),
            timing,
            timers: BTreeSet::new(),
            replayed: BTreeSet::new(),
            wants: None,
            round: 0,
            precommitted: false,
            locked: None,
            must_broadcast_lock: false,
        }
    }

    fn start(&mut self, keys: &mut Keys, actions: &mut Vec<Action>) {
        let validators = Validators::new(&self.params.validators);
        let policy = VoteExtensionPolicy::Disabled;
        let height = Height(self.params.height);
        self.run(Input::StartHeight(height, validators, false, None, policy), keys, actions);
    }

    /// Returns the current round.
    pub(crate) const fn round(&self) -> u32 {
        self.round
    }

    /// Returns the round for which this node should propose a candidate.
    pub(crate) const fn wants(&self) -> Option<u32> {
        self.wants
    }

    /// Returns whether this node has precommitted to a candidate. If so, the height may already be
    /// decided elsewhere.
    pub(crate) const fn precommitted(&self) -> bool {
        self.precommitted
    }

    /// Returns whether the core lacks this candidate.
    pub(crate) fn lacks(&self, value: &ValueId) -> bool {
        let height = Height(self.params.height);
        let known = |state: &State<Context>| {
            state.full_proposal_keeper.get_value_by_id(&height, &Id(*value)).is_some()
        };
        !self.state.as_ref().is_some_and(known)
    }

    /// Returns whether a prevote quorum (polka) is known for the proposal's value and round.
    pub(crate) fn has_polka(&self, proposed: &Proposed) -> bool {
        let (round, id) = (Round::new(proposed.round), Id(proposed.value));
        self.state.as_ref().is_some_and(|state| state.polka_certificate(round, &id).is_some())
    }

    pub(crate) fn has_timer(&self, timer: u64) -> bool {
        self.timers.contains(&timer)
    }

    /// Returns the active timers.
    pub(crate) fn timers(&self) -> impl Iterator<Item = u64> {
        self.timers.iter().copied()
    }

    /// Returns whether `proposed` comes from the proposer of its round.
    pub(crate) fn proposes(&self, proposed: &Proposed) -> bool {
        let validators = self.params.validators.validators();
        let position = proposer_position(self.params.first, proposed.round, validators.len());
        validators.get(position).is_some_and(|known| known.node == proposed.proposer)
    }

    /// Returns whether `consensus_message` is a proposal with a valid signature.
    pub(crate) fn verifies(&self, consensus_message: &ConsensusMessage, keys: &mut Keys) -> bool {
        let WireMessage::Proposal(proposal) = &consensus_message.0 else { return false };
        let signed =
            wire::signed_proposal(keys.chain(), self.params.validators.epoch(), &proposal.message);
        let validator = self.params.validators.get(proposal.message.proposer.0);
        validator.is_some_and(|known| keys.verify(&known.key, &signed, &proposal.signature))
    }

    /// Handles a consensus message for this height.
    pub(crate) fn receive(
        &mut self,
        consensus_message: ConsensusMessage,
        keys: &mut Keys,
        actions: &mut Vec<Action>,
    ) {
        let input = match consensus_message.0 {
            // The core would journal every copy of a conflicting vote, without limit.
            WireMessage::Vote(vote) if self.has_evidence_for(&vote) => return,
            WireMessage::Vote(vote) => Input::Vote(vote),
            WireMessage::Proposal(proposal) => Input::Proposal(proposal),
            // Verify certificates first. In a certificate that it does not need, the core would
            // verify every conflicting vote instead of stopping at the first forged one.
            WireMessage::Polka(polka) if self.verify_polka(&polka, keys).is_err() => return,
            WireMessage::Rounds(rounds) if self.verify_rounds(&rounds, keys).is_err() => return,
            WireMessage::Polka(polka) => Input::PolkaCertificate(polka),
            WireMessage::Rounds(rounds) => Input::RoundCertificate(rounds),
        };
        self.run(input, keys, actions);
    }

    /// Returns whether the core already has evidence of equivocation for this vote.
    fn has_evidence_for(&self, vote: &SignedVote<Context>) -> bool {
        let votes = self.state.as_ref().map(|state| state.driver.votes());
        votes.is_some_and(|votes| votes.has_equivocation_evidence(vote))
    }

    /// Proposes `value` in the round for which the core wants a candidate.
    pub(crate) fn propose(&mut self, value: ValueId, keys: &mut Keys, actions: &mut Vec<Action>) {
        let Some(round) = self.wants.take() else { return };
        let (height, round) = (Height(self.params.height), Round::new(round));
        let value = LocallyProposedValue::new(height, round, Value(Id(value)));
        self.run(Input::Propose(value), keys, actions);
    }

    /// Reports that the batch of a proposal is available, and whether it is valid.
    pub(crate) fn candidate(
        &mut self,
        proposed: Proposed,
        valid: bool,
        keys: &mut Keys,
        actions: &mut Vec<Action>,
    ) {
        let candidate = ProposedValue {
            height: Height(self.params.height),
            round: Round::new(proposed.round),
            valid_round: Round::Nil,
            proposer: Address(proposed.proposer),
            value: Value(Id(proposed.value)),
            validity: Validity::from_bool(valid),
        };
        self.run(Input::ProposedValue(candidate, ValueOrigin::Consensus), keys, actions);
    }

    /// Handles an expired timer.
    pub(crate) fn timeout(&mut self, timer: u64, keys: &mut Keys, actions: &mut Vec<Action>) {
        if self.timers.remove(&timer)
            && let Some(timeout) = wire::timeout(timer)
        {
            self.run(Input::TimeoutElapsed(timeout), keys, actions);
        }
    }

    fn run(&mut self, input: Input<Context>, keys: &mut Keys, actions: &mut Vec<Action>) {
        let Some(mut state) = self.state.take() else { return };
        let result: Result<(), consensus::Error<Context>> = consensus::process!(
            input: input,
            state: &mut state,
            metrics: &(),
            with: effect => self.effect(effect, keys, actions)
        );
        self.state = Some(state);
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
        let timer = wire::timer(core::Timeout::precommit(Round::ZERO));
        // During replay, the journal determines when each round ends.
        let is_replaying = !self.replayed.is_empty();
        let has_nil_quorum = |state: &State<Context>| {
            let (kind, nothing) = (core::VoteType::Precommit, core::Threshold::Nil);
            state.driver.votes().is_threshold_met(&Round::ZERO, kind, nothing)
        };
        if !is_replaying
            && self.timers.contains(&timer)
            && self.state.as_ref().is_some_and(has_nil_quorum)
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
        if !std::mem::take(&mut self.must_broadcast_lock) {
            return;
        }
        let (Some((round, id)), Some(state)) = (self.locked, &self.state) else { return };
        if let Some(polka) = state.polka_certificate(round, &id) {
            actions.push(broadcast(&WireMessage::Polka(polka.clone()), None));
        }
        let proposal = state.driver.proposal_and_validity_for_round_and_value(round, id);
        if let Some((proposal, Validity::Valid)) = proposal {
            actions.push(broadcast(&WireMessage::Proposal(proposal.clone()), Some(id.0)));
        }
    }

    #[allow(
        clippy::result_large_err,
        reason = "the core defines the error type, and this function never fails"
    )]
    fn effect(
        &mut self,
        effect: Effect<Context>,
        keys: &mut Keys,
        actions: &mut Vec<Action>,
    ) -> Result<Resume<Context>, consensus::Error<Context>> {
        Ok(match effect {
            Effect::CancelAllTimeouts(resume) => {
                actions.extend(
                    std::mem::take(&mut self.timers).into_iter().map(|id| Action::Timer(id, None)),
                );
                resume.resume_with(())
            }
            Effect::CancelTimeout(timeout, resume) => {
                let id = wire::timer(timeout);
                if self.timers.remove(&id) {
                    actions.push(Action::Timer(id, None));
                }
                resume.resume_with(())
            }
            Effect::ScheduleTimeout(timeout, resume) => {
                let id = wire::timer(timeout);
                #[cfg(quorate_planted)]
                if quorate_planted::Bug::WaitsForSilent.is_planted()
                    && timeout.kind == core::TimeoutKind::Propose
                {
                    return Ok(resume.resume_with(()));
                }
                self.timers.insert(id);
                actions.push(Action::Timer(id, Some(self.timing.duration_for(timeout))));
                resume.resume_with(())
            }
            Effect::StartRound(_, round, _, _, resume) => {
                self.round = round.as_u32().unwrap_or(0);
                self.wants = None;
                self.must_broadcast_lock |= self.round > 0;
                resume.resume_with(())
            }
            Effect::PublishConsensusMsg(SignedConsensusMsg::Vote(vote), resume) => {
                if let (NilOrVal::Val(id), true) =
                    (vote.message.value, is_commitment(&vote.message))
                {
                    self.precommitted = true;
                    self.locked = Some((vote.message.round, id));
                    self.must_broadcast_lock |= vote.message.round > Round::ZERO;
                }
                actions.push(broadcast(&WireMessage::Vote(vote), None));
                resume.resume_with(())
            }
            Effect::PublishConsensusMsg(SignedConsensusMsg::Proposal(proposal), resume) => {
                let value = proposal.message.value.0.0;
                actions.push(broadcast(&WireMessage::Proposal(proposal), Some(value)));
                resume.resume_with(())
            }
            Effect::PublishLivenessMsg(message, resume) => {
                let wire_message = match message {
                    LivenessMsg::Vote(vote) => WireMessage::Vote(vote),
                    LivenessMsg::PolkaCertificate(polka) => WireMessage::Polka(polka),
                    LivenessMsg::SkipRoundCertificate(rounds) => WireMessage::Rounds(rounds),
                };
                actions.push(broadcast(&wire_message, None));
                resume.resume_with(())
            }
            Effect::RepublishVote(vote, resume) => {
                actions.push(broadcast(&WireMessage::Vote(vote), None));
                resume.resume_with(())
            }
            Effect::RepublishRoundCertificate(rounds, resume) => {
                actions.push(broadcast(&WireMessage::Rounds(rounds), None));
                resume.resume_with(())
            }
            Effect::GetValue(_, round, _, resume) => {
                self.wants = round.as_u32();
                resume.resume_with(())
            }
            // Every proposal is already sent with its batch.
            Effect::RestreamProposal(.., resume) => resume.resume_with(()),
            // Heights fetched during catch-up bypass the core.
            Effect::CertVerifiedSyncValue(_, _, resume) => resume.resume_with(()),
            Effect::CertRejectedSyncValue(_, _, _, resume) => resume.resume_with(()),
            Effect::SignVote(vote, resume) => {
                #[cfg(quorate_planted)]
                let vote = match (vote.kind, self.locked, kept(actions)) {
                    (core::VoteType::Prevote, Some(_), Some(value))
                        if quorate_planted::Bug::LockIgnored.is_planted() =>
                    {
                        Vote { value: NilOrVal::Val(Id(value)), ..vote }
                    }
                    _ => vote,
                };
                let bytes = wire::signed_vote(keys.chain(), self.params.validators.epoch(), &vote);
                match keys.sign(&bytes) {
                    Some(signature) => resume.resume_with(SignedMessage::new(vote, signature)),
                    // The core does not expect this value, so it aborts the current input.
                    None => Resume::Continue,
                }
            }
            Effect::SignProposal(proposal, resume) => {
                let epoch = self.params.validators.epoch();
                let bytes = wire::signed_proposal(keys.chain(), epoch, &proposal);
                match keys.sign(&bytes) {
                    Some(signature) => resume.resume_with(SignedMessage::new(proposal, signature)),
                    None => Resume::Continue,
                }
            }
            Effect::VerifySignature(message, key, resume) => {
                let epoch = self.params.validators.epoch();
                let bytes = match &message.message {
                    consensus::ConsensusMsg::Vote(vote) => {
                        wire::signed_vote(keys.chain(), epoch, vote)
                    }
                    consensus::ConsensusMsg::Proposal(proposal) => {
                        wire::signed_proposal(keys.chain(), epoch, proposal)
                    }
                };
                let is_valid = keys.verify(&key, &bytes, &message.signature);
                planted!(VotesUnverified, is_valid = true);
                resume.resume_with(is_valid)
            }
            Effect::VerifyCommitCertificate(certificate, _, _, resume) => {
                let core::CommitCertificate { height, round, value_id, commit_signatures } =
                    certificate;
                let votes = commit_signatures.into_iter().map(|signed| {
                    let kind = core::VoteType::Precommit;
                    let (value, validator) = (NilOrVal::Val(value_id), signed.address);
                    SignedVote::new(
                        Vote { kind, height, round, value, validator },
                        signed.signature,
                    )
                });
                resume.resume_with(self.verify_votes(votes.collect(), RequiredPower::Quorum, keys))
            }
            // The engine never gives the core an extended certificate.
            Effect::VerifyExtendedCommitCertificate(_, _, _, _, resume) => {
                resume.resume_with(Err(CertificateError::VerificationError(None)))
            }
            Effect::VerifyPolkaCertificate(polka, _, _, resume) => {
                resume.resume_with(self.verify_polka(&polka, keys))
            }
            Effect::VerifyRoundCertificate(rounds, _, _, resume) => {
                resume.resume_with(self.verify_rounds(&rounds, keys))
            }
            Effect::WalAppend(_, input, resume) => {
                self.note(&input, actions);
                resume.resume_with(())
            }
            Effect::ExtendVote(.., resume) => resume.resume_with(None),
            Effect::VerifyVoteExtension(.., resume) => resume.resume_with(Ok(())),
            Effect::Decide(certificate, _, resume) => {
                let core::CommitCertificate { round, value_id, commit_signatures, .. } =
                    certificate;
                let signatures = commit_signatures
                    .into_iter()
                    .map(|signed| (signed.address.0, signed.signature))
                    .collect();
                let round = round.as_u32().unwrap_or(0);
                actions.push(Action::Decide { round, value: value_id.0, signatures });
                resume.resume_with(())
            }
            Effect::Finalize(_, _, found, resume) => {
                let found = self.evidence_of(found);
                if !found.is_empty() {
                    actions.push(Action::Evidence(found));
                }
                resume.resume_with(())
            }
        })
    }

    fn note(&mut self, input: &Input<Context>, actions: &mut Vec<Action>) {
        let Some(note) = wire::encode_note(input) else { return };
        if let Input::ProposedValue(ProposedValue { value, validity: Validity::Valid, .. }, _) =
            input
        {
            actions.push(Action::Persist(value.0.0));
        }
        // Journal a repeated message again. The core forgets old rounds when it locks, so the
        // repeat may have changed its state.
        if !self.replayed.contains(blake3::hash(&note).as_bytes()) {
            let node = Address(self.params.node);
            let is_own = match input {
                Input::Vote(vote) => vote.message.validator == node,
                Input::Proposal(proposal) => proposal.message.proposer == node,
                _ => false,
            };
            actions.push(Action::Note { note, is_own });
        }
    }

    /// Takes the evidence collected so far, for a height that the local core does not finish.
    pub(crate) fn take_evidence(&mut self) -> Vec<Evidence> {
        let Some(state) = &mut self.state else { return Vec::new() };
        let found = consensus::MisbehaviorEvidence {
            proposals: state.driver.take_proposal_evidence(),
            votes: state.driver.take_vote_evidence(),
        };
        self.evidence_of(found)
    }

    fn evidence_of(&self, found: consensus::MisbehaviorEvidence<Context>) -> Vec<Evidence> {
        let epoch = self.params.validators.epoch();
        let position =
            |height: Height, round: Round| (epoch, height.0, round.as_u32().unwrap_or(0));
        let mut evidence = Vec::new();
        for (validator, pairs) in found.votes {
            for (one, other) in pairs {
                let at = position(one.message.height, one.message.round);
                let kind = context::signed_kind(one.message.kind);
                let vote = |vote: SignedVote<Context>| {
                    (context::signed_value(&vote.message.value).copied(), vote.signature)
                };
                let votes = [vote(one), vote(other)];
                evidence.extend(Evidence::votes(at, validator.0, kind, votes));
            }
        }
        for (validator, pairs) in &found.proposals {
            for (one, other) in pairs {
                let at = position(one.message.height, one.message.round);
                let proposal = |it: &core::SignedProposal<Context>| {
                    let Proposal { value: Value(Id(value)), pol_round, .. } = it.message;
                    (pol_round.as_u32(), value, it.signature.clone())
                };
                let proposals = [proposal(one), proposal(other)];
                evidence.extend(Evidence::proposals(at, validator.0, proposals));
            }
        }
        evidence
    }

    fn verify_polka(
        &self,
        polka: &PolkaCertificate<Context>,
        keys: &mut Keys,
    ) -> Result<(), CertificateError<Context>> {
        let votes = polka.votes(&Context { first: self.params.first }).collect();
        self.verify_votes(votes, RequiredPower::Quorum, keys)
    }

    fn verify_rounds(
        &self,
        rounds: &RoundCertificate<Context>,
        keys: &mut Keys,
    ) -> Result<(), CertificateError<Context>> {
        let votes: Vec<_> = rounds.votes(&Context { first: self.params.first }).collect();
        let needed = match rounds.cert_type {
            RoundCertificateType::Precommit => {
                let prevote =
                    |vote: &&SignedVote<Context>| vote.message.kind == core::VoteType::Prevote;
                if let Some(vote) = votes.iter().find(prevote) {
                    return Err(CertificateError::InvalidVoteType(vote.message.validator));
                }
                RequiredPower::Quorum
            }
            RoundCertificateType::Skip => RequiredPower::Honest,
        };
        self.verify_votes(votes, needed, keys)
    }

    /// Checks that the votes are valid, come from distinct validators, and have the needed power.
    fn verify_votes(
        &self,
        votes: Vec<SignedVote<Context>>,
        needed: RequiredPower,
        keys: &mut Keys,
    ) -> Result<(), CertificateError<Context>> {
        let validators = &self.params.validators;
        let mut voted = BTreeSet::new();
        let mut signed = 0;
        for vote in &votes {
            let address = vote.message.validator;
            if !voted.insert(address) {
                return Err(CertificateError::DuplicateVote(address));
            }
            let Some(validator) = validators.get(address.0) else {
                return Err(CertificateError::UnknownValidator(address));
            };
            signed += validator.power;
        }
        let (model, total) = (self.params.fault_model, validators.total_power());
        let is_enough = match needed {
            RequiredPower::Quorum => model.is_quorum(signed, total),
            RequiredPower::Honest => model.has_honest(signed, total),
        };
        if !is_enough {
            return Err(CertificateError::NotEnoughVotingPower { signed, total, expected: total });
        }
        for vote in &votes {
            let bytes = wire::signed_vote(keys.chain(), validators.epoch(), &vote.message);
            let key = validators.get(vote.message.validator.0).map(|known| &known.key);
            if !key.is_some_and(|key| keys.verify(key, &bytes, &vote.signature)) {
                return Err(CertificateError::VerificationError(None));
            }
        }
        Ok(())
    }
}

/// Returns the id of the propose timer of `round`.
pub(crate) fn propose_timer(round: u32) -> u64 {
    wire::timer(core::Timeout::propose(Round::new(round)))
}

/// How much power a certificate of the core needs.
#[derive(Clone, Copy, Debug)]
enum RequiredPower {
    Quorum,
    Honest,
}

/// Returns the round and value if the journal record is a non-nil precommit by `node`.
pub(crate) fn commitment_of(node: u64, note: &[u8]) -> Result<Option<(u32, ValueId)>, Malformed> {
    let Input::Vote(SignedMessage { message: vote, .. }) = wire::decode_note(note)? else {
        return Ok(None);
    };
    let is_own = vote.validator == Address(node) && is_commitment(&vote);
    Ok(match vote.value {
        NilOrVal::Val(Id(value)) if is_own => Some((vote.round.as_u32().unwrap_or(0), value)),
        _ => None,
    })
}

fn is_commitment(vote: &Vote) -> bool {
    vote.kind == core::VoteType::Precommit && matches!(vote.value, NilOrVal::Val(_))
}

/// Returns the last candidate that was found valid in this step.
#[cfg(quorate_planted)]
fn kept(actions: &[Action]) -> Option<ValueId> {
    actions.iter().rev().find_map(|action| match action {
        Action::Persist(value) => Some(*value),
        _ => None,
    })
}

fn broadcast(wire_message: &WireMessage, carries: Option<ValueId>) -> Action {
    let mut to = Writer::default();
    wire_message.encode(&mut to);
    Action::Broadcast(to.finish(), carries)
}

fn vote_of(
    (is_precommit, height, round, value): (bool, u64, u32, Option<ValueId>),
    node: u64,
) -> Vote {
    Vote {
        kind: if is_precommit { core::VoteType::Precommit } else { core::VoteType::Prevote },
        height: Height(height),
        round: Round::new(round),
        value: value.map_or(NilOrVal::Nil, |value| NilOrVal::Val(Id(value))),
        validator: Address(node),
    }
}

/// Returns the fault for a journaled message of this node that replay does not reproduce.
fn diverged(kind: &str, height: Height, round: Round) -> Action {
    Action::Fault(format!(
        "replaying the journal of height {height} does not reproduce the recorded {kind} of round \
         {round}, so this node must not vote again. Its log was modified, or written by another \
         version; remove the node, empty its directory, and add it again with a new key"
    ))
}

/// Returns a vote signed with `key`.
pub(crate) fn signed_vote_of(
    (chain, epoch): (&ChainId, u64),
    what: (bool, u64, u32, Option<ValueId>),
    node: u64,
    key: &quorate_certificate::SigningKey,
) -> Option<ConsensusMessage> {
    let vote = vote_of(what, node);
    let signature = key.sign(&wire::signed_vote(chain, epoch, &vote)).ok()?;
    Some(ConsensusMessage(WireMessage::Vote(SignedVote::new(vote, signature))))
}

/// Returns a proposal signed with `key`, with an optional proof-of-lock round.
pub(crate) fn signed_proposal_of(
    (chain, epoch): (&ChainId, u64),
    (height, round, pol_round, value): (u64, u32, Option<u32>, ValueId),
    node: u64,
    key: &quorate_certificate::SigningKey,
) -> Option<ConsensusMessage> {
    let proposal = Proposal {
        height: Height(height),
        round: Round::new(round),
        value: Value(Id(value)),
        pol_round: pol_round.map_or(Round::Nil, Round::new),
        proposer: Address(node),
    };
    let signature = key.sign(&wire::signed_proposal(chain, epoch, &proposal)).ok()?;
    Some(ConsensusMessage(WireMessage::Proposal(SignedMessage::new(proposal, signature))))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use malachitebft_core_types::{PolkaSignature, RoundSignature};
    use quorate_certificate::{Genesis, Scheme, SigningKey, Validator};

    use super::*;
    use crate::config::QuorumConfig;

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
            let height = Tendermint::begin(params(&validators), &timing, &mut keys, &mut actions);
            let (journal, votes) = (Vec::new(), Vec::new());
            let mut node = Self { chain, validators, keys, height, journal, votes };
            node.perform(actions);
            node
        }

        fn restart(&mut self) {
            let (timing, mut actions) = (QuorumConfig::default().check().unwrap(), Vec::new());
            let params = params(&self.validators);
            let height =
                Tendermint::replay(params, &timing, &self.journal, &mut self.keys, &mut actions);
            self.height = height.unwrap();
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
            self.height.timeout(wire::timer(timeout), &mut self.keys, &mut actions);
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
            votes: true,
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
            let params = params(&node.validators);
            Tendermint::replay(params, &timing, lines, &mut node.keys, &mut actions).unwrap();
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
