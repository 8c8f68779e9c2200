//! The content of a frame, which distinguishes a retry from a different frame that reuses the id.
//!
//! The content is the shard, the expiry and the payload. Copying a small content costs a fraction
//! of hashing it, and most frames are settled before anything is compared with them. A
//! [`Fingerprint`] is therefore either the content itself or its hash. Both give the same answer.

use quorate_replicator::Frame;
use quorate_storage::hash_joined;

/// Hash of a frame's shard, payload and expiry. Distinguishes a retry from a different frame that
/// reuses the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PayloadHash([u8; 16]);

/// Size of the first part of a content: the shard key length and the expiry.
const FRONT_BYTES: usize = 17;

/// Contents up to this many bytes are small: they may serve as their own fingerprint.
const SMALL_BYTES_MAX: usize = 256;

impl PayloadHash {
    /// Stands for a hash that is computed on demand. A real hash with this value is merely computed
    /// again.
    pub(crate) const DEFERRED: Self = Self([0; 16]);

    /// Returns the hash of `frame`, which excludes its id and `settled`.
    pub fn of(frame: &Frame) -> Self {
        Content::new(frame, Self::DEFERRED).hash()
    }

    fn truncated(hash: blake3::Hash) -> Self {
        Self(hash.as_bytes()[..16].try_into().expect("a hash has 32 bytes"))
    }

    pub(crate) const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    pub(crate) const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }
}

/// Identifies a content after its frame is gone. `B` holds or locates the bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fingerprint<B> {
    Bytes(B),
    Hash(PayloadHash),
}

impl<B> Fingerprint<B> {
    /// Returns the fingerprint with the bytes that `read` finds for `B`.
    pub(crate) fn resolve<'a>(
        &'a self,
        read: impl FnOnce(&'a B) -> &'a [u8],
    ) -> Fingerprint<&'a [u8]> {
        match self {
            Self::Bytes(bytes) => Fingerprint::Bytes(read(bytes)),
            Self::Hash(hash) => Fingerprint::Hash(*hash),
        }
    }
}

impl Fingerprint<&[u8]> {
    /// Returns the hash of the content.
    pub(crate) fn hash(self) -> PayloadHash {
        match self {
            Self::Bytes(bytes) => PayloadHash::truncated(blake3::hash(bytes)),
            Self::Hash(hash) => hash,
        }
    }
}

/// The content of a frame, with its hash if that is known.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Content<'a> {
    pub(crate) frame: &'a Frame,
    pub(crate) hash: PayloadHash,
}

impl<'a> Content<'a> {
    /// `hash` is the hash of `frame`, or [`PayloadHash::DEFERRED`].
    pub(crate) const fn new(frame: &'a Frame, hash: PayloadHash) -> Self {
        Self { frame, hash }
    }

    pub(crate) fn len(self) -> usize {
        FRONT_BYTES + self.shard().len() + self.frame.payload.len()
    }

    pub(crate) fn is_small(self) -> bool {
        self.len() <= SMALL_BYTES_MAX
    }

    pub(crate) fn append_to(self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.front());
        bytes.extend_from_slice(self.shard());
        bytes.extend_from_slice(&self.frame.payload);
    }

    /// Returns a fingerprint that owns its bytes.
    pub(crate) fn fingerprint(self) -> Fingerprint<Vec<u8>> {
        if !self.is_small() {
            return Fingerprint::Hash(self.hash());
        }
        let mut bytes = Vec::with_capacity(self.len());
        self.append_to(&mut bytes);
        Fingerprint::Bytes(bytes)
    }

    /// Returns whether `fingerprint` was taken of an equal content.
    pub(crate) fn matches(self, fingerprint: Fingerprint<&[u8]>) -> bool {
        match fingerprint {
            Fingerprint::Hash(hash) => hash == self.hash(),
            Fingerprint::Bytes(bytes) => {
                let rest = bytes.strip_prefix(&self.front());
                let payload = rest.and_then(|rest| rest.strip_prefix(self.shard()));
                // Another node may hold only the hash, and must agree even if hashes collide.
                payload == Some(&self.frame.payload) || fingerprint.hash() == self.hash()
            }
        }
    }

    pub(crate) fn hash(self) -> PayloadHash {
        if self.hash != PayloadHash::DEFERRED {
            return self.hash;
        }
        PayloadHash::truncated(hash_joined([&self.front(), self.shard(), &self.frame.payload]))
    }

    fn front(self) -> [u8; FRONT_BYTES] {
        // The length of the shard key delimits it from the payload.
        let mut front = [0; FRONT_BYTES];
        front[..8].copy_from_slice(&(self.shard().len() as u64).to_le_bytes());
        if let Some(until) = self.frame.valid_until {
            front[8] = 1;
            front[9..].copy_from_slice(&until.as_ms().to_le_bytes());
        }
        front
    }

    fn shard(self) -> &'a [u8] {
        self.frame.shard.as_str().as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{FrameId, LogTime, SessionId, ShardKey};

    use super::*;

    #[test]
    fn payload_hash_covers_shard_payload_and_expiry_but_not_id() {
        let shard = |namespace| ShardKey::new("org", namespace).unwrap();
        let frame = |serial, namespace, payload: &[u8]| {
            let id = FrameId { session: SessionId::new([1; 16]), serial };
            Frame::new(id, shard(namespace), payload.to_vec())
        };
        let base = PayloadHash::of(&frame(1, "ns", b"abc"));
        assert_eq!(base, PayloadHash::of(&Frame { settled: 1, ..frame(2, "ns", b"abc") }));
        for other in [
            frame(1, "ns", b"abd"),
            // The same bytes, split differently between shard and payload.
            frame(1, "nsa", b"bc"),
            Frame { valid_until: Some(LogTime::ZERO), ..frame(1, "ns", b"abc") },
        ] {
            assert_ne!(base, PayloadHash::of(&other));
        }
    }

    #[test]
    fn bytes_and_hash_identify_the_same_contents() {
        let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
        let frame = |namespace, payload: &[u8]| {
            Frame::new(id, ShardKey::new("org", namespace).unwrap(), payload.to_vec())
        };
        let frames = [
            frame("ns", b"abc"),
            frame("ns", b"ab"),
            frame("nt", b"abc"),
            frame("nsa", b"bc"),
            Frame { valid_until: Some(LogTime::ZERO), ..frame("ns", b"abc") },
            frame("ns", &[1; SMALL_BYTES_MAX]),
            frame("ns", &[2; SMALL_BYTES_MAX]),
        ];
        for first in &frames {
            let owned = Content::new(first, PayloadHash::DEFERRED).fingerprint();
            let fingerprint = owned.resolve(|bytes| bytes);
            assert_eq!(matches!(owned, Fingerprint::Bytes(_)), first.payload.len() <= 3);
            assert_eq!(fingerprint.hash(), PayloadHash::of(first));
            for second in &frames {
                let content = Content::new(second, PayloadHash::DEFERRED);
                assert_eq!(content.matches(fingerprint), first == second);
                assert_eq!(content.matches(Fingerprint::Hash(fingerprint.hash())), first == second);
            }
        }
    }

    #[test]
    fn small_and_large_frames_are_hashed_alike() {
        // The length selects the code path but must not affect the result.
        for length in [0, 488, 489, 490, 491, 5000] {
            let payload: Vec<u8> = (0..length).map(|byte| byte as u8).collect();
            let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
            let frame = Frame::new(id, ShardKey::new("o", "ns").unwrap(), payload.clone());
            let mut all = vec![0; FRONT_BYTES];
            all[0] = 4;
            all.extend_from_slice(b"o/ns");
            all.extend_from_slice(&payload);
            assert_eq!(PayloadHash::of(&frame).0, blake3::hash(&all).as_bytes()[..16]);
        }
    }
}
