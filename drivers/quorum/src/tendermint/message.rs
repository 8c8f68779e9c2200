//! Consensus messages as the engine sees them, without the core's types.

use malachitebft_core_types::VoteType;
use quorate_certificate::{ChainId, Signature, ValueId};
use quorate_driver_api::codec::{Malformed, Reader};

use super::context::{Id, Proposal, Value};
use super::wire::{self, WireMessage};

/// A consensus message: a vote, a proposal, or a polka or round certificate.
#[derive(Clone, Debug)]
pub(crate) struct ConsensusMessage(pub(super) WireMessage);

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
        if let WireMessage::Proposal(proposal) = &self.0 {
            let message = wire::signed_proposal(chain, epoch, &proposal.message);
            return vec![(proposal.message.proposer.0, message, proposal.signature.clone())];
        }
        let signed = self.0.votes().into_iter().map(|vote| {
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

    pub(crate) fn is_precommit(&self) -> bool {
        matches!(&self.0, WireMessage::Vote(vote) if vote.message.kind == VoteType::Precommit)
    }
}
