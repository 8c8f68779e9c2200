//! The offer that precedes a snapshot stream.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_replicator::GroupId;
use quorate_replicator::limits::BULK_HEAD_BYTES_MAX;
use quorate_storage::Index;

use super::SnapshotError;
use super::format::damaged;

const VERSION: u8 = 1;
const FIXED_BYTES: usize = 1 + 4 + 8;

/// Maximum size of the engine's metadata, so that the offer fits in the head of a bulk offer.
const METADATA_BYTES_MAX: usize = BULK_HEAD_BYTES_MAX - FIXED_BYTES;

/// Announces a snapshot before its transfer. Sent as the head of a bulk offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotOffer {
    /// The group.
    pub group: GroupId,
    /// The last index in the snapshot.
    pub index: Index,
    /// Engine metadata for the receiver.
    pub head: Bytes,
}

impl SnapshotOffer {
    /// Encodes the offer.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::TooLarge`] if the engine's metadata is too large.
    pub fn encode(&self) -> Result<Bytes, SnapshotError> {
        let (what, bytes) = ("the engine's snapshot metadata", self.head.len());
        if bytes > METADATA_BYTES_MAX {
            return Err(SnapshotError::TooLarge { what, bytes, limit: METADATA_BYTES_MAX });
        }
        let mut encoded = BytesMut::with_capacity(FIXED_BYTES + bytes);
        encoded.put_u8(VERSION);
        encoded.put_u32_le(self.group.number());
        encoded.put_u64_le(self.index);
        encoded.put_slice(&self.head);
        Ok(encoded.freeze())
    }

    /// Decodes an offer from another node.
    ///
    /// # Errors
    ///
    /// [`SnapshotError::Damaged`] if the length is invalid, or [`SnapshotError::Newer`] if the
    /// version is unknown.
    pub fn decode(bytes: &Bytes) -> Result<Self, SnapshotError> {
        let at = bytes.len() as u64;
        match bytes.first() {
            Some(&VERSION) => {}
            Some(&version) => {
                let (version, known) = (u32::from(version), u32::from(VERSION));
                return Err(SnapshotError::Newer { version, known });
            }
            None => return Err(damaged(at, "the offer is empty")),
        }
        if !(FIXED_BYTES..=FIXED_BYTES + METADATA_BYTES_MAX).contains(&bytes.len()) {
            return Err(damaged(at, "the offer has an invalid length"));
        }
        let number = |at: usize| -> u64 {
            bytes[at..].iter().take(8).rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
        };
        let group = GroupId::new(number(1) as u32);
        Ok(Self { group, index: number(5), head: bytes.slice(FIXED_BYTES..) })
    }
}
