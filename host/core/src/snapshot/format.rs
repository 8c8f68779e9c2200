//! The snapshot stream format and its limits.

use bytes::Bytes;
use quorate_driver_api::StateHash;
use quorate_driver_api::codec::{Malformed, Reader};
use quorate_replicator::{GroupId, NodeId};
use quorate_storage::{Index, Summary, Tally};

use super::SnapshotError;

/// A piece ends with the pair that reaches this size. Smaller pieces enlarge the source's index,
/// and larger ones need more memory at both ends.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// Maximum key length.
pub(crate) const KEY_BYTES_MAX: usize = 64 << 10;

/// Maximum value length. A state stored as a single value must fit in the receiver's memory.
pub(crate) const VALUE_BYTES_MAX: usize = 64 << 20;

/// Maximum size of the metadata in the head. The engine's mark may hold the signatures of all
/// members for every membership change.
const METADATA_BYTES_MAX: usize = 64 << 20;

/// Maximum size of a piece: an almost full piece plus a maximum-size pair.
const PIECE_BYTES_MAX: usize = PIECE_BYTES + PAIR_HEAD_BYTES + KEY_BYTES_MAX + VALUE_BYTES_MAX;

// Peers compare these bytes, so they must not change.
const MAGIC: &[u8; 8] = b"quorsnap";
const VERSION: u32 = 1;
const CHECKSUM_BYTES: usize = 32;
/// Group, index, state, two tallies, length of the stream.
const FIXED_METADATA_BYTES: usize = 4 + 8 + 32 + 2 * (8 + 32) + 8;
/// Magic, version, metadata length.
pub(super) const PREFIX_BYTES: usize = 8 + 4 + 4;
/// Table, pairs, bytes, checksum.
pub(super) const PIECE_HEAD_BYTES: usize = 1 + 4 + 4 + 4;
pub(super) const PAIR_HEAD_BYTES: usize = 4 + 4;

/// The metadata at the start of a snapshot stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotHead {
    /// The group.
    pub group: GroupId,
    /// The last index in the snapshot.
    pub index: Index,
    /// Hash of the history up to `index`.
    pub state: StateHash,
    /// The counts and digests of the snapshot's pairs.
    pub summary: Summary,
    /// The length of the whole stream in bytes.
    pub bytes: u64,
    /// The host's metadata, such as position and log time.
    pub position: Bytes,
    /// The engine's mark.
    pub mark: Bytes,
}

/// The table that a piece's pairs belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Table {
    Machine = 1,
    Host = 2,
}

/// The header of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PieceHead {
    pub(super) table: Table,
    pub(super) pairs: u32,
    pub(super) bytes: u32,
    pub(super) checksum: u32,
}

impl SnapshotHead {
    /// Returns the encoded length.
    pub(super) fn encoded_bytes(&self) -> usize {
        PREFIX_BYTES + self.metadata_bytes() + CHECKSUM_BYTES
    }

    fn metadata_bytes(&self) -> usize {
        FIXED_METADATA_BYTES + 4 + self.position.len() + 4 + self.mark.len()
    }

    pub(super) fn encode(&self) -> Result<Bytes, SnapshotError> {
        let length = self.metadata_bytes();
        if length > METADATA_BYTES_MAX {
            let what = "the mark of a checkpoint";
            return Err(SnapshotError::TooLarge { what, bytes: length, limit: METADATA_BYTES_MAX });
        }
        let mut bytes = Vec::with_capacity(self.encoded_bytes());
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&VERSION.to_le_bytes());
        bytes.extend_from_slice(&(length as u32).to_le_bytes());
        bytes.extend_from_slice(&self.group.number().to_le_bytes());
        bytes.extend_from_slice(&self.index.to_le_bytes());
        bytes.extend_from_slice(&self.state);
        for tally in [&self.summary.machine, &self.summary.host] {
            bytes.extend_from_slice(&tally.pairs.to_le_bytes());
            bytes.extend_from_slice(&tally.digest);
        }
        bytes.extend_from_slice(&self.bytes.to_le_bytes());
        for metadata in [&self.position, &self.mark] {
            bytes.extend_from_slice(&(metadata.len() as u32).to_le_bytes());
            bytes.extend_from_slice(metadata);
        }
        let checksum = blake3::hash(&bytes);
        bytes.extend_from_slice(checksum.as_bytes());
        Ok(bytes.into())
    }

    /// Validates the prefix and returns the length of the rest of the head.
    pub(super) fn rest_bytes(prefix: &[u8; PREFIX_BYTES]) -> Result<usize, SnapshotError> {
        let mut bytes = Reader::new(prefix);
        let fixed = "the prefix has a fixed length";
        if bytes.array::<8>().expect(fixed) != *MAGIC {
            return Err(damaged(PREFIX_BYTES as u64, "it is not a snapshot"));
        }
        let version = bytes.u32().expect(fixed);
        if version != VERSION {
            return Err(SnapshotError::Newer { version, known: VERSION });
        }
        let metadata = bytes.u32().expect(fixed) as usize;
        if !(FIXED_METADATA_BYTES + 8..=METADATA_BYTES_MAX).contains(&metadata) {
            let what = format!("invalid metadata length of {metadata} bytes");
            return Err(damaged(PREFIX_BYTES as u64, what));
        }
        Ok(metadata + CHECKSUM_BYTES)
    }

    /// Decodes a complete head, including its prefix and checksum.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let at = bytes.len() as u64;
        let whole = bytes.split_last_chunk::<CHECKSUM_BYTES>();
        let Some((body, _)) = whole.filter(|(body, sum)| blake3::hash(body) == **sum) else {
            return Err(damaged(at, "the checksum of its head is wrong"));
        };
        let metadata = |mut metadata: Reader<'_>| -> Result<Self, Malformed> {
            let group = GroupId::new(metadata.u32()?);
            let index = metadata.u64()?;
            let state = metadata.array()?;
            let mut tally = || Ok(Tally { pairs: metadata.u64()?, digest: metadata.array()? });
            let summary = Summary { machine: tally()?, host: tally()? };
            let bytes = metadata.u64()?;
            let mut sized = || metadata.bytes(METADATA_BYTES_MAX).map(Bytes::copy_from_slice);
            let (position, mark) = (sized()?, sized()?);
            metadata.finish()?;
            Ok(Self { group, index, state, summary, bytes, position, mark })
        };
        let found = body.get(PREFIX_BYTES..).and_then(|body| metadata(Reader::new(body)).ok());
        found.ok_or_else(|| damaged(at, "the lengths in its head do not add up"))
    }
}

/// Returns a snapshot's id, which is stable across retries and differs for any other snapshot.
/// `head` is the encoded head, which commits to the rest of the stream.
pub(super) fn snapshot_id(sender: NodeId, head: &[u8]) -> u128 {
    let mut hasher = blake3::Hasher::new();
    // This label is hashed into the id, so it must not change.
    hasher.update(b"quorate snapshot");
    hasher.update(&sender.number().to_le_bytes());
    hasher.update(head);
    let hash = hasher.finalize();
    u128::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

impl PieceHead {
    /// Returns the header for a piece with this payload.
    pub(super) fn of(table: Table, pairs: u32, payload: &[u8]) -> Self {
        let bytes = u32::try_from(payload.len()).expect("a piece is bounded");
        let mut head = Self { table, pairs, bytes, checksum: 0 };
        head.checksum = head.sum(payload);
        head
    }

    pub(super) fn encode(&self) -> [u8; PIECE_HEAD_BYTES] {
        let mut bytes = [0; PIECE_HEAD_BYTES];
        bytes[0] = self.table as u8;
        bytes[1..5].copy_from_slice(&self.pairs.to_le_bytes());
        bytes[5..9].copy_from_slice(&self.bytes.to_le_bytes());
        bytes[9..].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    pub(super) fn decode(bytes: &[u8; PIECE_HEAD_BYTES], at: u64) -> Result<Self, SnapshotError> {
        let fixed = "the head of a piece has a fixed length";
        let mut bytes = Reader::new(bytes);
        let table = match bytes.array::<1>().expect(fixed) {
            [1] => Table::Machine,
            [2] => Table::Host,
            [other] => return Err(damaged(at, format!("unknown table {other}"))),
        };
        let mut number = || bytes.u32().expect(fixed);
        let head = Self { table, pairs: number(), bytes: number(), checksum: number() };
        let bytes = head.bytes as usize;
        if !(1..=PIECE_BYTES_MAX).contains(&bytes) {
            return Err(damaged(at, format!("a piece has {bytes} bytes")));
        }
        Ok(head)
    }

    /// Returns whether the checksum matches `payload`.
    pub(super) fn fits(&self, payload: &[u8]) -> bool {
        self.sum(payload) == self.checksum
    }

    fn sum(&self, payload: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&Self { checksum: 0, ..*self }.encode());
        hasher.update(payload);
        hasher.finalize()
    }
}

/// Adds a pair to a piece.
pub(crate) fn put_pair(piece: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    piece.extend_from_slice(&pair_head(key, value));
    piece.extend_from_slice(key);
    piece.extend_from_slice(value);
}

/// Returns the header of a pair: its key and value lengths.
pub(super) fn pair_head(key: &[u8], value: &[u8]) -> [u8; PAIR_HEAD_BYTES] {
    let mut head = [0; PAIR_HEAD_BYTES];
    head[..4].copy_from_slice(&(key.len() as u32).to_le_bytes());
    head[4..].copy_from_slice(&(value.len() as u32).to_le_bytes());
    head
}

/// Removes and returns the next pair of `piece`, or `None` if the remaining bytes are invalid.
pub(crate) fn take_pair(piece: &mut Bytes) -> Option<(Bytes, Bytes)> {
    let mut head = Reader::new(piece);
    let (key, value) = (head.u32().ok()? as usize, head.u32().ok()? as usize);
    if key > KEY_BYTES_MAX || value > VALUE_BYTES_MAX || key + value > head.rest().len() {
        return None;
    }
    drop(piece.split_to(PAIR_HEAD_BYTES));
    Some((piece.split_to(key), piece.split_to(value)))
}

pub(super) fn damaged(at: u64, what: impl Into<String>) -> SnapshotError {
    SnapshotError::Damaged { at, what: what.into() }
}
