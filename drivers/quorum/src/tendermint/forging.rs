//! Lets tests and the simulator build consensus messages and take them apart.

use bytes::Bytes;
use malachitebft_core_types::{NilOrVal, Round, SignedMessage, SignedVote, VoteType};
use quorate_certificate::{ChainId, SigningKey, ValueId};

use super::context::{Address, Height, Id, Proposal, Value, Vote, signed_value};
use super::message::ConsensusMessage;
use super::wire::{self, WireMessage};

impl ConsensusMessage {
    /// Encodes this message, as it is sent and as it is written to the journal.
    pub(crate) fn encode(&self) -> Bytes {
        self.0.encode()
    }

    /// Returns `(is_precommit, height, round, value)` if this message is a vote.
    pub(crate) fn vote(&self) -> Option<(bool, u64, u32, Option<ValueId>)> {
        let WireMessage::Vote(vote) = &self.0 else { return None };
        let Vote { kind, height, round, value, .. } = &vote.message;
        let is_precommit = *kind == VoteType::Precommit;
        Some((is_precommit, height.0, round.as_u32()?, signed_value(value).copied()))
    }

    /// Returns the votes in this message, each with its voter.
    #[cfg(feature = "simulation")]
    pub(crate) fn votes(&self) -> Vec<(u64, Self)> {
        let votes = self.0.votes().into_iter();
        votes.map(|vote| (vote.message.validator.0, Self(WireMessage::Vote(vote)))).collect()
    }

    /// Builds a precommit from an existing signature.
    #[cfg(feature = "simulation")]
    pub(crate) fn precommit(
        (height, round, value): (u64, u32, Option<ValueId>),
        node: u64,
        signature: quorate_certificate::Signature,
    ) -> Self {
        let vote = vote_of((true, height, round, value), node);
        Self(WireMessage::Vote(SignedVote::new(vote, signature)))
    }
}

/// Returns a vote signed with `key`.
pub(crate) fn signed_vote_of(
    (chain, epoch): (&ChainId, u64),
    what: (bool, u64, u32, Option<ValueId>),
    node: u64,
    key: &SigningKey,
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
    key: &SigningKey,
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

fn vote_of(
    (is_precommit, height, round, value): (bool, u64, u32, Option<ValueId>),
    node: u64,
) -> Vote {
    Vote {
        kind: if is_precommit { VoteType::Precommit } else { VoteType::Prevote },
        height: Height(height),
        round: Round::new(round),
        value: value.map_or(NilOrVal::Nil, |value| NilOrVal::Val(Id(value))),
        validator: Address(node),
    }
}
