//! Fixtures for the engine's unit tests.

use std::sync::Arc;

use quorate_certificate::{
    BodyKind, Certificate, FaultModel, Genesis, Header, Scheme, SigningKey, Validator, VoteType,
    body_hash, vote_bytes,
};
use quorate_driver_api::{Body, Engine, Input, Opening, Output, Recovered, Verdict};
use quorate_replicator::{GroupId, NodeId};

use super::QuorumEngine;
use super::view::View;
use super::voting_status::VotingStatus;
use crate::keys::Keys;
use crate::mark::Mark;
use crate::message::{self, PeerMessage};
use crate::state_record::StateRecord;
use crate::tendermint::signed_proposal_of;
use crate::{QuorumConfig, Setup};

pub(super) fn key(node: u64) -> SigningKey {
    SigningKey::from_bytes(&[vec![1], vec![node as u8; 32]].concat()).unwrap()
}

/// Returns a genesis in which `nodes` have equal power.
pub(crate) fn genesis(model: FaultModel, nodes: impl IntoIterator<Item = u64>) -> Genesis {
    genesis_with(model, nodes.into_iter().map(|node| (node, 1)))
}

/// Returns a genesis with the given `(node, power)` pairs.
pub(super) fn genesis_with(
    model: FaultModel,
    powers: impl IntoIterator<Item = (u64, u64)>,
) -> Genesis {
    let validator = |(node, power)| Validator { node, power, key: key(node).public().clone() };
    let validators = powers.into_iter().map(validator).collect();
    Genesis::new([7; 16], model, Scheme::Ed25519, 500, validators).unwrap()
}

/// Returns the view of `node` before the first height.
pub(super) fn view(genesis: &Genesis, node: u64) -> View {
    let mark = Mark::genesis(genesis, &genesis.chain(0));
    View::new(NodeId::new(node), genesis.clone(), 0, mark, [0; 32])
}

/// Returns the view of the first of four validators, of which one may be Byzantine.
pub(super) fn first_of_four() -> View {
    view(&genesis(FaultModel::Byzantine, 1..=4), 1)
}

/// Returns the keys of the node that has `view`.
pub(super) fn keys(view: &View) -> Keys {
    Keys::new(view.chain, Arc::new(key(view.node.number())), None, Arc::default())
}

pub(super) fn nodes<const N: usize>(numbers: [u64; N]) -> [NodeId; N] {
    numbers.map(NodeId::new)
}

/// Removes the messages from `out` and decodes them.
pub(super) fn sent(view: &View, out: &mut Output) -> Vec<PeerMessage> {
    let sends = out.sends.drain(..);
    sends.map(|send| PeerMessage::decode(&view.chain, &send.message).unwrap()).collect()
}

/// Returns the opening of a node with an empty directory and the genesis validators as members.
pub(super) fn opening(genesis: &Genesis, node: u64) -> Opening {
    let validators = genesis.validators().validators().iter();
    Opening {
        group: GroupId::new(0),
        node: NodeId::new(node),
        members: validators.map(|known| NodeId::new(known.node)).collect(),
        incarnation: [node as u8; 16],
        seed: 1,
        checkpoint: None,
        log: Recovered { first: 1, ..Recovered::default() },
    }
}

pub(super) fn open(genesis: &Genesis, opening: Opening) -> QuorumEngine {
    let timing = QuorumConfig::default().check().unwrap();
    let setup = Setup::new(genesis.clone(), Arc::new(key(opening.node.number())));
    super::opening::open(timing, setup, opening, &mut Output::default()).unwrap()
}

/// Returns the header of an empty batch that node 1 proposes at the next height.
pub(super) fn header_after(mark: &Mark) -> Header {
    Header {
        height: mark.height + 1,
        previous: mark.value,
        proposer: 1,
        validators: mark.validators.digest(),
        next_validators: mark.next_validators.digest(),
        state_index: 0,
        state: [0; 32],
        kind: BodyKind::Empty,
        body: body_hash(BodyKind::Empty, &[]),
    }
}

/// Returns the mark after nodes 1 to 3 decide an empty batch at the next height.
pub(super) fn decided_after(mark: &Mark, genesis: &Genesis) -> Mark {
    decided_with(mark, genesis, header_after(mark))
}

/// Returns the mark after nodes 1 to 3 decide `header`.
pub(super) fn decided_with(mark: &Mark, genesis: &Genesis, header: Header) -> Mark {
    let (height, value) = (header.height, header.id());
    let sign = |node| {
        let kind = VoteType::Precommit;
        let vote = vote_bytes(&genesis.chain(0), 0, kind, height, 0, Some(&value), node);
        (node, key(node).sign(&vote).unwrap())
    };
    let certificate = Certificate::new(height, 0, value, (1..=3).map(sign).collect()).unwrap();
    mark.after(&header, header.encode().into(), certificate.encode().into(), None)
}

/// The last of four validators, which receives proposals from the proposer of each round.
pub(super) struct Voter {
    pub(super) engine: QuorumEngine,
    pub(super) out: Output,
}

impl Voter {
    pub(super) fn new() -> Self {
        let genesis = genesis(FaultModel::Byzantine, 1..=4);
        let mut engine = open(&genesis, opening(&genesis, 4));
        engine.voting_status = VotingStatus::new([4; 16], StateRecord::alone(1), &engine.view);
        Self { engine, out: Output::default() }
    }

    pub(super) fn step(&mut self, input: Input) {
        let now = self.engine.view.now;
        self.engine.step(now, input, &mut self.out);
        self.engine.settle(now, &mut self.out);
    }

    /// Delivers a proposal of an empty batch with `header` from the proposer of `round`.
    pub(super) fn receive_proposal(
        &mut self,
        (round, pol_round): (u32, Option<u32>),
        header: &Header,
    ) {
        let (chain, proposer) = (self.engine.view.chain, u64::from(round) % 4 + 1);
        let what = (header.height, round, pol_round, header.id());
        let consensus_message =
            signed_proposal_of((&chain, 0), what, proposer, &key(proposer)).unwrap();
        let head = header.encode().into();
        let message =
            message::consensus(&chain, &consensus_message.encode(), Some((&head, &Body::Empty)));
        self.step(Input::Message { from: NodeId::new(proposer), message });
    }

    /// Answers all pending validation requests with `Verdict::Valid`.
    pub(super) fn finds_valid(&mut self) {
        for (ticket, _) in std::mem::take(&mut self.out.checks) {
            self.step(Input::Checked { ticket, verdict: Verdict::Valid });
        }
    }

    /// Returns the rounds in which the validator cast a non-nil vote.
    pub(super) fn voted_in(&self) -> Vec<u32> {
        let voted = self.out.sends.iter().filter_map(|send| {
            match PeerMessage::decode(&self.engine.view.chain, &send.message) {
                Ok(PeerMessage::Consensus(consensus_message, _)) => consensus_message.vote(),
                _ => None,
            }
        });
        voted.filter(|(.., value)| value.is_some()).map(|(_, _, round, _)| round).collect()
    }
}
