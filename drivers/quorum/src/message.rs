//! Messages between the engines of two nodes.
//!
//! ```text
//!   version u8 | chain [8] | kind u8 | fields of the kind         bodies are attached separately
//! ```
//!
//! Decoding is bounds-checked. Votes, proposals and certificates are signed. Unsigned messages are
//! hints that prompt a node to ask.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{
    BodyKind, ChainId, ChangeProposal, HEADER_BYTES, Header, Signature, VALIDATORS_MAX, ValueId,
    body_hash,
};
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_driver_api::{Body, Message};
use quorate_replicator::LogTime;

use crate::mark::PROOF_BYTES_MAX;
use crate::signature;
use crate::tendermint::ConsensusMessage;

const VERSION: u8 = 1;

const CONSENSUS: u8 = 1;
const STATUS: u8 = 2;
const WAKE: u8 = 3;
const ASK: u8 = 4;
const HEIGHTS: u8 = 5;
const READ: u8 = 6;
const FRONTIER: u8 = 7;
const HELLO: u8 = 8;
const WELCOME: u8 = 9;
const APPROVALS: u8 = 10;
const COMPARE: u8 = 11;
const ATTESTATION: u8 = 12;
const TIME: u8 = 13;
const PROBE: u8 = 14;
const DELIVERY: u8 = 15;
const FLUSHING: u8 = 16;
const FLUSHED: u8 = 17;
const FAR_BEHIND: u8 = 18;

/// The height that a node asks for to get a snapshot. Every log begins after it.
pub(crate) const SNAPSHOT: u64 = 0;

/// Maximum heights per message. A distant node gets this many per round trip, which must exceed the
/// number decided in that time.
pub(crate) const HEIGHTS_MAX: usize = 128;

/// Target size of a message with heights. A larger height is sent on its own.
pub(crate) const HEIGHTS_BYTES: usize = 1 << 20;

/// A decoded message.
#[derive(Clone, Debug)]
pub(crate) enum PeerMessage {
    /// A consensus message, with the batch if it is a proposal.
    Consensus(Box<ConsensusMessage>, Option<Box<Block>>),
    /// The sender's last decided height. If `asks` is set, the receiver replies with its own.
    Status { height: u64, asks: bool },
    /// Asks the receiver to start this height, because the sender has pending work.
    Wake { height: u64 },
    /// Requests the decided heights starting at `from`, or a [snapshot](SNAPSHOT).
    Ask { from: u64 },
    /// Decided heights, in order.
    Heights(Vec<CertifiedBlock>),
    /// Tracks a large response to the request for the heights from `first` on.
    Delivery { first: u64, step: Delivery },
    /// Asks a validator for its frontier. A linearizable read needs that of a quorum.
    Read { nonce: u64 },
    /// Reply to `Read`: the last height that the sender has precommitted to or knows to be decided.
    Frontier { nonce: u64, height: u64 },
    /// Announces the sender's directory id, and the height since which it is a validator.
    Hello { incarnation: [u8; 16], since: u64 },
    /// Reply to `Hello`.
    Welcome { incarnation: [u8; 16], since: u64, answer: Answer },
    /// Requests an attestation of the receiver's checkpoint, because a node needs a snapshot.
    Compare,
    /// The sender's attestation of its checkpoint at `index`.
    Attestation { index: u64, signature: Signature },
    /// The sender's log time. If `asks` is set, the receiver replies with its own.
    Time { log_time: u64, asks: bool },
    /// Asks a proposer about an announced batch. The reply travels behind that batch.
    Probe { height: u64, round: u32, asks: bool },
    /// The sender has built this batch, and proposes it once its slow disk has stored it.
    Flushing { height: u64, value: ValueId },
    /// How long the sender's last flush has taken.
    Flushed { time: Duration },
    /// Whether the sender lacks so many heights that it has no use for the current proposals.
    FarBehind(bool),
    /// A change proposal, with approvals by validators of `epoch`.
    Approvals { epoch: u64, change_proposal: Bytes, approvals: Vec<(u64, Signature)> },
}

/// The messages with which a node distinguishes a slow response from a lost one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// Travels ahead of the response.
    Notice = 0,
    /// The receiver of the notice still lacks the response.
    Probe = 1,
    /// Answers a probe, and travels behind the response.
    Reply = 2,
}

/// A validator's answer to a peer that announced its directory id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// Whether the responder confirms the id.
    pub(crate) is_confirmed: bool,
    /// The responder's frontier.
    pub(crate) frontier: u64,
    /// Whether the responder may vote. If not, it may have reported more with an earlier directory.
    pub(crate) votes: bool,
}

/// A header with its body.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    pub(crate) head: Bytes,
    pub(crate) header: Header,
    pub(crate) body: Body,
}

impl Block {
    /// Returns whether both header and body match the proposed id `value`.
    pub(crate) fn is_of(&self, value: &ValueId) -> bool {
        let (kind, bytes) = body_parts(&self.body);
        self.header.id() == *value && body_hash(kind, &bytes) == self.header.body
    }
}

/// A height with its certificate.
#[derive(Clone, Debug)]
pub(crate) struct CertifiedBlock {
    pub(crate) block: Block,
    pub(crate) proof: Bytes,
}

/// The reason why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    /// The encoding is invalid in this version.
    Malformed(Malformed),
    /// The message belongs to another cluster or genesis.
    Foreign,
}

impl From<Malformed> for DecodeError {
    fn from(malformed: Malformed) -> Self {
        Self::Malformed(malformed)
    }
}

/// Returns the kind and the bytes of a body.
pub(crate) fn body_parts(body: &Body) -> (BodyKind, Bytes) {
    match body {
        Body::Empty => (BodyKind::Empty, Bytes::new()),
        Body::Frames(bytes) => (BodyKind::Frames, bytes.clone()),
        Body::Members(bytes) => (BodyKind::Members, bytes.clone()),
    }
}

fn body_of(kind: BodyKind, bytes: Bytes) -> Result<Body, Malformed> {
    match kind {
        BodyKind::Empty if bytes.is_empty() => Ok(Body::Empty),
        BodyKind::Empty => Err(Malformed("an empty body has bytes")),
        BodyKind::Frames => Ok(Body::Frames(bytes)),
        BodyKind::Members => Ok(Body::Members(bytes)),
    }
}

fn begin(chain: &ChainId, kind: u8) -> Writer {
    let mut to = Writer::default();
    to.u8(VERSION).raw(&mark_of(chain)).u8(kind);
    to
}

fn mark_of(chain: &ChainId) -> [u8; 8] {
    let [a, b, c, d, e, f, g, h, ..] = *chain.as_bytes();
    [a, b, c, d, e, f, g, h]
}

/// Builds a message from an encoded consensus message and the proposed batch, if any.
pub(crate) fn consensus(
    chain: &ChainId,
    consensus_message: &[u8],
    block: Option<(&Bytes, &Body)>,
) -> Message {
    let mut to = begin(chain, CONSENSUS);
    to.bytes(consensus_message).bool(block.is_some());
    let bodies = match block {
        Some((head, body)) => {
            to.bytes(head);
            vec![body_parts(body).1]
        }
        None => Vec::new(),
    };
    Message { head: to.finish(), bodies }
}

/// Builds a message of decided heights, each given as header, certificate and body.
pub(crate) fn heights<'a>(
    chain: &ChainId,
    heights: impl ExactSizeIterator<Item = (&'a Bytes, &'a Bytes, &'a Body)>,
) -> Message {
    let mut to = begin(chain, HEIGHTS);
    to.count(heights.len());
    let mut bodies = Vec::with_capacity(heights.len());
    for (head, proof, body) in heights {
        to.bytes(head).bytes(proof);
        bodies.push(body_parts(body).1);
    }
    Message { head: to.finish(), bodies }
}

fn plain(mut to: Writer) -> Message {
    Message { head: to.finish(), bodies: Vec::new() }
}

pub(crate) fn status(chain: &ChainId, height: u64, asks: bool) -> Message {
    let mut to = begin(chain, STATUS);
    to.u64(height).bool(asks);
    plain(to)
}

pub(crate) fn wake(chain: &ChainId, height: u64) -> Message {
    let mut to = begin(chain, WAKE);
    to.u64(height);
    plain(to)
}

pub(crate) fn ask(chain: &ChainId, from: u64) -> Message {
    let mut to = begin(chain, ASK);
    to.u64(from);
    plain(to)
}

pub(crate) fn read(chain: &ChainId, nonce: u64) -> Message {
    let mut to = begin(chain, READ);
    to.u64(nonce);
    plain(to)
}

pub(crate) fn frontier(chain: &ChainId, nonce: u64, height: u64) -> Message {
    let mut to = begin(chain, FRONTIER);
    to.u64(nonce).u64(height);
    plain(to)
}

pub(crate) fn compare(chain: &ChainId) -> Message {
    plain(begin(chain, COMPARE))
}

pub(crate) fn attest(chain: &ChainId, index: u64, signature: &Signature) -> Message {
    let mut to = begin(chain, ATTESTATION);
    to.u64(index).bytes(signature.as_bytes());
    plain(to)
}

pub(crate) fn time(chain: &ChainId, log_time: LogTime, asks: bool) -> Message {
    let mut to = begin(chain, TIME);
    to.u64(log_time.as_ms()).bool(asks);
    plain(to)
}

pub(crate) fn probe(chain: &ChainId, height: u64, round: u32, asks: bool) -> Message {
    let mut to = begin(chain, PROBE);
    to.u64(height).u32(round).bool(asks);
    plain(to)
}

pub(crate) fn flushing(chain: &ChainId, height: u64, value: &ValueId) -> Message {
    let mut to = begin(chain, FLUSHING);
    to.u64(height).raw(value);
    plain(to)
}

pub(crate) fn flushed(chain: &ChainId, time: Duration) -> Message {
    let mut to = begin(chain, FLUSHED);
    to.u32(u32::try_from(time.as_millis()).unwrap_or(u32::MAX));
    plain(to)
}

pub(crate) fn far_behind(chain: &ChainId, is_far_behind: bool) -> Message {
    let mut to = begin(chain, FAR_BEHIND);
    to.bool(is_far_behind);
    plain(to)
}

pub(crate) fn delivery(chain: &ChainId, first: u64, step: Delivery) -> Message {
    let mut to = begin(chain, DELIVERY);
    to.u64(first).u8(step as u8);
    plain(to)
}

pub(crate) fn hello(chain: &ChainId, incarnation: &[u8; 16], since: u64) -> Message {
    let mut to = begin(chain, HELLO);
    to.raw(incarnation).u64(since);
    plain(to)
}

pub(crate) fn welcome(
    chain: &ChainId,
    (incarnation, since): (&[u8; 16], u64),
    Answer { is_confirmed, frontier, votes }: Answer,
) -> Message {
    let mut to = begin(chain, WELCOME);
    to.raw(incarnation).u64(since).bool(is_confirmed).u64(frontier).bool(votes);
    plain(to)
}

pub(crate) fn approvals(
    chain: &ChainId,
    epoch: u64,
    change_proposal: &ChangeProposal,
    approvals: &BTreeMap<u64, Signature>,
) -> Message {
    let mut to = begin(chain, APPROVALS);
    to.u64(epoch).count(approvals.len());
    for (node, approval) in approvals {
        to.u64(*node).bytes(approval.as_bytes());
    }
    Message { head: to.finish(), bodies: vec![change_proposal.encode().into()] }
}

impl PeerMessage {
    pub(crate) fn decode(chain: &ChainId, message: &Message) -> Result<Self, DecodeError> {
        let mut from = Reader::new(&message.head);
        if from.u8()? != VERSION {
            return Err(DecodeError::Malformed(Malformed("unsupported version")));
        }
        if from.array()? != mark_of(chain) {
            return Err(DecodeError::Foreign);
        }
        let mut bodies = message.bodies.iter().cloned();
        let received = match from.u8()? {
            CONSENSUS => {
                let mut inner = Reader::new(from.bytes(message.head.len())?);
                let consensus_message = ConsensusMessage::decode(&mut inner)?;
                inner.finish()?;
                let block = match from.bool()? {
                    true => Some(Box::new(decode_block(&mut from, &mut bodies)?)),
                    false => None,
                };
                Self::Consensus(Box::new(consensus_message), block)
            }
            STATUS => Self::Status { height: from.u64()?, asks: from.bool()? },
            FLUSHING => Self::Flushing { height: from.u64()?, value: from.array()? },
            FLUSHED => Self::Flushed { time: Duration::from_millis(from.u32()?.into()) },
            FAR_BEHIND => Self::FarBehind(from.bool()?),
            WAKE => Self::Wake { height: from.u64()? },
            ASK => Self::Ask { from: from.u64()? },
            HEIGHTS => {
                let count = from.count(HEIGHTS_MAX, HEADER_BYTES)?;
                let mut heights = Vec::with_capacity(count);
                for _ in 0..count {
                    let head = from.bytes(HEADER_BYTES)?;
                    let proof = Bytes::copy_from_slice(from.bytes(PROOF_BYTES_MAX)?);
                    heights.push(CertifiedBlock { block: pair(head, &mut bodies)?, proof });
                }
                Self::Heights(heights)
            }
            READ => Self::Read { nonce: from.u64()? },
            FRONTIER => Self::Frontier { nonce: from.u64()?, height: from.u64()? },
            HELLO => Self::Hello { incarnation: from.array()?, since: from.u64()? },
            TIME => Self::Time { log_time: from.u64()?, asks: from.bool()? },
            PROBE => Self::Probe { height: from.u64()?, round: from.u32()?, asks: from.bool()? },
            DELIVERY => Self::Delivery {
                first: from.u64()?,
                step: match from.u8()? {
                    0 => Delivery::Notice,
                    1 => Delivery::Probe,
                    2 => Delivery::Reply,
                    _ => return Err(DecodeError::Malformed(Malformed("unknown step"))),
                },
            },
            COMPARE => Self::Compare,
            ATTESTATION => {
                Self::Attestation { index: from.u64()?, signature: signature::read(&mut from)? }
            }
            WELCOME => Self::Welcome {
                incarnation: from.array()?,
                since: from.u64()?,
                answer: Answer {
                    is_confirmed: from.bool()?,
                    frontier: from.u64()?,
                    votes: from.bool()?,
                },
            },
            APPROVALS => {
                let epoch = from.u64()?;
                let count = from.count(VALIDATORS_MAX, 8 + 4)?;
                let mut approvals = Vec::with_capacity(count);
                for _ in 0..count {
                    let (node, approval) = (from.u64()?, signature::read(&mut from)?);
                    if approvals.last().is_some_and(|(last, _)| *last >= node) {
                        return Err(DecodeError::Malformed(Malformed(
                            "approvals are not in order",
                        )));
                    }
                    approvals.push((node, approval));
                }
                let change_proposal = bodies.next().ok_or(Malformed("a body is missing"))?;
                Self::Approvals { epoch, change_proposal, approvals }
            }
            _ => return Err(DecodeError::Malformed(Malformed("unknown message kind"))),
        };
        from.finish()?;
        match bodies.next() {
            None => Ok(received),
            Some(_) => Err(DecodeError::Malformed(Malformed("unexpected extra body"))),
        }
    }
}

fn decode_block(
    from: &mut Reader<'_>,
    bodies: &mut impl Iterator<Item = Bytes>,
) -> Result<Block, Malformed> {
    pair(from.bytes(HEADER_BYTES)?, bodies)
}

fn pair(head: &[u8], bodies: &mut impl Iterator<Item = Bytes>) -> Result<Block, Malformed> {
    let header = Header::decode(head).map_err(|_| Malformed("invalid header"))?;
    let bytes = bodies.next().ok_or(Malformed("a body is missing"))?;
    let body = body_of(header.kind, bytes)?;
    Ok(Block { head: Bytes::copy_from_slice(head), header, body })
}

#[cfg(test)]
mod tests {
    use quorate_certificate::{
        FaultModel, Genesis, Scheme, SigningKey, Validator, ValidatorChange,
    };

    use super::*;

    /// Each approval costs a verification, so a validator may appear only once.
    #[test]
    fn duplicate_or_unsorted_approvals_are_rejected() {
        let key = SigningKey::from_bytes(&[vec![1], vec![1; 32]].concat()).unwrap();
        let validator = Validator { node: 1, power: 1, key: key.public().clone() };
        let (model, scheme) = (FaultModel::Crash, Scheme::Ed25519);
        let chain = Genesis::new([7; 16], model, scheme, 500, vec![validator]).unwrap().chain(0);
        let remove = ValidatorChange::Remove { node: 2 };
        let change_proposal = ChangeProposal::new(vec![remove], Vec::new()).unwrap();
        let approval = change_proposal.approve(&chain, 0, 1, &key).unwrap();
        for (nodes, is_read) in [([1, 2], true), ([1, 1], false), ([2, 1], false)] {
            let mut to = begin(&chain, APPROVALS);
            to.u64(0).count(nodes.len());
            for node in nodes {
                to.u64(node).bytes(approval.as_bytes());
            }
            let message =
                Message { head: to.finish(), bodies: vec![change_proposal.encode().into()] };
            assert_eq!(PeerMessage::decode(&chain, &message).is_ok(), is_read, "{nodes:?}");
        }
    }
}
