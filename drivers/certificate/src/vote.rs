//! The messages that validators sign. Each fixed layout binds a signature to its kind and context.

use crate::codec::Writer;
use crate::genesis::ChainId;
use crate::header::ValueId;

/// The kind of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[allow(clippy::exhaustive_enums)]
pub enum VoteType {
    /// The first vote of a round.
    Prevote,
    /// The second vote of a round. A quorum of precommits decides the batch.
    Precommit,
}

impl VoteType {
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Prevote => 1,
            Self::Precommit => 2,
        }
    }
}

/// Domain separators, one for each kind of signature. They must not change.
const VOTE: &[u8; 16] = b"quorate.vote.001";
const PROPOSAL: &[u8; 16] = b"quorate.prop.001";
const CHECKPOINT: &[u8; 16] = b"quorate.chkp.001";

/// Returns the bytes to sign for a vote. A `value` of `None` is a nil vote.
///
/// Layout, integers little-endian: domain (16), chain (32), epoch (8), type (1), height (8), round
/// (4), value flag (1), value or zeros (32), the validator's node (8).
pub fn vote_bytes(
    chain: &ChainId,
    epoch: u64,
    kind: VoteType,
    height: u64,
    round: u32,
    value: Option<&ValueId>,
    validator: u64,
) -> Vec<u8> {
    Writer::default()
        .bytes(VOTE)
        .bytes(chain.as_bytes())
        .u64(epoch)
        .u8(kind.code())
        .u64(height)
        .u32(round)
        .u8(value.is_some().into())
        .bytes(value.unwrap_or(&[0; 32]))
        .u64(validator)
        .done()
}

/// Returns the bytes to sign for a proposal.
///
/// If the value is proposed again, `pol_round` is the round in which a quorum prevoted for it.
///
/// Layout, integers little-endian: domain (16), chain (32), epoch (8), height (8), round (4),
/// `pol_round` flag (1), `pol_round` or zeros (4), value (32), the validator's node (8).
pub fn proposal_bytes(
    chain: &ChainId,
    epoch: u64,
    height: u64,
    round: u32,
    pol_round: Option<u32>,
    value: &ValueId,
    validator: u64,
) -> Vec<u8> {
    Writer::default()
        .bytes(PROPOSAL)
        .bytes(chain.as_bytes())
        .u64(epoch)
        .u64(height)
        .u32(round)
        .u8(pol_round.is_some().into())
        .u32(pol_round.unwrap_or(0))
        .bytes(value)
        .u64(validator)
        .done()
}

/// Returns the bytes that a validator signs to attest a checkpoint.
///
/// Layout, integers little-endian: domain (16), chain (32), height (8), header id of that height
/// (32), digests of the validator sets of the next two heights (64), seal (32).
///
/// `seal` is a hash of the remaining content of the checkpoint.
pub fn checkpoint_bytes(
    chain: &ChainId,
    height: u64,
    value: &ValueId,
    validators: &[[u8; 32]; 2],
    seal: &[u8; 32],
) -> Vec<u8> {
    Writer::default()
        .bytes(CHECKPOINT)
        .bytes(chain.as_bytes())
        .u64(height)
        .bytes(value)
        .bytes(&validators[0])
        .bytes(&validators[1])
        .bytes(seal)
        .done()
}
