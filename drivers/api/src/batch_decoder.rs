//! Decodes batches in one pass over untrusted bytes.

use bytes::Bytes;
use quorate_replicator::limits::{BATCH_FRAMES_MAX, FRAME_BYTES_MAX};
use quorate_replicator::{
    CalendarTime, CallSignature, Frame, FrameId, LogTime, SessionId, ShardKey,
};

use crate::batch::{
    BATCH_FIELDS, BatchError, BatchHead, DecodedBatch, ENCODED_BYTES_MAX, FRAME_FIELDS,
    HistoryHash, SCANNED_SHARDS, SIGNATURE_FIELDS, format_version, protocol_of,
};
use crate::batch_values::Reader;
use crate::codec::Malformed;
use crate::legacy;
use crate::protocol_version::ProtocolVersion;

/// From this many frames on, the payloads of a batch get a reference counter of their own. Other
/// threads use the counter of the batch's buffer, which makes each update slow.
const OWN_COUNTER_FRAMES_MIN: usize = 8;

/// A reusable batch decoder. It remembers a few shard keys, and does not parse them again.
#[derive(Debug, Default)]
pub struct BatchDecoder {
    /// The shards of the current batch.
    shards: Vec<ShardKey>,
    /// The first shards of the previous batch.
    previous: Vec<ShardKey>,
}

/// Returns the protocol version of an encoded batch, without checking the rest of it.
///
/// Returns `None` if the version is malformed or unknown. Such a batch does not decode.
pub fn batch_protocol(bytes: &[u8]) -> Option<ProtocolVersion> {
    let mut reader = Reader(bytes);
    reader.array().ok()?;
    protocol_of(reader.integer().ok()?)
}

/// Returns the proposer's calendar time in an encoded batch, without checking the frames.
///
/// Returns `None` if the batch has no date, or is malformed.
pub fn batch_date(bytes: &[u8]) -> Option<CalendarTime> {
    let mut reader = Reader(bytes);
    reader.array().ok()?;
    let protocol = protocol_of(reader.integer().ok()?)?;
    read_head(&mut reader, protocol).ok()?.1
}

impl DecodedBatch {
    /// Decodes a batch. Payloads share the memory of `bytes`.
    ///
    /// # Errors
    ///
    /// The batch is malformed, has an unsupported version, exceeds a limit or has trailing bytes.
    pub fn decode(bytes: &Bytes) -> Result<Self, BatchError> {
        BatchDecoder::default().decode(bytes)
    }
}

impl BatchDecoder {
    /// Decodes a batch like [`DecodedBatch::decode`].
    ///
    /// # Errors
    ///
    /// Same as [`DecodedBatch::decode`].
    pub fn decode(&mut self, bytes: &Bytes) -> Result<DecodedBatch, BatchError> {
        if bytes.len() > ENCODED_BYTES_MAX {
            return Err(BatchError(format!("{} bytes exceed the batch size limit", bytes.len())));
        }
        let reader = &mut Reader(bytes);
        // The version comes first, so that it is readable in any future format.
        let (fields, version) = (reader.array()?, reader.integer()?);
        let protocol = protocol_of(version).ok_or_else(|| {
            let newest = format_version(ProtocolVersion::NEWEST, true);
            BatchError(format!("found version {version}, but this program reads 1 to {newest}"))
        })?;
        if fields != BATCH_FIELDS {
            return Err(BatchError("wrong number of fields".into()));
        }
        let (head, _) = read_head(reader, protocol)?;
        self.read_shards(reader)?;
        let frames = self.read_frames(reader, bytes)?;
        if !reader.0.is_empty() {
            return Err(BatchError("trailing bytes after the frames".into()));
        }
        let is_signed = frames.iter().any(|frame| frame.signed.is_some());
        let expected = format_version(protocol, is_signed);
        if version != expected {
            return Err(BatchError(format!("found version {version}, expected {expected}")));
        }
        Ok(DecodedBatch { head, frames })
    }

    fn read_shards(&mut self, reader: &mut Reader<'_>) -> Result<(), BatchError> {
        let count = reader.array()?;
        if count > BATCH_FRAMES_MAX {
            return Err(BatchError(format!("too many shards ({count})")));
        }
        std::mem::swap(&mut self.shards, &mut self.previous);
        self.previous.truncate(SCANNED_SHARDS);
        self.shards.clear();
        for _ in 0..count {
            let text = reader.text()?;
            let shard = match self.previous.iter().position(|known| known.as_str() == text) {
                Some(position) => self.previous.swap_remove(position),
                None => ShardKey::parse(text).map_err(|error| BatchError(error.to_string()))?,
            };
            self.shards.push(shard);
        }
        Ok(())
    }

    fn read_frames(
        &self,
        reader: &mut Reader<'_>,
        bytes: &Bytes,
    ) -> Result<Vec<Frame>, BatchError> {
        let (count, shards) = (reader.array()?, self.shards.len());
        if count > BATCH_FRAMES_MAX || shards > count {
            return Err(BatchError(format!("too many frames ({count}) or shards ({shards})")));
        }
        let own = (count >= OWN_COUNTER_FRAMES_MIN).then(|| Bytes::from_owner(bytes.clone()));
        let bytes = own.as_ref().unwrap_or(bytes);
        let mut frames = Vec::with_capacity(count);
        for _ in 0..count {
            frames.push(self.read_frame(reader, bytes)?);
        }
        Ok(frames)
    }

    #[inline]
    fn read_frame(&self, reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Frame, Malformed> {
        let is_signed = match reader.array()?.checked_sub(FRAME_FIELDS) {
            Some(0) => false,
            Some(1) => true,
            _ => return Err(Malformed("a frame has the wrong number of fields")),
        };
        let session = reader.binary()?.try_into();
        let session = session.map_err(|_| Malformed("a session id is not 16 bytes"))?;
        let id = FrameId { session: SessionId::new(session), serial: reader.integer()? };
        let settled = reader.integer()?;
        let position = usize::try_from(reader.integer()?).ok();
        let shard = position.and_then(|position| self.shards.get(position));
        let shard = shard.ok_or(Malformed("a frame refers to an unlisted shard"))?;
        let payload = reader.binary()?;
        if payload.len() > FRAME_BYTES_MAX {
            return Err(Malformed("a payload is too large"));
        }
        let valid_until = reader.optional_integer()?.map(LogTime::from_ms);
        let signed = if is_signed { Some(read_signature(reader, bytes)?) } else { None };
        let (shard, payload) = (shard.clone(), bytes.slice_ref(payload));
        Ok(Frame { id, settled, shard, payload, valid_until, signed })
    }
}

fn read_head(
    reader: &mut Reader<'_>,
    protocol: ProtocolVersion,
) -> Result<(BatchHead, Option<CalendarTime>), Malformed> {
    let (log_time, index) = (LogTime::from_ms(reader.integer()?), reader.integer()?);
    let malformed = Malformed("the history hash is not 32 bytes");
    let Some((&history, rest)) = reader.binary()?.split_first_chunk() else {
        return Err(malformed);
    };
    let date = match rest.try_into() {
        Ok(date) if !legacy::lacks_dates(protocol) => Some(u64::from_be_bytes(date).into()),
        _ if rest.is_empty() => None,
        _ => return Err(malformed),
    };
    Ok((BatchHead { log_time, witness: HistoryHash { index, history } }, date))
}

fn read_signature(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Box<CallSignature>, Malformed> {
    if reader.array()? != SIGNATURE_FIELDS {
        return Err(Malformed("a signature has the wrong number of fields"));
    }
    let frames = reader.integer()?.try_into();
    let frames = frames.map_err(|_| Malformed("a signature covers too many frames"))?;
    let (key, signature) = (bytes.slice_ref(reader.binary()?), bytes.slice_ref(reader.binary()?));
    Ok(Box::new(CallSignature { frames, key, signature }))
}

impl From<Malformed> for BatchError {
    fn from(Malformed(problem): Malformed) -> Self {
        Self(problem.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_replicator::limits::MESSAGE_BYTES_MAX;

    use super::*;
    use crate::batch_encoder::BatchEncoder;

    #[test]
    fn only_batches_from_version_4_on_have_a_date() {
        let date = CalendarTime::from(0x0102_0304_0506);
        let encode = |protocol| {
            BatchEncoder::default().encode(protocol, &head(), Some(date), [].into_iter())
        };
        let dated = encode(ProtocolVersion::V4);
        assert_eq!(batch_date(&dated), Some(date));
        assert_eq!(DecodedBatch::decode(&dated).unwrap().head, head());
        assert!(dated.ends_with(&[0, 0, 1, 2, 3, 4, 5, 6, 0x90, 0x90]), "the format is stored");
        let mut older = dated.to_vec();
        older[1] = 5;
        assert!(DecodedBatch::decode(&older.into()).is_err(), "version 3 nodes would refuse it");
    }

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
        BatchEncoder::default().encode(ProtocolVersion::V1, &head(), None, frames.iter())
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
        assert_eq!((unsigned[1], bytes[1]), (1, 2));
        assert_eq!(bytes.len() - unsigned.len(), 2 * (1 + 1 + 34 + 66));
        let decoded = DecodedBatch::decode(&bytes).unwrap();
        assert_eq!(decoded, DecodedBatch { head: head(), frames });
        for (bytes, version) in [(unsigned, 2), (bytes, 1)] {
            let mut other = bytes.to_vec();
            other[1] = version;
            assert!(DecodedBatch::decode(&other.into()).is_err());
        }
    }

    #[test]
    fn second_protocol_version_changes_only_the_first_field() {
        let signed = Box::new(CallSignature { frames: 1, key: "k".into(), signature: "s".into() });
        for (signed, version) in [(None, 3), (Some(signed), 4)] {
            let frames = [Frame { signed, ..frame(1, 1, "ns", b"x") }];
            let first = encode(&frames);
            let second =
                BatchEncoder::default().encode(ProtocolVersion::V2, &head(), None, frames.iter());
            assert_eq!((second[1], &second[2..]), (version, &first[2..]));
            assert_eq!(batch_protocol(&first), Some(ProtocolVersion::V1));
            assert_eq!(batch_protocol(&second), Some(ProtocolVersion::V2));
            assert_eq!(DecodedBatch::decode(&second).unwrap().frames, frames);
        }
    }

    #[test]
    fn unknown_version_is_named() {
        for version in [0, 15] {
            let error = DecodedBatch::decode(&vec![0x97, version].into()).unwrap_err().to_string();
            assert!(error.ends_with(&format!("version {version}, but this program reads 1 to 14")));
        }
    }

    #[test]
    fn decoder_reuses_shard_keys_by_name() {
        let mut decoder = BatchDecoder::default();
        let mut shards = |namespaces: &[&str]| {
            let frames: Vec<_> = namespaces.iter().map(|name| frame(1, 1, name, b"x")).collect();
            let decoded = decoder.decode(&encode(&frames)).unwrap().frames;
            assert_eq!(decoded, frames);
            decoded
        };
        let (first, second) = (shards(&["a", "b"]), shards(&["c", "b", "a"]));
        assert!(std::ptr::eq(first[0].shard.as_str(), second[2].shard.as_str()));
    }

    #[test]
    fn declared_counts_are_bounded_before_allocating() {
        let empty = encode(&[]);
        let head = &empty[..empty.len() - 2];
        let huge = [0xdd, 0xff, 0xff, 0xff, 0xff];
        for lists in [[&huge[..], &[0x90]], [&[0x90], &huge]] {
            let error = DecodedBatch::decode(&[head, &lists.concat()].concat().into()).unwrap_err();
            assert!(error.to_string().contains("too many"), "{error}");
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
