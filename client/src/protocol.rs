//! The protocol between a client and a node on a lane (a stream). Header fields are little-endian.
//!
//! ```text
//!   request:  number u64 | within u32, ms | Request, MessagePack
//!   answer:   number u64 | kind u8        | part of the answer, MessagePack; kind 1: more follows
//!   height:   0      u64 | kind u8 = 2    | Height, MessagePack
//! ```
//!
//! The first request determines the use of a lane. [`Request::Watch`], [`Request::Subscribe`] and
//! [`Request::BackupWithOrigin`] occupy it. Every other request is a call, and many calls can be in
//! flight.
//!
//! If proofs are requested, the node sends the [`Height`] of a batch once per lane, before the
//! first answer that refers to it. An answer carries only the path from its frame to that height.
//!
//! Enum variant names are sent on the wire, and must not change.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::{
    Accepted, BackupRequest, Consistency, Cursor, Event, Frame, FrameId, GroupId, MemberChange,
    NodeId, ProposeError, ReadError, Scope, ShardKey, Status, SubscriptionEnd, Timeline,
};
use quorate_shard::envelope;
use quorate_shard::kv::{KvReadError, OrgReadOptions, ReadOptions, Scan};
use serde::{Deserialize, Serialize};

use crate::decoder::decode_all;

/// Size of a request header: the call number and the timeout.
const REQUEST_HEAD_BYTES: usize = 12;

/// Size of an answer header: the call number and the kind of part.
const ANSWER_HEAD_BYTES: usize = 9;

/// The last part of an answer.
const LAST: u8 = 0;

/// A partial answer; more parts follow.
const MORE: u8 = 1;

/// A height that later answers refer to.
const HEIGHT: u8 = 2;

/// Number of sent heights that a node remembers per lane. An older one is sent again if needed.
pub(crate) const SENT_HEIGHTS_MAX: usize = 256;

/// Maximum total size of the heights remembered per lane. With 100 validators and long signatures,
/// one height takes several hundred KB.
pub(crate) const SENT_HEIGHT_BYTES_MAX: usize = 16 << 20;

/// Maximum size of a request body.
pub(crate) const REQUEST_BYTES_MAX: usize = MESSAGE_BYTES_MAX - REQUEST_HEAD_BYTES;

/// Size of the parts into which a long answer is split.
const PART_BYTES: usize = 256 << 10;

/// Maximum capacity that a lane keeps for encoding answers.
const REUSED_BYTES_MAX: usize = 4 << 10;

/// Maximum size of a reassembled answer. A page is little larger than one value, but one revision
/// can have as many changes as a frame can delete keys.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A feature flag, sent in the call number of a [`Request::Watch`]: the client understands groups
/// that were added to a running cluster. Older clients send 0.
pub(crate) const WITH_ADDED_GROUPS: u64 = 1;

/// A feature flag, sent in the timeout field of a [`Request::Watch`]: the client understands
/// [`Notice::Timeline`]. Older clients send 0.
pub(crate) const WITH_NEW_NOTICES: Duration = Duration::from_millis(1);

/// Upper bound of a call's timeout on the node.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A client request. A frame is one write, and a `shard` is the name of a namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Starts a stream of [`Notice`]s with the node's status and events.
    Watch,
    /// Starts a stream of [`SubscriptionMessage`]s. The client acknowledges each batch with
    /// [`Request::Taken`].
    Subscribe {
        scope: Scope,
        from: Cursor,
    },
    /// Acknowledges one [`SubscriptionMessage::Batch`], so that the node may send another.
    Taken,
    /// Proposes a frame, and waits for its decision.
    Propose(Frame),
    ProposeMany(Vec<Frame>),
    /// Asks for the decision of a frame that was proposed earlier.
    Decision {
        shard: ShardKey,
        id: FrameId,
    },
    /// Waits until the node has applied enough of the log for a read with the consistency `level`.
    Barrier {
        shard: ShardKey,
        level: Consistency,
    },
    Get {
        shard: ShardKey,
        key: Bytes,
        options: ReadOptions,
    },
    Scan {
        shard: ShardKey,
        scan: Scan,
        options: ReadOptions,
    },
    /// Lists at most `max` changes of the keys with `prefix`, starting from the revision `from`.
    Changes {
        shard: ShardKey,
        from: u64,
        prefix: Bytes,
        max: u64,
        options: ReadOptions,
    },
    /// Lists organisations: the first parts of the namespace names `ORG/NAME`.
    Orgs {
        after: Option<String>,
        max: u64,
        options: OrgReadOptions,
    },
    Namespaces {
        org: String,
        after: Option<String>,
        max: u64,
        options: OrgReadOptions,
    },
    /// Scans the keys in all namespaces of an organisation.
    ScanOrg {
        org: String,
        scan: Scan,
        options: OrgReadOptions,
    },
    ChangeMembers(MemberChange),
    /// Transfers the leadership of a group.
    Transfer {
        group: GroupId,
        to: NodeId,
    },
    /// Like [`Request::Propose`], but the answer for an accepted frame carries a proof.
    ProposeProven(Frame),
    /// Like [`Request::ProposeMany`], but each accept carries a proof.
    ProposeManyProven(Vec<Frame>),
    /// Requests the decided membership changes after an index.
    MemberBatches {
        group: GroupId,
        after: u64,
    },
    /// A query for a shard extension, in that extension's encoding.
    Query {
        shard: ShardKey,
        question: Bytes,
        options: ReadOptions,
    },
    /// Requests the agreed protocol version of each group.
    ProtocolVersions,
    /// Requests the data that `MemberChange::SetData` has stored for the members of each group.
    MemberData,
    /// Requests the problems of the node.
    Problems,
    /// Makes the node start an election.
    Campaign {
        group: GroupId,
    },
    /// Like [`Request::Subscribe`], but the node may send [`SubscriptionMessage::Replied`].
    SubscribeWithReplies {
        scope: Scope,
        from: Cursor,
    },
    /// Starts a stream with the data of all namespaces.
    BackupWithOrigin {
        request: BackupRequest,
        within: Duration,
    },
    /// A proposal whose frames are meant for a [custom state machine](crate::custom_machine). Only
    /// a node that sends [`Notice::CustomMachine`] accepts it.
    ForCustomMachine(Box<Self>),
    /// A query for the database of a custom state machine. Only a node that sends
    /// [`Notice::CustomMachine`] knows this request.
    DatabaseQuery {
        shard: ShardKey,
        query: Bytes,
        options: ReadOptions,
    },
    /// Makes the members of a group check that their states are equal.
    CompareState {
        group: GroupId,
    },
    /// Like [`Request::Subscribe`], but fails instead of reading old log entries in which refused
    /// frames are not marked. See
    /// [`needs_void_marks`](quorate_replicator::Handler::needs_void_marks).
    SubscribeWithoutVoids {
        scope: Scope,
        from: Cursor,
    },
    /// Requests the id of the history in which subscribers' cursors are valid.
    HistoryId,
    /// Requests the capabilities of the driver.
    Capabilities,
    /// Makes the node repeat `read` for `time`. The client looks among the answers for one that
    /// several nodes share.
    Samples {
        read: Box<Self>,
        time: Duration,
    },
    /// Asks whether the node restricts membership changes to a list of operators.
    HasOperators,
    /// Lets the nodes delete the frames up to `cursor`, which they keep for subscribers.
    Release {
        cursor: Cursor,
    },
}

/// The header and certificate of a decided batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Height {
    pub(crate) group: GroupId,
    pub(crate) index: u64,
    pub(crate) head: Bytes,
    pub(crate) proof: Bytes,
}

impl Height {
    /// Returns the approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        self.head.len() + self.proof.len()
    }
}

/// A node's message on a [`Request::Watch`] lane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Notice {
    /// Sent at the start, and after each change.
    Status(Box<Status>),
    Event(Event),
    /// The timeline of the statuses that follow. Sent at the start, and after each change.
    Timeline(Timeline),
    /// The node has no namespaces. Sent before the first status.
    CustomMachine,
    /// The members whose addresses the node knows. Sent before a status, if they have changed. A
    /// node that is no member sends none.
    Addresses(Vec<(NodeId, String)>),
}

/// A node's message on a [`Request::Subscribe`] lane, after a `Result<Cursor, SubscribeError>`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum SubscriptionMessage {
    Batch(Vec<Accepted>),
    /// All frames up to this cursor were sent.
    Progress(Cursor),
    End(SubscriptionEnd),
    /// A batch with the reply to each frame.
    Replied(Vec<(Accepted, Bytes)>),
}

/// A protocol violation, which ends the lane.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("protocol violation: {0}")]
pub(crate) struct Malformed(String);

/// A request that lacks only its call number.
#[derive(Debug)]
pub(crate) struct EncodedRequest(Vec<u8>);

impl EncodedRequest {
    /// Encodes a request. Fails with the size of the body if it is too large.
    pub(crate) fn new(within: Duration, request: &Request) -> Result<Self, usize> {
        let mut bytes = Vec::with_capacity(256);
        bytes.put_u64_le(0);
        bytes.put_u32_le(millis(within));
        envelope::write_body(&mut bytes, request);
        match bytes.len() - REQUEST_HEAD_BYTES {
            size if size > REQUEST_BYTES_MAX => Err(size),
            _ => Ok(Self(bytes)),
        }
    }

    /// Returns the message for the call with this number.
    pub(crate) fn numbered(mut self, number: u64) -> Bytes {
        self.0.as_mut_slice().put_u64_le(number);
        self.0.into()
    }
}

/// Encodes a request whose number is known. Fails as [`EncodedRequest::new`] does.
pub(crate) fn request(number: u64, within: Duration, request: &Request) -> Result<Bytes, usize> {
    Ok(EncodedRequest::new(within, request)?.numbered(number))
}

/// Decodes the call number, timeout and request.
pub(crate) fn read_request(mut message: Bytes) -> Result<(u64, Duration, Request), Malformed> {
    let short = |_| Malformed("truncated request".into());
    let number = message.try_get_u64_le().map_err(short)?;
    let within = Duration::from_millis(message.try_get_u32_le().map_err(short)?.into());
    Ok((number, within.min(TIMEOUT_MAX), decode(&message)?))
}

/// Collects the messages of one write to a client.
#[derive(Debug, Default)]
pub(crate) struct Answers {
    messages: Vec<Bytes>,
    bytes: usize,
    /// Reused for encoding, so that a short answer needs one allocation.
    body: Vec<u8>,
}

impl Answers {
    /// Encodes an answer as one or more messages.
    pub(crate) fn push(&mut self, number: u64, answer: &impl Serialize) {
        envelope::write_body(&mut self.body, answer);
        self.push_body(number);
    }

    /// Not generic, so that it is compiled once.
    fn push_body(&mut self, number: u64) {
        let mut parts = self.body.chunks(PART_BYTES).peekable();
        while let Some(part) = parts.next() {
            let message = message(number, if parts.peek().is_some() { MORE } else { LAST }, part);
            self.bytes += message.len();
            self.messages.push(message);
        }
        self.body.clear();
        self.body.shrink_to(REUSED_BYTES_MAX);
    }

    /// Appends messages that are already encoded.
    pub(crate) fn extend(&mut self, messages: Vec<Bytes>) {
        self.bytes += messages.iter().map(Bytes::len).sum::<usize>();
        self.messages.extend(messages);
    }

    /// Returns the total size of the messages.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Removes and returns the messages.
    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        self.bytes = 0;
        std::mem::take(&mut self.messages)
    }
}

/// Encodes a single answer as one or more messages.
pub(crate) fn answer(number: u64, answer: &impl Serialize) -> Vec<Bytes> {
    let mut answers = Answers::default();
    answers.push(number, answer);
    answers.take()
}

/// Reassembles the body of an [`answer`] from its messages.
pub(crate) fn body(messages: &[Bytes]) -> Bytes {
    Vec::from_iter(messages.iter().map(|message| &message[ANSWER_HEAD_BYTES..])).concat().into()
}

/// Encodes a height.
pub(crate) fn height(height: &Height) -> Bytes {
    let mut body = Vec::with_capacity(1024);
    envelope::write_body(&mut body, height);
    message(0, HEIGHT, &body)
}

fn message(number: u64, kind: u8, part: &[u8]) -> Bytes {
    let mut message = Vec::with_capacity(ANSWER_HEAD_BYTES + part.len());
    message.put_u64_le(number);
    message.put_u8(kind);
    message.put_slice(part);
    message.into()
}

/// The result of processing one message from a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Received {
    /// The answer is still incomplete.
    Part,
    /// A call number and its complete answer.
    Answer(u64, Bytes),
    Height(Box<Height>),
}

/// Reassembles answers. The parts of one answer are consecutive.
#[derive(Debug, Default)]
pub(crate) struct Parts {
    begun: Option<(u64, BytesMut)>,
}

impl Parts {
    /// Adds a message, and returns the answer or height that it completes, if any.
    pub(crate) fn push(&mut self, mut message: Bytes) -> Result<Received, Malformed> {
        let short = |_| Malformed("truncated answer".into());
        let number = message.try_get_u64_le().map_err(short)?;
        let more = match message.try_get_u8().map_err(short)? {
            LAST => false,
            MORE => true,
            HEIGHT if self.begun.is_none() => {
                return decode(&message).map(|height| Received::Height(Box::new(height)));
            }
            HEIGHT => return Err(Malformed("height message inside a multi-part answer".into())),
            kind => return Err(Malformed(format!("unknown message kind {kind}"))),
        };
        let Some((begun, mut body)) = self.begun.take() else {
            if more {
                self.begun = Some((number, message.into()));
                return Ok(Received::Part);
            }
            return Ok(Received::Answer(number, message));
        };
        if begun != number {
            return Err(Malformed("two answers are interleaved".into()));
        }
        if body.len() + message.len() > ANSWER_BYTES_MAX {
            return Err(Malformed(format!("an answer is longer than {ANSWER_BYTES_MAX} bytes")));
        }
        body.extend_from_slice(&message);
        if more {
            self.begun = Some((number, body));
            return Ok(Received::Part);
        }
        Ok(Received::Answer(number, body.freeze()))
    }
}

/// Decodes a body, and rejects trailing bytes.
pub(crate) fn decode<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Malformed> {
    decode_all(body).map_err(|mismatch| Malformed(mismatch.to_string()))
}

/// Converts to milliseconds, rounding up so that a short timeout does not become zero.
fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

/// Classifies read errors for failover.
pub(crate) trait ReadFailure: for<'de> Deserialize<'de> {
    /// Returns the error of the node, as opposed to that of the request.
    fn of_node(&self) -> Option<&ReadError>;
}

impl ReadFailure for ReadError {
    fn of_node(&self) -> Option<&ReadError> {
        Some(self)
    }
}

impl ReadFailure for KvReadError {
    fn of_node(&self) -> Option<&ReadError> {
        if let Self::Read(error) = self { Some(error) } else { None }
    }
}

/// Returns the error of a proposal whose request has this excessive size.
pub(crate) fn too_large(size: usize) -> ProposeError {
    let what = "request to a node in bytes".into();
    ProposeError::TooLarge { what, size, limit: REQUEST_BYTES_MAX }
}

/// Like [`too_large`], for a read.
pub(crate) fn too_large_read(size: usize) -> ReadError {
    let problem = format!("the request has {size} bytes; the limit is {REQUEST_BYTES_MAX}");
    ReadError::Unreachable { problem }
}

impl Request {
    /// Returns the frames of a request for proved decisions.
    pub(crate) fn proven_frames(&self) -> &[Frame] {
        match self {
            Self::ProposeProven(frame) => std::slice::from_ref(frame),
            Self::ProposeManyProven(frames) => frames,
            Self::ForCustomMachine(marked) => marked.proven_frames(),
            _ => &[],
        }
    }

    /// Returns the namespace of a proposal that needs no proof.
    pub(crate) fn proposed_to(&self) -> Option<&ShardKey> {
        match self {
            Self::Propose(frame) => Some(&frame.shard),
            Self::ProposeMany(frames) => Some(&frames.first()?.shard),
            Self::ForCustomMachine(marked) => marked.proposed_to(),
            _ => None,
        }
    }

    /// Whether the answer may be long.
    pub(crate) const fn is_long(&self) -> bool {
        matches!(
            self,
            Self::Scan { .. }
                | Self::Changes { .. }
                | Self::Orgs { .. }
                | Self::Namespaces { .. }
                | Self::ScanOrg { .. }
                | Self::Samples { .. }
                | Self::Query { .. }
                | Self::ChangeMembers(_)
                | Self::Transfer { .. }
                | Self::MemberBatches { .. }
        )
    }

    pub(crate) const fn is_proposal(&self) -> bool {
        matches!(
            self,
            Self::Propose(_)
                | Self::ProposeMany(_)
                | Self::ProposeProven(_)
                | Self::ProposeManyProven(_)
                | Self::ForCustomMachine(_)
        )
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{Commit, Decision, Position, ProposeError, Reply, SessionId};

    use super::*;

    fn frame(bytes: usize) -> Frame {
        let id = FrameId { session: SessionId::new([7; 16]), serial: 1 };
        Frame::new(id, ShardKey::new("acme", "orders").unwrap(), vec![1; bytes])
    }

    #[test]
    fn request_round_trips_and_truncation_is_rejected() {
        let within = Duration::from_micros(1_500);
        let bytes = request(7, within, &Request::Propose(frame(100))).unwrap();
        let (number, within, back) = read_request(bytes.clone()).unwrap();
        assert_eq!((number, within), (7, Duration::from_millis(2)));
        assert!(matches!(back, Request::Propose(back) if back == frame(100)));
        for length in 0..bytes.len() {
            assert!(read_request(bytes.slice(..length)).is_err(), "{length}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert!(read_request(longer.into()).is_err());
        // Any flipped bit is refused or is another request; none panics.
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let _ = read_request(flipped.into());
        }
    }

    #[test]
    fn largest_frame_fits_and_oversized_list_reports_its_size() {
        assert!(request(0, TIMEOUT_MAX, &Request::Propose(frame(1 << 20))).is_ok());
        let many = vec![frame(1 << 20); 3];
        let size = request(0, TIMEOUT_MAX, &Request::ProposeMany(many)).unwrap_err();
        assert!(size > 3 << 20, "{size}");
    }

    #[test]
    fn a_long_answer_comes_in_parts() {
        let reply = Reply::Known(vec![9; 3 * PART_BYTES].into());
        let position = Position::origin(GroupId::new(0));
        let sent: Result<Decision, ProposeError> =
            Ok(Decision::Accept(Commit { position, reply, proof: None }));
        let messages = answer(5, &sent);
        assert_eq!(messages.len(), 4);
        let mut parts = Parts::default();
        let (last, first) = messages.split_last().unwrap();
        for message in first {
            assert_eq!(parts.push(message.clone()), Ok(Received::Part));
        }
        let Ok(Received::Answer(number, body)) = parts.push(last.clone()) else {
            panic!("the last part ends the answer");
        };
        assert_eq!(number, 5);
        assert_eq!(decode::<Result<Decision, ProposeError>>(&body).unwrap(), sent);
        // Interleaved answers violate the protocol.
        parts.push(first[0].clone()).unwrap();
        let other = answer(6, &sent).remove(0);
        assert!(parts.push(other).is_err());
    }

    #[test]
    fn a_height_comes_between_answers_and_not_within_one() {
        let (head, proof) = (Bytes::from_static(b"head"), Bytes::from_static(b"proof"));
        let sent = Height { group: GroupId::new(1), index: 7, head, proof };
        let message = height(&sent);
        let mut parts = Parts::default();
        assert_eq!(parts.push(message.clone()), Ok(Received::Height(Box::new(sent))));
        let long = answer(5, &Bytes::from(vec![9; 2 * PART_BYTES]));
        assert_eq!(parts.push(long[0].clone()), Ok(Received::Part));
        assert!(parts.push(message.clone()).is_err());
        for length in 0..message.len() {
            assert!(Parts::default().push(message.slice(..length)).is_err(), "{length}");
        }
    }

    #[test]
    fn deep_nesting_is_rejected() {
        let deep = vec![0x91_u8; 1 << 16];
        assert!(decode::<Request>(&deep).is_err());
        let marks = b"\x81\xb0ForCustomMachine".repeat(1 << 16);
        assert!(decode::<Request>(&marks).is_err());
    }
}
