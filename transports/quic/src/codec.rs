//! The frame format of streams, and a decoder for untrusted input.
//!
//! ```text
//!   | length: 3 bytes | kind: 1 byte | CRC-32: 4 bytes | body: `length` bytes |     little-endian
//! ```
//!
//! 1. A length above the limit of its kind is rejected before any allocation.
//! 2. A body's buffer grows with the bytes received, never with the announced length.
//! 3. The checksum covers length, kind and body. It detects accidents; TLS detects tampering.
//! 4. Any error closes the connection, because the frame boundaries are unknown afterwards.

use bytes::{Buf as _, Bytes, BytesMut};
use quorate_replicator::limits::{BULK_HEAD_BYTES_MAX, MESSAGE_BYTES_MAX};

use crate::introductions::INTRODUCTION_BYTES_MAX;
use crate::limits::BULK_CHUNK_BYTES_MAX;
use crate::subject::CLIENT_NAME_BYTES_MAX;

/// The size of the frame header.
pub(crate) const HEAD_BYTES: usize = 8;

/// The maximum body size of a frame that several messages share. It is small because retaining one
/// message retains the whole frame.
pub(crate) const BATCH_BYTES_MAX: usize = 4 << 10;

/// The maximum size of the reason in a bulk refusal.
pub(crate) const REASON_BYTES_MAX: usize = 1 << 10;

/// The initial capacity of a body's buffer, which grows as data arrives.
const BODY_BYTES_INITIAL: usize = 16 << 10;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Identifies a node. The first frame that each of two peers sends.
    Hello = 1,
    /// Identifies a channel. The first frame of a message stream.
    Channel = 2,
    /// One message of a channel.
    Message = 3,
    /// Several length-prefixed messages of a channel.
    Messages = 4,
    /// Offers a bulk body.
    BulkOffer = 5,
    /// Accepts an offer, with the offset at which the sender must resume.
    BulkAccept = 6,
    /// A chunk of a body.
    BulkChunk = 7,
    /// Acknowledges a body up to an offset.
    BulkTaken = 8,
    /// Confirms that the receiver has the whole body.
    BulkDone = 9,
    /// Refuses or aborts a transfer, with a reason.
    BulkRefuse = 10,
    /// Identifies a client. The first frame that a client sends.
    ClientHello = 11,
    /// Identifies a node. The first frame that a client receives.
    Welcome = 12,
    /// The only frame in each direction between two nodes that need not be peers.
    Introduction = 13,
}

impl Kind {
    #[cfg(test)]
    pub(crate) const ALL: [Self; 13] = [
        Self::Hello,
        Self::Channel,
        Self::Message,
        Self::Messages,
        Self::BulkOffer,
        Self::BulkAccept,
        Self::BulkChunk,
        Self::BulkTaken,
        Self::BulkDone,
        Self::BulkRefuse,
        Self::ClientHello,
        Self::Welcome,
        Self::Introduction,
    ];

    pub(crate) fn of(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Hello,
            2 => Self::Channel,
            3 => Self::Message,
            4 => Self::Messages,
            5 => Self::BulkOffer,
            6 => Self::BulkAccept,
            7 => Self::BulkChunk,
            8 => Self::BulkTaken,
            9 => Self::BulkDone,
            10 => Self::BulkRefuse,
            11 => Self::ClientHello,
            12 => Self::Welcome,
            13 => Self::Introduction,
            _ => return None,
        })
    }

    /// Returns the allowed body sizes.
    pub(crate) const fn body_bytes(self) -> std::ops::RangeInclusive<usize> {
        match self {
            Self::Hello => 52..=52,
            Self::Channel => 1..=1,
            Self::Message => 0..=MESSAGE_BYTES_MAX,
            Self::Messages => 2..=BATCH_BYTES_MAX,
            Self::BulkOffer => 24..=24 + BULK_HEAD_BYTES_MAX,
            Self::BulkAccept | Self::BulkTaken => 8..=8,
            Self::BulkChunk => 9..=8 + BULK_CHUNK_BYTES_MAX,
            Self::BulkDone => 0..=0,
            Self::BulkRefuse => 0..=REASON_BYTES_MAX,
            Self::ClientHello => 21..=20 + CLIENT_NAME_BYTES_MAX,
            Self::Welcome => 40..=40,
            Self::Introduction => 0..=INTRODUCTION_BYTES_MAX,
        }
    }
}

/// One frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Frame {
    pub(crate) kind: Kind,
    pub(crate) body: Bytes,
}

/// Why a frame could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("a frame of kind {0} does not exist")]
    Kind(u8),
    #[error("a frame of kind {kind:?} has {bytes} bytes, which is an invalid length")]
    Length { kind: Kind, bytes: usize },
    #[error("the checksum of a frame of kind {0:?} is wrong")]
    Checksum(Kind),
    #[error("a frame of kind {found:?} arrived where {expected:?} was expected")]
    Unexpected { expected: Kind, found: Kind },
    #[error("the stream ends in the middle of a frame")]
    Truncated,
    #[error("a frame of kind {0:?} cannot be read")]
    Body(Kind),
}

/// Returns the header of a frame whose body is the concatenation of `parts`.
pub(crate) fn head(kind: Kind, parts: &[&[u8]]) -> [u8; HEAD_BYTES] {
    let bytes = parts.iter().map(|part| part.len()).sum::<usize>();
    assert!(kind.body_bytes().contains(&bytes), "invalid length {bytes} for a {kind:?} frame");
    let word = (bytes as u32) | (kind as u32) << 24;
    let mut head = [0; HEAD_BYTES];
    head[..4].copy_from_slice(&word.to_le_bytes());
    let mut crc = crc32fast::Hasher::new();
    crc.update(&head[..4]);
    parts.iter().for_each(|part| crc.update(part));
    head[4..].copy_from_slice(&crc.finalize().to_le_bytes());
    head
}

/// Encodes a whole frame into one buffer.
pub(crate) fn frame(kind: Kind, body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(HEAD_BYTES + body.len());
    bytes.extend_from_slice(&head(kind, &[body]));
    bytes.extend_from_slice(body);
    bytes.freeze()
}

/// Splits a stream into frames, however its bytes are chunked.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    /// If set, the only accepted kind.
    only: Option<Kind>,
    /// A kind that is accepted besides `only`.
    or: Option<Kind>,
    /// Received bytes that are not yet decoded.
    input: Bytes,
    /// The header of the current frame, possibly incomplete.
    head: [u8; HEAD_BYTES],
    head_bytes: usize,
    /// The body of the current frame, once its header is complete.
    body: Option<Arriving>,
}

#[derive(Debug)]
struct Arriving {
    kind: Kind,
    bytes: usize,
    body: Vec<u8>,
}

impl Arriving {
    /// Moves the bytes that belong to the body out of `input`.
    fn take(&mut self, input: &mut Bytes) {
        let taken = input.len().min(self.bytes - self.body.len());
        let needed = self.body.len() + taken;
        if needed > self.body.capacity() {
            // Double the capacity to limit copying, up to the size of the body.
            let capacity = needed.max(self.body.capacity() * 2).min(self.bytes);
            self.body.reserve_exact(capacity - self.body.len());
        }
        self.body.extend_from_slice(&input[..taken]);
        input.advance(taken);
    }
}

impl Decoder {
    /// Creates a decoder that rejects all other kinds by their header, before allocating.
    pub(crate) fn only(kind: Kind) -> Self {
        Self { only: Some(kind), ..Self::default() }
    }

    /// Accepts one more kind than [`only`](Self::only).
    pub(crate) fn or(self, kind: Kind) -> Self {
        Self { or: Some(kind), ..self }
    }

    /// Returns the kind and length in a header, if the kind is allowed on this stream.
    fn read_head(&self, head: &[u8; HEAD_BYTES]) -> Result<(Kind, usize), FrameError> {
        let (found, bytes) = read_head(head)?;
        match self.only {
            Some(expected) if expected != found && self.or != Some(found) => {
                Err(FrameError::Unexpected { expected, found })
            }
            _ => Ok((found, bytes)),
        }
    }

    /// Adds the next piece of the stream. The caller must first drain the previous piece.
    pub(crate) fn push(&mut self, piece: Bytes) {
        assert!(self.input.is_empty(), "the previous piece was not fully decoded");
        self.input = piece;
    }

    /// Returns whether a frame is partially received.
    pub(crate) fn in_frame(&self) -> bool {
        self.head_bytes > 0 || !self.input.is_empty()
    }

    /// Returns the next complete frame, or `None` if more input is needed.
    pub(crate) fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        loop {
            match &mut self.body {
                None => {
                    if self.head_bytes == 0 && self.input.len() >= HEAD_BYTES {
                        let (head, rest) = self.input.split_at(HEAD_BYTES);
                        let head: [u8; HEAD_BYTES] = head.try_into().expect("split at HEAD_BYTES");
                        let (kind, bytes) = self.read_head(&head)?;
                        if let Some(body) = rest.get(..bytes) {
                            check(&head, kind, body)?;
                            // Copy, or the message would keep the whole datagram allocated.
                            let body = Bytes::copy_from_slice(body);
                            self.input.advance(HEAD_BYTES + bytes);
                            return Ok(Some(Frame { kind, body }));
                        }
                    }
                    let taken = self.input.len().min(HEAD_BYTES - self.head_bytes);
                    self.head[self.head_bytes..self.head_bytes + taken]
                        .copy_from_slice(&self.input[..taken]);
                    self.input.advance(taken);
                    self.head_bytes += taken;
                    if self.head_bytes < HEAD_BYTES {
                        return Ok(None);
                    }
                    let (kind, bytes) = self.read_head(&self.head)?;
                    let body = Vec::with_capacity(bytes.min(BODY_BYTES_INITIAL));
                    self.body = Some(Arriving { kind, bytes, body });
                }
                Some(arriving) => {
                    arriving.take(&mut self.input);
                    if arriving.body.len() < arriving.bytes {
                        return Ok(None);
                    }
                    let kind = arriving.kind;
                    check(&self.head, kind, &arriving.body)?;
                    let body = std::mem::take(&mut arriving.body).into();
                    self.body = None;
                    self.head_bytes = 0;
                    return Ok(Some(Frame { kind, body }));
                }
            }
        }
    }

    /// Checks that the stream ends on a frame boundary.
    pub(crate) fn end(&self) -> Result<(), FrameError> {
        if self.in_frame() { Err(FrameError::Truncated) } else { Ok(()) }
    }
}

impl Frame {
    /// Returns the body if the frame is of the expected kind.
    pub(crate) fn expect(self, expected: Kind) -> Result<Bytes, FrameError> {
        let found = self.kind;
        if found == expected {
            Ok(self.body)
        } else {
            Err(FrameError::Unexpected { expected, found })
        }
    }
}

fn read_head(head: &[u8; HEAD_BYTES]) -> Result<(Kind, usize), FrameError> {
    let [low, middle, high, kind, ..] = *head;
    let kind = Kind::of(kind).ok_or(FrameError::Kind(kind))?;
    let bytes = u32::from_le_bytes([low, middle, high, 0]) as usize;
    if !kind.body_bytes().contains(&bytes) {
        return Err(FrameError::Length { kind, bytes });
    }
    Ok((kind, bytes))
}

fn check(head: &[u8; HEAD_BYTES], kind: Kind, body: &[u8]) -> Result<(), FrameError> {
    let (word, crc) = head.split_at(4);
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(word);
    hasher.update(body);
    if hasher.finalize().to_le_bytes() == crc { Ok(()) } else { Err(FrameError::Checksum(kind)) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_replicator::{BulkId, BulkOffer, Channel, ClusterId, NodeId};

    use super::*;
    use crate::hello::{ClientHello, Hello, Welcome};
    use crate::wire;

    /// Returns one encoded frame of each kind.
    fn samples() -> Vec<(Kind, Bytes)> {
        let hello = Hello {
            protocol: 1,
            cluster: ClusterId::new([0xa5; 16]),
            node: NodeId::new(2),
            incarnation: 77,
            attempt: 3,
            to: NodeId::new(1),
        };
        let offer =
            BulkOffer { id: BulkId(u128::MAX / 3), bytes: 1 << 40, head: Bytes::from("head") };
        let client =
            ClientHello { protocol: 1, cluster: ClusterId::new([0xa5; 16]), name: "ops".into() };
        let welcome = Welcome {
            protocol: 1,
            cluster: ClusterId::new([0xa5; 16]),
            node: NodeId::new(2),
            incarnation: 77,
            lanes_max: 16,
        };
        let chunk = [&*wire::chunk_head(1 << 33, b"some bytes"), b"some bytes"].concat();
        let samples = vec![
            (Kind::Hello, hello.encode()),
            (Kind::Channel, wire::channel(Channel::Entries)),
            (Kind::Message, frame(Kind::Message, b"a message of a few bytes")),
            (Kind::Messages, frame(Kind::Messages, b"\x03\0abc\0\0\x01\0d")),
            (Kind::BulkOffer, wire::offer(&offer)),
            (Kind::BulkAccept, wire::offset_frame(Kind::BulkAccept, 1 << 20)),
            (Kind::BulkChunk, chunk.into()),
            (Kind::BulkTaken, wire::offset_frame(Kind::BulkTaken, u64::MAX)),
            (Kind::BulkDone, frame(Kind::BulkDone, &[])),
            (Kind::BulkRefuse, wire::refuse("too old for me")),
            (Kind::ClientHello, client.encode()),
            (Kind::Welcome, welcome.encode()),
            (Kind::Introduction, frame(Kind::Introduction, b"any bytes")),
        ];
        assert_eq!(samples.iter().map(|(kind, _)| *kind).collect::<Vec<_>>(), Kind::ALL);
        samples
    }

    /// Decodes a whole stream, `piece` bytes at a time.
    fn decode(stream: &[u8], piece: usize) -> Result<Vec<Frame>, FrameError> {
        let mut decoder = Decoder::default();
        let mut frames = Vec::new();
        for piece in stream.chunks(piece.max(1)) {
            decoder.push(Bytes::copy_from_slice(piece));
            while let Some(frame) = decoder.next()? {
                frames.push(frame);
            }
        }
        decoder.end()?;
        Ok(frames)
    }

    /// Parses the body of a frame as a receiver would.
    fn read(frame: Frame) -> Result<(), FrameError> {
        if matches!(frame.kind, Kind::Message | Kind::Messages) {
            let mut messages = wire::Messages::of(frame)?;
            while messages.next()?.is_some() {}
            return Ok(());
        }
        let Frame { kind, body } = frame;
        match kind {
            Kind::Hello => Hello::decode(body).map(drop),
            Kind::Channel => wire::read_channel(&body).map(drop),
            Kind::BulkOffer => wire::read_offer(body).map(drop),
            Kind::BulkChunk => wire::read_chunk(body).map(drop),
            Kind::BulkAccept | Kind::BulkTaken => wire::read_offset(kind, &body).map(drop),
            Kind::BulkRefuse => {
                let _ = wire::read_reason(&body);
                Ok(())
            }
            Kind::ClientHello => ClientHello::decode(body).map(drop),
            Kind::Welcome => Welcome::decode(body).map(drop),
            Kind::Message | Kind::Messages | Kind::BulkDone | Kind::Introduction => Ok(()),
        }
    }

    #[test]
    fn frames_round_trip_with_any_chunking() {
        let stream: Vec<u8> = samples().iter().flat_map(|(_, bytes)| bytes.to_vec()).collect();
        for piece in 1..=stream.len() {
            let frames = decode(&stream, piece).unwrap();
            let kinds: Vec<_> = frames.iter().map(|frame| frame.kind).collect();
            assert_eq!(kinds, Kind::ALL, "in pieces of {piece}");
            assert_eq!(frames[2].body, "a message of a few bytes");
            frames.into_iter().for_each(|frame| read(frame).unwrap());
        }
    }

    #[test]
    fn every_bit_flip_of_each_kind_is_refused() {
        for (kind, bytes) in samples() {
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                for piece in [1, 7, flipped.len()] {
                    let result = decode(&flipped, piece);
                    assert!(result.is_err(), "{kind:?} with bit {bit} flipped: {result:?}");
                }
                // The bytes that follow must not pass as the rest of a longer frame, or as a
                // separate frame.
                let stream = [&*flipped, &*bytes, &*bytes].concat();
                let result = decode(&stream, stream.len());
                assert!(result.is_err(), "{kind:?} with bit {bit} flipped, and more: {result:?}");
            }
        }
    }

    #[test]
    fn every_truncation_of_each_kind_is_refused() {
        for (kind, bytes) in samples() {
            for end in 1..bytes.len() {
                for piece in [1, end] {
                    let result = decode(&bytes[..end], piece);
                    assert_eq!(result, Err(FrameError::Truncated), "{kind:?} cut at {end}");
                }
            }
        }
    }

    #[test]
    fn excessive_length_is_rejected_by_header() {
        for kind in Kind::ALL {
            let max = *kind.body_bytes().end();
            for bytes in [max + 1, 0xff_ffff] {
                let word = (bytes as u32) | (kind as u32) << 24;
                let mut head = [0; HEAD_BYTES];
                head[..4].copy_from_slice(&word.to_le_bytes());
                let mut decoder = Decoder::default();
                decoder.push(Bytes::copy_from_slice(&head));
                assert_eq!(decoder.next(), Err(FrameError::Length { kind, bytes }));
            }
        }
    }

    #[test]
    fn unexpected_kind_is_rejected_by_header() {
        for (found, bytes) in samples() {
            for piece in [1, HEAD_BYTES] {
                let mut decoder = Decoder::only(Kind::Hello);
                let mut taken = Ok(None);
                for piece in bytes[..HEAD_BYTES].chunks(piece) {
                    decoder.push(Bytes::copy_from_slice(piece));
                    taken = decoder.next();
                }
                let expected = Kind::Hello;
                let refused = Err(FrameError::Unexpected { expected, found });
                assert_eq!(taken, if found == expected { Ok(None) } else { refused });
            }
        }
    }

    #[test]
    fn memory_grows_with_received_bytes_only() {
        let message = vec![7; MESSAGE_BYTES_MAX];
        let stream = frame(Kind::Message, &message);
        let mut decoder = Decoder::default();
        let mut pushed = 0;
        for piece in stream.chunks(1200) {
            decoder.push(Bytes::copy_from_slice(piece));
            pushed += piece.len();
            if let Some(frame) = decoder.next().unwrap() {
                assert_eq!(frame.body, message);
                assert_eq!(pushed, stream.len());
                return;
            }
            let held = decoder.body.as_ref().map_or(0, |arriving| arriving.body.capacity());
            assert!(held <= 2 * pushed + BODY_BYTES_INITIAL, "{held} bytes held for {pushed}");
        }
        panic!("the message did not come out");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            stream in prop::collection::vec(any::<u8>(), 0..2000),
            piece in 1usize..64,
        ) {
            let _ = decode(&stream, piece);
        }

        #[test]
        fn arbitrary_body_with_valid_checksum_never_panics(
            number in 0..Kind::ALL.len(),
            mut body in prop::collection::vec(any::<u8>(), 0..2000),
        ) {
            let kind = Kind::ALL[number];
            body.truncate(*kind.body_bytes().end());
            body.resize(body.len().max(*kind.body_bytes().start()), 0);
            let frames = decode(&frame(kind, &body), 100).unwrap();
            for frame in frames {
                let _ = read(frame);
            }
        }
    }
}
