//! Hashes of batch bodies. Frames form a Merkle tree, so each can be proved without the others.
//!
//! ```text
//!   bytes of a batch:  front | shard 0 | shard 1 | .. | middle | frame 0 | frame 1 | ..
//!                        |     \_______ tree ______/      |      \_______ tree ______/
//!                        +----------------+---------------+---------------+
//!                                         hash
//! ```
//!
//! The body is split at the element boundaries of the batch encoding, and the parts cover every
//! byte. Two batches with the same hash therefore have the same bytes, and each frame has exactly
//! one slot. Bytes inside a payload never form a leaf, even if they look like a frame.

use bytes::Bytes;

use crate::call_frame::{CallFrame, CallHead};
use crate::codec::{Malformed, Writer, hash};
use crate::header::BodyKind;

/// Hash keys that separate leaves from inner nodes, and both from all other hashes. They must not
/// change.
const LEAF: &[u8; 32] = b"quorate 1, leaf of a batch tree.";
const NODE: &[u8; 32] = b"quorate 1, node of a batch tree.";

/// Maximum length of an array in a batch. Valid batches never exceed it.
const ELEMENTS_MAX: usize = 1 << 16;

/// Returns the hash of a batch body.
pub fn body_hash(kind: BodyKind, body: &[u8]) -> [u8; 32] {
    match (kind, Parts::of(body)) {
        (BodyKind::Frames, Some(parts)) => {
            let tree = |leaves: &[&[u8]]| root(leaves.iter().map(|leaf| hash_leaf(leaf)).collect());
            let counts = [parts.shards.len(), parts.frames.len()];
            let roots = [tree(&parts.shards), tree(&parts.frames)];
            hash_batch(parts.front, parts.middle, counts, roots)
        }
        // Other bodies are hashed whole. Validators do not vote for frames that cannot be proved.
        // The label is hashed and must not change.
        _ => hash("quorate 1 body", &[&[kind.code()], body]),
    }
}

/// Returns whether each frame of `body` can be proved individually.
///
/// Engines decode more encodings than this function accepts. Honest validators vote only for bodies
/// that pass it, because the frames of other bodies could not be proved.
pub fn is_provable(body: &[u8]) -> bool {
    Parts::of(body).is_some()
}

/// Returns the frames of a batch, or `None` if `body` is malformed.
pub fn frames_of(body: &Bytes) -> Option<Vec<ProvenFrame>> {
    let parts = Parts::of(body)?;
    let frames = (0..).zip(&parts.frames).map(|(slot, frame)| {
        let frame = Cursor { bytes: frame, at: 0 }.frame()?;
        let shard = parts.shards.get(usize::try_from(frame.shard).ok()?)?;
        let shard = Cursor { bytes: shard, at: 0 }.text()?;
        let shard = String::from_utf8(shard.to_vec()).ok()?;
        proven(slot, &frame, shard, |payload| body.slice_ref(payload))
    });
    frames.collect()
}

/// Returns the call head and signed fields of each frame, or `None` if `body` is malformed.
pub(crate) fn calls_of(body: &[u8]) -> Option<Vec<(Option<CallHead<'_>>, CallFrame<'_>)>> {
    let parts = Parts::of(body)?;
    let frames = parts.frames.iter().map(|frame| {
        let frame = Cursor { bytes: frame, at: 0 }.frame()?;
        let shard = parts.shards.get(usize::try_from(frame.shard).ok()?)?;
        let shard = Cursor { bytes: shard, at: 0 }.text()?;
        let call = CallFrame {
            session: frame.session.try_into().ok()?,
            serial: frame.serial,
            settled: frame.settled,
            shard: std::str::from_utf8(shard).ok()?,
            payload: frame.payload,
            valid_until_ms: frame.valid_until_ms,
        };
        Some((frame.call, call))
    });
    frames.collect()
}

fn proven(
    slot: u32,
    frame: &RawFrame<'_>,
    shard: String,
    payload: impl FnOnce(&[u8]) -> Bytes,
) -> Option<ProvenFrame> {
    Some(ProvenFrame {
        slot,
        session: frame.session.try_into().ok()?,
        serial: frame.serial,
        shard,
        payload: payload(frame.payload),
        valid_until_ms: frame.valid_until_ms,
    })
}

fn hash_batch(front: &[u8], middle: &[u8], counts: [usize; 2], roots: [[u8; 32]; 2]) -> [u8; 32] {
    let [shards, frames] = counts.map(|count| (count as u64).to_le_bytes());
    let [shards_root, frames_root] = roots;
    let front_bytes = (front.len() as u64).to_le_bytes();
    let parts = [&front_bytes[..], front, middle, &shards, &frames, &shards_root, &frames_root];
    // The label is hashed and must not change.
    hash("quorate 1 batch", &parts)
}

fn hash_leaf(bytes: &[u8]) -> [u8; 32] {
    *blake3::keyed_hash(LEAF, bytes).as_bytes()
}

fn hash_node(left: &[u8; 32], right: &[u8; 32]) -> [u8; 32] {
    let mut both = [0; 64];
    let (first, second) = both.split_at_mut(32);
    first.copy_from_slice(left);
    second.copy_from_slice(right);
    *blake3::keyed_hash(NODE, &both).as_bytes()
}

/// Returns the Merkle root, or zeros for an empty tree. An unpaired hash moves up unchanged.
fn root(mut row: Vec<[u8; 32]>) -> [u8; 32] {
    while row.len() > 1 {
        row = row_above(&row);
    }
    row.first().copied().unwrap_or([0; 32])
}

fn row_above(row: &[[u8; 32]]) -> Vec<[u8; 32]> {
    let above = row.chunks(2).map(|pair| match pair {
        [left, right] => hash_node(left, right),
        [alone] => *alone,
        _ => [0; 32],
    });
    above.collect()
}

/// A Merkle tree that keeps all rows, so that building a path needs no hashing.
#[derive(Clone, Debug)]
struct Tree {
    leaves: Vec<Bytes>,
    /// From the hashes of the leaves to the row below the root.
    rows: Vec<Vec<[u8; 32]>>,
}

impl Tree {
    fn new(leaves: Vec<Bytes>) -> Self {
        let mut rows = Vec::new();
        let mut row: Vec<_> = leaves.iter().map(|leaf| hash_leaf(leaf)).collect();
        while row.len() > 1 {
            let above = row_above(&row);
            rows.push(row);
            row = above;
        }
        Self { leaves, rows }
    }

    /// Returns the leaf at `position` with its Merkle path.
    fn leaf(&self, position: u32) -> Option<Leaf> {
        let mut at = usize::try_from(position).ok()?;
        let bytes = self.leaves.get(at)?.clone();
        let mut path = Vec::with_capacity(self.rows.len());
        for row in &self.rows {
            path.extend(row.get(at ^ 1));
            at /= 2;
        }
        Some(Leaf { count: u32::try_from(self.leaves.len()).ok()?, position, bytes, path })
    }
}

/// Computes the root from a leaf and its path. Returns `None` if `position` is out of range or
/// `path` has the wrong length.
fn root_from_path(
    leaf: [u8; 32],
    mut position: usize,
    mut count: usize,
    path: &[[u8; 32]],
) -> Option<[u8; 32]> {
    if position >= count {
        return None;
    }
    let mut hash = leaf;
    let mut path = path.iter();
    while count > 1 {
        if position ^ 1 < count {
            let sibling = path.next()?;
            hash = if position.is_multiple_of(2) {
                hash_node(&hash, sibling)
            } else {
                hash_node(sibling, &hash)
            };
        }
        position /= 2;
        count = count.div_ceil(2);
    }
    path.next().is_none().then_some(hash)
}

/// A batch of frames, split at its element boundaries.
struct Parts<'a> {
    front: &'a [u8],
    shards: Vec<&'a [u8]>,
    middle: &'a [u8],
    frames: Vec<&'a [u8]>,
}

impl<'a> Parts<'a> {
    /// Splits a MessagePack batch: an array of version, log time, history index, history hash,
    /// shards and frames.
    fn of(body: &'a [u8]) -> Option<Self> {
        let mut cursor = Cursor { bytes: body, at: 0 };
        if cursor.array()? != 6 {
            return None;
        }
        for _ in 0..3 {
            cursor.integer()?;
        }
        cursor.binary()?;
        let shards = cursor.array()?;
        let front = cursor.since(0)?;
        let shards = cursor.elements(shards, |cursor| cursor.text().map(drop))?;
        let start = cursor.at;
        let frames = cursor.array()?;
        let middle = cursor.since(start)?;
        let frames = cursor.elements(frames, |cursor| cursor.frame().map(drop))?;
        (cursor.at == body.len()).then_some(Self { front, shards, middle, frames })
    }
}

/// A frame as recorded in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs)]
pub struct ProvenFrame {
    /// The position of the frame in the batch.
    pub slot: u32,
    /// The session of the frame.
    pub session: [u8; 16],
    /// The serial within the session.
    pub serial: u64,
    /// The target shard, as `org/namespace`.
    pub shard: String,
    /// The payload.
    pub payload: Bytes,
    /// The log time, in milliseconds, after which the frame is not applied.
    pub valid_until_ms: Option<u64>,
}

/// The fields of a frame, borrowed from its encoding.
struct RawFrame<'a> {
    session: &'a [u8],
    serial: u64,
    settled: u64,
    shard: u64,
    payload: &'a [u8],
    /// Offset of the end of the payload in the cursor's input.
    payload_end: usize,
    valid_until_ms: Option<u64>,
    call: Option<CallHead<'a>>,
}

/// A reader for the subset of MessagePack that batches use.
struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Cursor<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let end = self.at.checked_add(count)?;
        let taken = self.bytes.get(self.at..end)?;
        self.at = end;
        Some(taken)
    }

    fn since(&self, start: usize) -> Option<&'a [u8]> {
        self.bytes.get(start..self.at)
    }

    fn u8(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    /// Reads a big-endian integer of `bytes` bytes.
    fn number(&mut self, bytes: usize) -> Option<u64> {
        Some(self.take(bytes)?.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
    }

    fn integer(&mut self) -> Option<u64> {
        match self.u8()? {
            small @ 0..=0x7f => Some(small.into()),
            0xcc => self.number(1),
            0xcd => self.number(2),
            0xce => self.number(4),
            0xcf => self.number(8),
            _ => None,
        }
    }

    fn sized(&mut self, bytes: usize) -> Option<&'a [u8]> {
        let length = self.number(bytes)?;
        self.take(usize::try_from(length).ok()?)
    }

    fn binary(&mut self) -> Option<&'a [u8]> {
        match self.u8()? {
            0xc4 => self.sized(1),
            0xc5 => self.sized(2),
            0xc6 => self.sized(4),
            _ => None,
        }
    }

    fn text(&mut self) -> Option<&'a [u8]> {
        match self.u8()? {
            short @ 0xa0..=0xbf => self.take(usize::from(short & 0x1f)),
            0xd9 => self.sized(1),
            0xda => self.sized(2),
            0xdb => self.sized(4),
            _ => None,
        }
    }

    fn array(&mut self) -> Option<usize> {
        let count = match self.u8()? {
            short @ 0x90..=0x9f => u64::from(short & 0xf),
            0xdc => self.number(2)?,
            0xdd => self.number(4)?,
            _ => return None,
        };
        usize::try_from(count).ok().filter(|count| *count <= ELEMENTS_MAX)
    }

    fn elements(
        &mut self,
        count: usize,
        element: impl Fn(&mut Self) -> Option<()>,
    ) -> Option<Vec<&'a [u8]>> {
        let mut elements = Vec::new();
        for _ in 0..count {
            let start = self.at;
            element(self)?;
            elements.push(self.since(start)?);
        }
        Some(elements)
    }

    /// Reads a frame: an array of session, serial, settled serial, shard index, payload, and expiry
    /// or nil. The first frame of a signed call also has the call's frame count, key and signature.
    fn frame(&mut self) -> Option<RawFrame<'a>> {
        let elements = self.array()?;
        if !matches!(elements, 6 | 7) {
            return None;
        }
        let (session, serial, settled) = (self.binary()?, self.integer()?, self.integer()?);
        let (shard, payload) = (self.integer()?, self.binary()?);
        let payload_end = self.at;
        let valid_until_ms = match self.bytes.get(self.at)? {
            0xc0 => {
                self.at += 1;
                None
            }
            _ => Some(self.integer()?),
        };
        let call = match elements {
            6 => None,
            _ if self.array()? != 3 => return None,
            _ => Some(CallHead {
                frames: u32::try_from(self.integer()?).ok()?,
                key: self.binary()?,
                signature: self.binary()?,
            }),
        };
        Some(RawFrame {
            session,
            serial,
            settled,
            shard,
            payload,
            payload_end,
            valid_until_ms,
            call,
        })
    }
}

/// Builds proofs for the frames of one batch.
///
/// The batch is hashed once. After that, the cost of a proof depends only on the proof's size.
#[derive(Clone, Debug)]
pub struct FrameProofs {
    front: Bytes,
    middle: Bytes,
    shards: Tree,
    frames: Tree,
}

impl FrameProofs {
    /// Hashes a batch. Returns `None` if `body` is malformed.
    pub fn new(body: &Bytes) -> Option<Self> {
        let parts = Parts::of(body)?;
        let tree =
            |leaves: &[&[u8]]| Tree::new(leaves.iter().map(|it| body.slice_ref(it)).collect());
        Some(Self {
            front: body.slice_ref(parts.front),
            middle: body.slice_ref(parts.middle),
            shards: tree(&parts.shards),
            frames: tree(&parts.frames),
        })
    }

    /// Returns the proof of the frame in `slot`, or `None` if there is no such frame.
    pub fn proof(&self, slot: u32) -> Option<FrameProof> {
        let frames = self.frames.leaf(slot)?;
        let shard = Cursor { bytes: &frames.bytes, at: 0 }.frame()?.shard;
        let shards = self.shards.leaf(u32::try_from(shard).ok()?)?;
        Some(FrameProof { front: self.front.clone(), middle: self.middle.clone(), shards, frames })
    }
}

/// An inclusion proof for one frame, verifiable against the header of its batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameProof {
    front: Bytes,
    middle: Bytes,
    shards: Leaf,
    frames: Leaf,
}

/// A leaf with its Merkle path.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Leaf {
    /// Number of leaves in the tree.
    count: u32,
    position: u32,
    bytes: Bytes,
    path: Vec<[u8; 32]>,
}

/// Version of the encoding of a proof.
const VERSION: u8 = 1;

/// Maximum length of a Merkle path.
const PATH_MAX: usize = ELEMENTS_MAX.ilog2() as usize;

const WHAT: &str = "proof of a frame";

impl FrameProof {
    /// Returns the proof of the frame in `slot`, or `None` if there is no such frame.
    ///
    /// Use [`FrameProofs`] to prove several frames of one batch.
    pub fn new(body: &Bytes, slot: u32) -> Option<Self> {
        FrameProofs::new(body)?.proof(slot)
    }

    /// Verifies the proof against the body hash from a header, and returns the frame.
    ///
    /// # Errors
    ///
    /// The proof does not match any frame of that batch.
    pub fn verify(&self, body: &[u8; 32]) -> Result<ProvenFrame, Malformed> {
        let wrong = |problem: &str| Malformed::new(WHAT, problem);
        let root = |leaf: &Leaf| {
            let position = usize::try_from(leaf.position).ok()?;
            let count = usize::try_from(leaf.count).ok()?;
            root_from_path(hash_leaf(&leaf.bytes), position, count, &leaf.path)
        };
        let counts = [&self.shards, &self.frames].map(|leaf| leaf.count as usize);
        let (Some(shards), Some(frames)) = (root(&self.shards), root(&self.frames)) else {
            return Err(wrong("the Merkle path does not match the position of its leaf"));
        };
        if hash_batch(&self.front, &self.middle, counts, [shards, frames]) != *body {
            return Err(wrong("the proof does not match the batch hash in the header"));
        }
        // Read the frame only from bytes under the root, because a quorum voted for those.
        let mut cursor = Cursor { bytes: &self.frames.bytes, at: 0 };
        let frame = cursor.frame().ok_or_else(|| wrong("its frame cannot be read"))?;
        if frame.shard != u64::from(self.shards.position) {
            return Err(wrong("the frame belongs to another shard, not the one in the proof"));
        }
        let shard = Cursor { bytes: &self.shards.bytes, at: 0 }.text();
        let shard = shard.and_then(|text| String::from_utf8(text.to_vec()).ok());
        let shard = shard.ok_or_else(|| wrong("its shard cannot be read"))?;
        let payload = |payload: &[u8]| self.frames.bytes.slice_ref(payload);
        proven(self.frames.position, &frame, shard, payload)
            .ok_or_else(|| wrong("the session id has the wrong length"))
    }

    /// Encodes the proof for [`decode`](Self::decode).
    pub fn encode(&self) -> Vec<u8> {
        let mut writer = Writer::default().u8(VERSION).long(&self.front).long(&self.middle);
        for Leaf { count, position, bytes, path } in [&self.shards, &self.frames] {
            let rows = u8::try_from(path.len()).expect("a tree has at most 16 rows");
            writer = writer.u32(*count).u32(*position).long(bytes).u8(rows);
            writer = path.iter().fold(writer, |writer, hash| writer.bytes(hash));
        }
        writer.done()
    }

    /// Encodes the proof for [`decode_with`](Self::decode_with), for a receiver that already has
    /// the payload. Returns `None` if the frame is malformed.
    pub fn encode_without_payload(&self) -> Option<Vec<u8>> {
        let bytes = &self.frames.bytes;
        let frame = Cursor { bytes, at: 0 }.frame()?;
        let at = frame.payload_end.checked_sub(frame.payload.len())?;
        let rest = [bytes.get(..at)?, bytes.get(frame.payload_end..)?].concat();
        let frames = Leaf { bytes: rest.into(), ..self.frames.clone() };
        let rest = Self { frames, ..self.clone() }.encode();
        Some(Writer::default().u32(u32::try_from(at).ok()?).bytes(&rest).done())
    }

    /// Decodes a proof and reinserts the payload of its frame.
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding. Only [`verify`](Self::verify) detects a wrong payload.
    pub fn decode_with(bytes: &Bytes, payload: &[u8]) -> Result<Self, Malformed> {
        let mut reader = crate::codec::Reader::new(WHAT, bytes);
        let at = reader.u32()?;
        let mut proof = Self::decode(&bytes.slice_ref(reader.rest()))?;
        let rest = &proof.frames.bytes;
        let parts = usize::try_from(at).ok().and_then(|at| rest.split_at_checked(at));
        let (before, after) = parts.ok_or_else(|| {
            Malformed::new(
                WHAT,
                format!("payload offset {at} exceeds the frame length {}", rest.len()),
            )
        })?;
        proof.frames.bytes = [before, payload, after].concat().into();
        Ok(proof)
    }

    /// Decodes a proof without verifying it; see [`verify`](Self::verify).
    ///
    /// # Errors
    ///
    /// The bytes are not a valid encoding.
    pub fn decode(bytes: &Bytes) -> Result<Self, Malformed> {
        let mut reader = crate::codec::Reader::new(WHAT, bytes);
        reader.version(VERSION)?;
        let front = bytes.slice_ref(reader.long()?);
        let middle = bytes.slice_ref(reader.long()?);
        let mut leaf = || {
            let (count, position) = (reader.u32()?, reader.u32()?);
            let leaf = bytes.slice_ref(reader.long()?);
            let rows = usize::from(reader.u8()?);
            if rows > PATH_MAX {
                return Err(reader.wrong(format!("{rows} rows exceed the limit of {PATH_MAX}")));
            }
            let path = (0..rows).map(|_| reader.array()).collect::<Result<_, _>>()?;
            Ok(Leaf { count, position, bytes: leaf, path })
        };
        let (shards, frames) = (leaf()?, leaf()?);
        reader.end()?;
        Ok(Self { front, middle, shards, frames })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Session, serial, shard, payload, validity.
    type TestFrame<'a> = (u8, u64, u8, &'a [u8], Option<u8>);

    /// Encodes a batch as MessagePack, without using the engine's encoder.
    fn batch(shards: &[&str], frames: &[TestFrame<'_>]) -> Bytes {
        let mut bytes = vec![0x96, 1, 0xcd, 1, 2, 3, 0xc4, 32];
        bytes.extend_from_slice(&[9; 32]);
        bytes.extend_from_slice(&[0xdc, 0, shards.len() as u8]);
        for shard in shards {
            bytes.push(0xa0 | shard.len() as u8);
            bytes.extend_from_slice(shard.as_bytes());
        }
        bytes.extend_from_slice(&[0xdd, 0, 0, (frames.len() >> 8) as u8, frames.len() as u8]);
        for (session, serial, shard, payload, validity) in frames {
            bytes.extend_from_slice(&[0x96, 0xc4, 16]);
            bytes.extend_from_slice(&[*session; 16]);
            bytes.push(0xcf);
            bytes.extend_from_slice(&serial.to_be_bytes());
            bytes.extend_from_slice(&[0, *shard, 0xc5]);
            bytes.extend_from_slice(&(payload.len() as u16).to_be_bytes());
            bytes.extend_from_slice(payload);
            bytes.push(validity.unwrap_or(0xc0));
        }
        bytes.into()
    }

    fn hash_of(body: &Bytes) -> [u8; 32] {
        body_hash(BodyKind::Frames, body)
    }

    #[test]
    fn every_frame_can_be_proved_individually() {
        for count in [1, 2, 3, 4, 5, 8, 9, 31, 257] {
            let frames: Vec<_> = (0..count)
                .map(|i| (i as u8, i as u64 * 1000, (i % 3) as u8, &b"payload"[..], Some(5)))
                .collect();
            let body = batch(&["a/0", "a/1", "a/2"], &frames);
            let hash = hash_of(&body);
            let proofs = FrameProofs::new(&body).unwrap();
            for slot in 0..count {
                let proof = proofs.proof(slot as u32).unwrap();
                assert_eq!(FrameProof::new(&body, slot as u32).as_ref(), Some(&proof));
                let bytes = Bytes::from(proof.encode());
                assert!(bytes.len() < 1000, "{} bytes", bytes.len());
                let proof = FrameProof::decode(&bytes).unwrap();
                let frame = ProvenFrame {
                    slot: slot as u32,
                    session: [slot as u8; 16],
                    serial: slot as u64 * 1000,
                    shard: format!("a/{}", slot % 3),
                    payload: Bytes::from_static(b"payload"),
                    valid_until_ms: Some(5),
                };
                assert_eq!(proof.verify(&hash), Ok(frame));
            }
            assert_eq!(proofs.proof(count as u32), None);
        }
    }

    #[test]
    fn proof_round_trips_without_payload() {
        let payload = vec![7; 1000];
        let body = batch(&["a/0"], &[(1, 1, 0, b"", None), (1, 2, 0, &payload, Some(3))]);
        let hash = hash_of(&body);
        for (slot, payload) in [(0, &b""[..]), (1, &payload)] {
            let proof = FrameProof::new(&body, slot).unwrap();
            let bytes = Bytes::from(proof.encode_without_payload().unwrap());
            assert!(bytes.len() < 300, "{} bytes", bytes.len());
            assert_eq!(FrameProof::decode_with(&bytes, payload), Ok(proof));
            let other = FrameProof::decode_with(&bytes, b"other").unwrap();
            assert!(other.verify(&hash).is_err());
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.to_vec();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let verified = FrameProof::decode_with(&flipped.into(), payload)
                    .and_then(|proof| proof.verify(&hash));
                // An empty payload gives the same bytes at any offset.
                assert!(verified.is_err() || (slot, bit / 8 < 4) == (0, true), "bit {bit}");
            }
            for length in 0..bytes.len() {
                assert!(FrameProof::decode_with(&bytes.slice(..length), payload).is_err());
            }
        }
    }

    #[test]
    fn any_bit_flip_invalidates_frame_proof() {
        let frames: Vec<_> = (0..5).map(|i| (i, 7, i % 2, &b"payload"[..], Some(i))).collect();
        let body = batch(&["a/0", "a/1"], &frames);
        let hash = hash_of(&body);
        for slot in 0..5 {
            let bytes = FrameProof::new(&body, slot).unwrap().encode();
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                let verified =
                    FrameProof::decode(&flipped.into()).and_then(|proof| proof.verify(&hash));
                assert!(verified.is_err(), "slot {slot}, bit {bit}: {verified:?}");
            }
            for length in 0..bytes.len() {
                assert!(FrameProof::decode(&Bytes::copy_from_slice(&bytes[..length])).is_err());
            }
        }
    }

    #[test]
    fn frame_embedded_in_payload_cannot_be_proved() {
        let honest = batch(&["a/0"], &[(1, 1, 0, b"honest", None)]);
        let inner = FrameProof::new(&honest, 0).unwrap();
        let body = batch(&["a/0"], &[(2, 1, 0, &inner.frames.bytes, None)]);
        let outer = FrameProof::new(&body, 0).unwrap();
        let forged = FrameProof { frames: inner.frames, ..outer };
        assert!(forged.verify(&hash_of(&body)).is_err());
    }

    #[test]
    fn proof_with_wrong_shard_is_rejected() {
        let body = batch(&["a/0", "a/1"], &[(1, 1, 0, b"", None), (1, 2, 1, b"", None)]);
        let [first, second] = [0, 1].map(|slot| FrameProof::new(&body, slot).unwrap());
        let forged = FrameProof { shards: second.shards, ..first };
        let problem = forged.verify(&hash_of(&body)).unwrap_err();
        assert!(problem.to_string().contains("another shard"), "{problem}");
    }

    #[test]
    fn no_two_batches_have_the_same_hash() {
        let frames: [TestFrame<'_>; 3] =
            [(1, 1, 0, b"a", None), (1, 2, 0, b"b", None), (1, 3, 0, b"c", None)];
        let [a, b, c] = frames;
        let mut hashes = Vec::new();
        for frames in [&[a, b, c][..], &[b, a, c], &[a, b], &[a, b, b], &[a, b, c, c], &[a], &[]] {
            for shards in [&["a/0"][..], &["a/0", "a/1"], &["a/1", "a/0"], &[]] {
                hashes.push(hash_of(&batch(shards, frames)));
            }
        }
        // A longer encoding of the same integer changes the hash.
        let short = batch(&["a/0"], &[a]);
        let mut long = short.to_vec();
        long.splice(1..2, [0xcc, 1]);
        hashes.push(hash_of(&long.into()));
        // Malformed batches, and the same bytes under a different body kind.
        hashes.push(hash_of(&short.slice(1..)));
        hashes.push(body_hash(BodyKind::Members, &short));
        hashes.push(body_hash(BodyKind::Empty, &[]));
        hashes.push(body_hash(BodyKind::Frames, &[]));
        let count = hashes.len();
        hashes.sort_unstable();
        hashes.dedup();
        assert_eq!(hashes.len(), count);
    }

    proptest! {
        #[test]
        fn never_panics(bytes in prop::collection::vec(any::<u8>(), 0..256), slot in 0u32..4) {
            let bytes = Bytes::from(bytes);
            hash_of(&bytes);
            let _ = FrameProof::new(&bytes, slot);
            let _ = FrameProof::decode(&bytes).map(|proof| proof.verify(&[0; 32]));
        }

        #[test]
        fn any_bit_flip_changes_body_hash(position in any::<prop::sample::Index>(), bit in 0u8..8) {
            let body = batch(&["a/0"], &[(1, 1, 0, b"payload", Some(3)), (2, 1, 0, b"", None)]);
            let mut corrupt = body.to_vec();
            corrupt[position.index(body.len())] ^= 1 << bit;
            prop_assert_ne!(hash_of(&body), hash_of(&corrupt.into()));
        }
    }
}
