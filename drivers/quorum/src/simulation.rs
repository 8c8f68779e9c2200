//! Access to messages for `sim/`, which checks those of honest validators and forges those of
//! Byzantine validators.

use std::sync::Arc;

use bytes::Bytes;
use quorate_certificate::{
    CallKey, Certificate, ChainId, Header, SigningKey, ValidatorSet, ValueId,
};
use quorate_driver_api::{Body, Message, Seal};
use quorate_replicator::{GroupStatus, LogTime, Signer};

use crate::engine::voting_status::UNCONFIRMED;
use crate::keys::SignatureCache;
use crate::mark::Mark;
use crate::message::{self, CertifiedBlock, PeerMessage};
use crate::setup::Setup;
use crate::tendermint::{ConsensusMessage, signed_proposal_of, signed_vote_of};
use crate::{attestation, calls};

/// A decoded message between engines.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Heard {
    /// A vote.
    Vote(Ballot),
    /// A proposal of a batch.
    Proposal {
        /// The proposer.
        node: u64,
        /// The height of the proposal.
        height: u64,
        /// The round of the proposal.
        round: u32,
        /// The id of the header that is proposed.
        value: ValueId,
        /// The journal record of the proposal.
        line: Bytes,
        /// The proposed header, if the message carries it.
        header: Option<Box<Header>>,
    },
    /// A reply to a read query.
    Claim {
        /// The nonce of the query.
        nonce: u64,
        /// The last height that the sender has precommitted to or knows to be decided.
        height: u64,
    },
    /// Relayed votes of several validators.
    Votes(Vec<Ballot>),
    /// Decided heights: the votes in the certificate of each.
    Heights(Vec<Vec<Ballot>>),
    /// The sender's last decided height.
    Status,
    /// The sender's log time.
    Time,
    /// A change proposal with its approvals.
    Approvals,
    /// Anything else.
    Other,
}

/// A vote.
#[derive(Clone, Debug)]
#[allow(clippy::exhaustive_structs, reason = "the simulator forges votes")]
pub struct Ballot {
    /// The voter.
    pub node: u64,
    /// Whether the vote is a precommit rather than a prevote.
    pub is_precommit: bool,
    /// The height of the vote.
    pub height: u64,
    /// The round of the vote.
    pub round: u32,
    /// The value voted for; `None` for a nil vote.
    pub value: Option<ValueId>,
    /// The journal record of the vote; empty for a forged vote.
    pub line: Bytes,
}

/// Decodes a message. Returns `None` if it is malformed or belongs to another chain.
pub fn hear(chain: &ChainId, message: &Message) -> Option<Heard> {
    Some(match PeerMessage::decode(chain, message).ok()? {
        PeerMessage::Consensus(consensus_message, block) => {
            if let Some(voter) = consensus_message.voter() {
                Heard::Vote(ballot_of(voter, &consensus_message)?)
            } else if let Some(proposed) = consensus_message.proposal() {
                Heard::Proposal {
                    node: proposed.proposer,
                    height: consensus_message.height(),
                    round: proposed.round,
                    value: proposed.value,
                    line: consensus_message.encode(),
                    header: block.map(|block| Box::new(block.header)),
                }
            } else {
                let votes = consensus_message.votes().into_iter();
                Heard::Votes(votes.filter_map(|(node, vote)| ballot_of(node, &vote)).collect())
            }
        }
        PeerMessage::Frontier { nonce, height } => Heard::Claim { nonce, height },
        PeerMessage::Heights(heights) => {
            let ballots = |proved: &CertifiedBlock| ballots_of(&proved.proof).unwrap_or_default();
            Heard::Heights(heights.iter().map(ballots).collect())
        }
        PeerMessage::Status { .. } => Heard::Status,
        PeerMessage::Time { .. } => Heard::Time,
        PeerMessage::Approvals { .. } => Heard::Approvals,
        _ => Heard::Other,
    })
}

/// Builds a message for `chain` with a vote that `key` signs for the chain `signed`. Returns `None`
/// if signing fails.
pub fn vote(
    chain: &ChainId,
    (signed, epoch): (&ChainId, u64),
    ballot: &Ballot,
    key: &SigningKey,
) -> Option<Message> {
    let Ballot { node, is_precommit, height, round, value, .. } = ballot;
    let what = (*is_precommit, *height, *round, *value);
    let consensus_message = signed_vote_of((signed, epoch), what, *node, key)?;
    Some(message::consensus(chain, &consensus_message.encode(), None))
}

/// Builds a proposal of `header` and `body`, signed with `key`. Returns `None` if signing fails.
pub fn proposal(
    (chain, epoch): (&ChainId, u64),
    round: u32,
    header: &Header,
    body: &Body,
    key: &SigningKey,
) -> Option<Message> {
    let what = (header.height, round, None, header.id());
    let consensus_message = signed_proposal_of((chain, epoch), what, header.proposer, key)?;
    let head = Bytes::from(header.encode());
    Some(message::consensus(chain, &consensus_message.encode(), Some((&head, body))))
}

/// Returns a signer that uses `key`, for a cluster with one group.
pub fn signer(key: CallKey) -> Signer {
    calls::signer(key, 1)
}

/// Applies `change` to each certificate in a message of decided heights. Returns `None` for any
/// other message.
pub fn heights_with(
    chain: &ChainId,
    message: &Message,
    mut change: impl FnMut(&Bytes) -> Bytes,
) -> Option<Message> {
    let Ok(PeerMessage::Heights(heights)) = PeerMessage::decode(chain, message) else {
        return None;
    };
    let proofs: Vec<_> = heights.iter().map(|height| change(&height.proof)).collect();
    let heights = heights
        .iter()
        .zip(&proofs)
        .map(|(CertifiedBlock { block, .. }, proof)| (&block.head, proof, &block.body));
    Some(message::heights(chain, heights))
}

/// A signature cache shared by all nodes of a simulated cluster.
///
/// Verification gives the same result on every node, so no node needs to verify a signature that
/// another node has made or verified.
#[derive(Clone, Debug)]
pub struct Signatures(Arc<SignatureCache>);

impl Default for Signatures {
    fn default() -> Self {
        Self(Arc::new(SignatureCache::shared()))
    }
}

impl Signatures {
    /// Returns `setup`, changed to use this cache.
    pub fn of(&self, setup: Setup) -> Setup {
        Setup { cache: Some(Arc::clone(&self.0)), ..setup }
    }
}

/// Builds a status message that reports `height`.
pub fn status(chain: &ChainId, height: u64) -> Message {
    message::status(chain, height, false)
}

/// Builds a message that reports `log_time`.
pub fn time(chain: &ChainId, log_time: LogTime) -> Message {
    message::time(chain, log_time, false)
}

/// Builds a reply to a read query.
pub fn claim(chain: &ChainId, nonce: u64, height: u64) -> Message {
    message::frontier(chain, nonce, height)
}

/// Returns the header and certificate of a mark's height.
pub fn proved(chain: &ChainId, mark: &[u8]) -> Option<(Bytes, Bytes)> {
    Mark::decode(chain, mark).ok()?.proved
}

/// Returns the unverified validator sets of the two heights after a mark.
pub fn validators_after(chain: &ChainId, mark: &[u8]) -> Option<[ValidatorSet; 2]> {
    let mark = Mark::decode(chain, mark).ok()?;
    Some([mark.validators, mark.next_validators])
}

/// Returns the attestations of `signers` for a snapshot with `mark` and `seal`. The result is empty
/// if `mark` is malformed.
pub fn vouchers(
    chain: &ChainId,
    mark: &[u8],
    seal: &Seal,
    signers: &[(u64, Arc<SigningKey>)],
) -> Bytes {
    let Ok(mark) = Mark::decode(chain, mark) else { return Bytes::new() };
    let statement = attestation::statement(chain, &mark, seal);
    let sign = |(node, key): &(u64, Arc<SigningKey>)| Some((*node, key.sign(&statement).ok()?));
    let signed: Vec<_> = signers.iter().filter_map(sign).collect();
    attestation::encode(signed.iter().map(|(node, signature)| (*node, signature)))
}

fn ballot_of(node: u64, consensus_message: &ConsensusMessage) -> Option<Ballot> {
    let (is_precommit, height, round, value) = consensus_message.vote()?;
    Some(Ballot { node, is_precommit, height, round, value, line: consensus_message.encode() })
}

/// Returns the votes in a certificate.
fn ballots_of(proof: &[u8]) -> Option<Vec<Ballot>> {
    let certificate = Certificate::decode(proof).ok()?;
    let (height, round) = (certificate.height(), certificate.round());
    let value = Some(*certificate.value());
    let votes = certificate.signatures().iter().filter_map(|(node, signature)| {
        let consensus_message =
            ConsensusMessage::precommit((height, round, value), *node, signature.clone());
        ballot_of(*node, &consensus_message)
    });
    Some(votes.collect())
}

/// Returns whether a validator still waits for its peers to confirm its new data directory.
pub fn awaits_confirmation(status: &GroupStatus) -> bool {
    status.reason.as_ref().is_some_and(|reason| reason.starts_with(UNCONFIRMED))
}
