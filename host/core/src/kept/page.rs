//! A page: consecutive frames that are kept for subscribers, stored as one key-value pair of a
//! checkpoint. A frame's *place* is the index of its batch and its *slot*, or number in the batch.
//!
//! ```text
//!   key:    'f', index (8), slot (4)                 of the last frame, big-endian
//!   value:  MessagePack array 32 of [index, slot, frame], CRC-32 (4)
//! ```

use bytes::Bytes;
use quorate_driver_api::msgpack;
use quorate_replicator::Frame;
use quorate_storage::Index;

/// The batch index and slot of a frame. Unlike a position, it has no epoch: indexes continue across
/// driver switches and restores, so a place is unique.
pub(crate) type Place = (Index, u32);

/// A frame with its index and slot.
pub(crate) type KeptFrame = (Index, u32, Frame);

/// The first byte of the key of a page.
pub(crate) const PAGE_KEY: u8 = b'f';

/// The size limit of a page with several frames, chosen so that the page fits in 64 KiB of the
/// file. It must not change, because all nodes must split their pages alike.
const PAGE_BYTES: usize = 65_000;

/// The MessagePack header of an array with one element: the tag `0xdd` (array 32), and a big-endian
/// count. The count is rewritten as the page grows.
const HEAD: [u8; 5] = [0xdd, 0, 0, 0, 1];

/// The size of the CRC-32 at the end of a page.
const SUM_BYTES: usize = 4;

/// Returns the key of the page whose last frame has this place. Keys sort like places.
pub(super) fn key((index, slot): Place) -> Vec<u8> {
    [&[PAGE_KEY][..], &index.to_be_bytes(), &slot.to_be_bytes()].concat()
}

/// Returns the place in the key of a page, or `None` for any other key.
pub(super) fn last_of(key: &[u8]) -> Option<Place> {
    let (index, slot) = key.strip_prefix(&[PAGE_KEY])?.split_first_chunk()?;
    Some((Index::from_be_bytes(*index), u32::from_be_bytes(slot.try_into().ok()?)))
}

/// Returns the frames of a page, or `None` if it is corrupt.
pub(super) fn decode(value: &[u8]) -> Option<Vec<KeptFrame>> {
    let (body, sum) = value.split_last_chunk::<SUM_BYTES>()?;
    (crc32fast::hash(body).to_be_bytes() == *sum).then(|| msgpack::decode_all(body).ok())?
}

/// The newest page, which has at least one frame.
pub(super) struct OpenPage {
    /// The place of the last frame.
    last: Place,
    /// The encoded array of frames, without the CRC.
    body: Vec<u8>,
}

impl std::fmt::Debug for OpenPage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenPage").field("last", &self.last).finish_non_exhaustive()
    }
}

impl OpenPage {
    pub(super) fn new(place: Place, frame: &Frame) -> Self {
        let mut body = HEAD.to_vec();
        append(&mut body, place, frame);
        Self { last: place, body }
    }

    /// Reopens the stored page `value`, whose last frame is at `last`, for appending. Returns
    /// `None` if it is too short to have a frame.
    ///
    /// The CRC is not checked, because the checkpoint's own hashes already cover the page.
    pub(super) fn reopen(last: Place, value: &[u8]) -> Option<Self> {
        let (body, _) = value.split_last_chunk::<SUM_BYTES>()?;
        (body.len() > HEAD.len()).then(|| Self { last, body: body.to_vec() })
    }

    pub(super) const fn last(&self) -> Place {
        self.last
    }

    /// Returns the stored size of the page, with its CRC.
    pub(super) const fn bytes(&self) -> u64 {
        (self.body.len() + SUM_BYTES) as u64
    }

    /// Appends a frame. If the frame does not fit, starts a new page with it, and returns the
    /// encoded full page.
    pub(super) fn push(&mut self, place: Place, frame: &Frame) -> Option<Bytes> {
        let end = self.body.len();
        append(&mut self.body, place, frame);
        self.last = place;
        if self.body.len() <= PAGE_BYTES {
            // Increment the element count, which follows the array's one-byte tag.
            let count = self.body[1..].first_chunk_mut().expect("a page has a head");
            *count = (u32::from_be_bytes(*count) + 1).to_be_bytes();
            return None;
        }
        let full = sealed(&self.body[..end]);
        // Replace the earlier frames with a new header, so that only the new frame remains.
        self.body.splice(..end, HEAD);
        // Free the excess capacity that a very large frame may have left.
        self.body.shrink_to(2 * PAGE_BYTES);
        Some(full)
    }

    /// Returns the encoded page, with its checksum.
    pub(super) fn seal(&self) -> Bytes {
        sealed(&self.body)
    }
}

/// Encodes a frame with its place at the end of `body`. The caller updates the element count.
fn append(body: &mut Vec<u8>, (index, slot): Place, frame: &Frame) {
    if frame.shard.address().is_none() {
        return msgpack::append(body, &(index, slot, frame));
    }
    // The address names the group to which the caller has sent the frame. Batches omit it, so only
    // the proposing node has it. Clear it, so that all nodes store the same bytes.
    let mut frame = frame.clone();
    frame.shard.clear_address();
    msgpack::append(body, &(index, slot, frame));
}

/// Returns `body` with its CRC-32 appended.
fn sealed(body: &[u8]) -> Bytes {
    [body, &crc32fast::hash(body).to_be_bytes()].concat().into()
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{FrameId, GroupId, SessionId, ShardKey};

    use super::*;

    fn page() -> Bytes {
        let id = FrameId { session: SessionId::new([9; 16]), serial: 3 };
        let frame = Frame::new(id, ShardKey::new("o", "n").unwrap(), "hi");
        let addressed = Frame { shard: frame.shard.in_group(GroupId::new(1)), ..frame.clone() };
        let mut page = OpenPage::new((7, 0), &frame);
        assert_eq!(page.push((300, 2), &addressed), None);
        page.seal()
    }

    #[test]
    fn stored_form_stays() {
        assert_eq!(key((300, 2)), b"f\0\0\0\0\0\0\x01\x2c\0\0\0\x02");
        let frame = [&b"\x95\x92\xc4\x10"[..], &[9; 16], b"\x03\0\xa3o/n\xc4\x02hi\xc0"].concat();
        let parts = [&b"\xdd\0\0\0\x02\x93\x07\0"[..], &frame, b"\x93\xcd\x01\x2c\x02", &frame];
        assert_eq!(page(), [&parts.concat()[..], b"\x31\xdf\x1a\x74"].concat());
    }

    #[test]
    fn each_flipped_bit_is_noticed() {
        assert_eq!(decode(&page()).unwrap().len(), 2);
        for bit in 0..page().len() * 8 {
            let mut value = page().to_vec();
            value[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&value), None, "bit {bit}");
        }
    }
}
