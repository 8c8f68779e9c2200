//! The encoding of frames in a log entry, shared by the log, peers and subscribers.
//!
//! Most frames of a batch target a few shards, so a batch lists each shard once and its frames
//! refer to that list.

use bytes::Bytes;
use quorate_replicator::limits::{
    BATCH_BYTES_MAX, BATCH_FRAMES_MAX, FRAME_BYTES_MAX, FRAME_OVERHEAD_BYTES,
};
use quorate_replicator::{CallSignature, Frame, FrameId, LogTime, SessionId, ShardKey};
use quorate_storage::Index;
use serde::{Deserialize, Deserializer, Serialize};

use crate::msgpack;

/// Format version (the first field) of a batch without signed frames.
const VERSION: u8 = 1;

/// Format version of a batch with signed frames. The first frame of each signed run has an extra
/// element.
const SIGNED_VERSION: u8 = 2;

/// Maximum size of an encoded batch, enough for a full batch or one maximum-size frame. This fits
/// in a message along with the signatures of all members, so a decided batch can always be sent to
/// a lagging node.
const ENCODED_BYTES_MAX: usize = BATCH_BYTES_MAX + (64 << 10);

const _: () = assert!(FRAME_BYTES_MAX <= BATCH_BYTES_MAX);

/// Hash of a group's history.
pub type StateHash = [u8; 32];

/// Metadata that the proposer adds to a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHead {
    /// The proposer's estimate of log time when it proposed the batch.
    pub log_time: LogTime,
    /// The history hash at an index that the proposer had applied. A node with a different hash at
    /// that index must stop.
    pub witness: HistoryHash,
}

/// The history hash that a node computed at an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryHash {
    /// The index; 0 before the first batch.
    pub index: Index,
    /// Hash of the history up to `index`.
    pub history: StateHash,
}

/// A batch decoded from a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedBatch {
    /// The proposer's metadata.
    pub head: BatchHead,
    /// The frames by slot.
    pub frames: Vec<Frame>,
}

/// The error returned when bytes are not a valid batch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a batch: {0}")]
pub struct BatchError(String);

#[derive(Serialize)]
struct EncodeBatch<'a> {
    version: u8,
    log_time: u64,
    witness_index: u64,
    #[serde(with = "serde_bytes")]
    witness: &'a [u8],
    shards: &'a [ShardKey],
    frames: &'a [EncodeFrame<'a>],
}

#[derive(Serialize)]
struct EncodeFrame<'a>(
    #[serde(with = "serde_bytes")] &'a [u8],
    u64,
    u64,
    u32,
    #[serde(with = "serde_bytes")] &'a [u8],
    Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")] Option<EncodeSigned<'a>>,
);

/// A signed run: frame count, key and signature.
#[derive(Serialize, Deserialize)]
struct EncodeSigned<'a>(
    u32,
    #[serde(borrow, with = "serde_bytes")] &'a [u8],
    #[serde(borrow, with = "serde_bytes")] &'a [u8],
);

#[derive(Deserialize)]
struct DecodeBatch<'a> {
    version: u8,
    log_time: u64,
    witness_index: u64,
    #[serde(borrow, with = "serde_bytes")]
    witness: &'a [u8],
    #[serde(borrow)]
    shards: Vec<&'a str>,
    #[serde(borrow)]
    frames: Vec<DecodeFrame<'a>>,
}

#[derive(Deserialize)]
struct DecodeFrame<'a>(
    #[serde(borrow, with = "serde_bytes")] &'a [u8],
    u64,
    u64,
    u32,
    #[serde(borrow, with = "serde_bytes")] &'a [u8],
    Option<u64>,
    #[serde(borrow, default, deserialize_with = "some")] Option<EncodeSigned<'a>>,
);

/// Rejects an explicit nil in place of the signature, so that a frame has only one encoding.
fn some<'de, D: Deserializer<'de>>(from: D) -> Result<Option<EncodeSigned<'de>>, D::Error> {
    EncodeSigned::deserialize(from).map(Some)
}

/// A reusable batch encoder.
#[derive(Debug, Default)]
pub struct BatchEncoder {
    shards: Vec<ShardKey>,
    /// Indexes into `shards`, used when there are too many shards to scan.
    positions: std::collections::HashMap<ShardKey, u32>,
}

/// Number of shards searched linearly before falling back to the map.
const SCANNED_SHARDS: usize = 8;

impl BatchEncoder {
    /// Encodes `frames` in order.
    ///
    /// # Panics
    ///
    /// If there are more than [`BATCH_FRAMES_MAX`] frames, or the encoded batch is too large. The
    /// caller must respect the batch limits.
    pub fn encode<'a>(
        &mut self,
        head: &BatchHead,
        frames: impl ExactSizeIterator<Item = &'a Frame>,
    ) -> Bytes {
        assert!(frames.len() <= BATCH_FRAMES_MAX, "batch of {} frames", frames.len());
        self.shards.clear();
        self.positions.clear();
        let (mut payload_bytes, mut version) = (0, VERSION);
        let encoded: Vec<EncodeFrame<'_>> = frames
            .map(|frame| {
                payload_bytes += frame.payload.len();
                let signed =
                    frame.signed.as_deref().map(|CallSignature { frames, key, signature }| {
                        payload_bytes += key.len() + signature.len();
                        version = SIGNED_VERSION;
                        EncodeSigned(*frames, key, signature)
                    });
                EncodeFrame(
                    frame.id.session.as_bytes(),
                    frame.id.serial,
                    frame.settled,
                    self.position(&frame.shard),
                    &frame.payload,
                    frame.valid_until.map(LogTime::as_ms),
                    signed,
                )
            })
            .collect();
        let mut bytes = Vec::with_capacity(
            payload_bytes + encoded.len() * FRAME_OVERHEAD_BYTES + self.shards.len() * 32 + 64,
        );
        let batch = EncodeBatch {
            version,
            log_time: head.log_time.as_ms(),
            witness_index: head.witness.index,
            witness: &head.witness.history,
            shards: &self.shards,
            frames: &encoded,
        };
        rmp_serde::encode::write(&mut bytes, &batch).expect("encoding to memory cannot fail");
        assert!(bytes.len() <= ENCODED_BYTES_MAX, "batch of {} bytes", bytes.len());
        bytes.into()
    }

    fn position(&mut self, shard: &ShardKey) -> u32 {
        // Scan backwards, since frames of one shard tend to be adjacent.
        let mut scanned = self.shards.iter().enumerate().rev().take(SCANNED_SHARDS);
        if let Some((position, _)) = scanned.find(|(_, known)| *known == shard) {
            return u32::try_from(position).expect("fewer shards than frames");
        }
        if let Some(position) = self.positions.get(shard) {
            return *position;
        }
        let position = u32::try_from(self.shards.len()).expect("fewer shards than frames");
        self.shards.push(shard.clone());
        self.positions.insert(shard.clone(), position);
        position
    }
}

impl DecodedBatch {
    /// Decodes a batch. Payloads share the memory of `bytes`.
    ///
    /// # Errors
    ///
    /// The batch is malformed, has an unsupported version, exceeds a limit or has trailing bytes.
    pub fn decode(bytes: &Bytes) -> Result<Self, BatchError> {
        if bytes.len() > ENCODED_BYTES_MAX {
            return Err(BatchError(format!("{} bytes exceed the batch size limit", bytes.len())));
        }
        let batch: DecodeBatch<'_> = msgpack::decode_all(bytes).map_err(BatchError)?;
        let is_signed = batch.frames.iter().any(|frame| frame.6.is_some());
        let version = if is_signed { SIGNED_VERSION } else { VERSION };
        if batch.version != version {
            return Err(BatchError(format!("found version {}, expected {version}", batch.version)));
        }
        Self::check(batch, bytes)
    }

    fn check(batch: DecodeBatch<'_>, bytes: &Bytes) -> Result<Self, BatchError> {
        if batch.frames.len() > BATCH_FRAMES_MAX || batch.shards.len() > batch.frames.len() {
            return Err(BatchError(format!(
                "too many frames ({}) or shards ({})",
                batch.frames.len(),
                batch.shards.len()
            )));
        }
        let shards = batch
            .shards
            .iter()
            .map(|text| ShardKey::parse(text).map_err(|error| BatchError(error.to_string())))
            .collect::<Result<Vec<_>, _>>()?;
        let frames = batch
            .frames
            .iter()
            .map(|DecodeFrame(session, serial, settled, position, payload, valid_until, signed)| {
                let session = <[u8; 16]>::try_from(*session).map_err(|_| {
                    BatchError(format!("invalid session id length {}", session.len()))
                })?;
                let shard = usize::try_from(*position)
                    .ok()
                    .and_then(|position| shards.get(position))
                    .ok_or_else(|| {
                        BatchError(format!("a frame refers to unlisted shard {position}"))
                    })?;
                if payload.len() > FRAME_BYTES_MAX {
                    return Err(BatchError(format!(
                        "payload of {} bytes is too large",
                        payload.len()
                    )));
                }
                Ok(Frame {
                    id: FrameId { session: SessionId::new(session), serial: *serial },
                    settled: *settled,
                    shard: shard.clone(),
                    payload: bytes.slice_ref(payload),
                    valid_until: valid_until.map(LogTime::from_ms),
                    signed: signed.as_ref().map(|EncodeSigned(frames, key, signature)| {
                        let (key, signature) = (bytes.slice_ref(key), bytes.slice_ref(signature));
                        Box::new(CallSignature { frames: *frames, key, signature })
                    }),
                })
            })
            .collect::<Result<Vec<_>, _>>()?;
        let history = batch.witness.try_into().map_err(|_| {
            BatchError(format!("invalid history hash length {}", batch.witness.len()))
        })?;
        Ok(Self {
            head: BatchHead {
                log_time: LogTime::from_ms(batch.log_time),
                witness: HistoryHash { index: batch.witness_index, history },
            },
            frames,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_replicator::limits::MESSAGE_BYTES_MAX;

    use super::*;

    fn head() -> BatchHead {
        BatchHead {
            log_time: LogTime::from_ms(77),
            witness: HistoryHash { index: 3, history: [9; 32] },
        }
    }

    fn frame(session: u8, serial: u64, namespace: &str, payload: &[u8]) -> Frame {
        let id = FrameId { session: SessionId::new([session; 16]), serial };
        let shard = ShardKey::new("org", namespace).unwrap();
        Frame { settled: serial / 2, ..Frame::new(id, shard, payload.to_vec()) }
    }

    fn encode(frames: &[Frame]) -> Bytes {
        BatchEncoder::default().encode(&head(), frames.iter())
    }

    /// Otherwise some nodes could decide a batch that is too large to send to the others.
    #[test]
    fn a_batch_leaves_room_in_a_message() {
        let payload = vec![7; FRAME_BYTES_MAX];
        let whole = encode(&[frame(1, 1, "x", &payload)]);
        assert!(DecodedBatch::decode(&whole).is_ok());
        let two =
            [frame(1, 1, "x", &payload[..600 << 10]), frame(1, 2, "x", &payload[..600 << 10])];
        let encoded = std::panic::catch_unwind(|| encode(&two));
        assert!(encoded.is_err(), "the encoder rejects an oversized batch");
        let room = MESSAGE_BYTES_MAX - ENCODED_BYTES_MAX;
        assert!(room > 512 << 10, "for a hundred signatures, of up to 3.4 KB each");
    }

    #[test]
    fn batch_round_trips() {
        // Use more shards than the linear scan covers, and revisit the first ones.
        let frames: Vec<_> = (0..100)
            .map(|i| frame(i as u8, i, &format!("ns{}", i % 20), &vec![7; i as usize]))
            .collect();
        let decoded = DecodedBatch::decode(&encode(&frames)).unwrap();
        assert_eq!(decoded, DecodedBatch { head: head(), frames });
    }

    #[test]
    fn signatures_round_trip_and_take_no_space_when_absent() {
        let mut frames: Vec<_> = (0..5).map(|i| frame(1, i, "ns", b"payload")).collect();
        let unsigned = encode(&frames);
        let signed = |frames| {
            let (key, signature) = (Bytes::from_static(&[1; 32]), Bytes::from_static(&[2; 64]));
            Some(Box::new(CallSignature { frames, key, signature }))
        };
        (frames[0].signed, frames[2].signed) = (signed(2), signed(3));
        let bytes = encode(&frames);
        assert_eq!((unsigned[1], bytes[1]), (VERSION, SIGNED_VERSION));
        assert_eq!(bytes.len() - unsigned.len(), 2 * (1 + 1 + 34 + 66));
        let decoded = DecodedBatch::decode(&bytes).unwrap();
        assert_eq!(decoded, DecodedBatch { head: head(), frames });
        for (bytes, version) in [(unsigned, SIGNED_VERSION), (bytes, VERSION)] {
            let mut other = bytes.to_vec();
            other[1] = version;
            assert!(DecodedBatch::decode(&other.into()).is_err());
        }
    }

    #[test]
    fn bytes_after_the_batch_are_refused() {
        for extra in [0x00, 0xc1, 0xff] {
            let mut bytes = encode(&[frame(1, 1, "ns", b"x")]).to_vec();
            bytes.push(extra);
            assert!(DecodedBatch::decode(&bytes.into()).is_err(), "extra byte {extra:#x}");
        }
    }

    #[test]
    fn every_truncation_is_refused() {
        let bytes = encode(&[frame(1, 1, "ns", b"payload"), frame(2, 5, "other", b"")]);
        for length in 0..bytes.len() {
            assert!(DecodedBatch::decode(&bytes.slice(..length)).is_err(), "cut at {length}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..512)) {
            let _ = DecodedBatch::decode(&bytes.into());
        }

        #[test]
        fn bit_flips_do_not_panic(position in 0usize..200, bit in 0u8..8) {
            let mut bytes =
                encode(&[frame(1, 1, "ns", b"payload"), frame(2, 5, "other", b"")]).to_vec();
            let position = position % bytes.len();
            bytes[position] ^= 1 << bit;
            let _ = DecodedBatch::decode(&bytes.into());
        }
    }
}
