//! Encodes and decodes frame bodies.

use bytes::{Buf as _, Bytes};
use quorate_replicator::{BulkId, BulkOffer, Channel};

use crate::codec::{Frame, FrameError, HEAD_BYTES, Kind, REASON_BYTES_MAX, frame, head};

/// Encodes the first frame of a message stream.
pub(crate) fn channel(channel: Channel) -> Bytes {
    frame(Kind::Channel, &[channel as u8])
}

/// Decodes the channel that a stream carries.
pub(crate) fn read_channel(body: &Bytes) -> Result<Channel, FrameError> {
    let wrong = FrameError::Body(Kind::Channel);
    let [number] = **body else { return Err(wrong) };
    Channel::ALL.into_iter().find(|channel| *channel as u8 == number).ok_or(wrong)
}

/// The size of the length prefix of each message in a shared frame.
pub(crate) const LENGTH_BYTES: usize = 2;

/// The messages of one frame. Each keeps the frame's body allocated.
#[derive(Debug)]
pub(crate) enum Messages {
    One(Bytes),
    Several(Bytes),
}

impl Messages {
    pub(crate) fn of(frame: Frame) -> Result<Self, FrameError> {
        match frame.kind {
            Kind::Messages => Ok(Self::Several(frame.body)),
            _ => frame.expect(Kind::Message).map(Self::One),
        }
    }

    /// Returns the next message, or `None` at the end of the frame.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        let left = match self {
            Self::One(message) => {
                let message = std::mem::take(message);
                *self = Self::Several(Bytes::new());
                return Ok(Some(message));
            }
            Self::Several(left) if left.is_empty() => return Ok(None),
            Self::Several(left) => left,
        };
        let wrong = FrameError::Body(Kind::Messages);
        let length = usize::from(left.try_get_u16_le().map_err(|_| wrong)?);
        if length > left.len() {
            return Err(wrong);
        }
        Ok(Some(left.split_to(length)))
    }
}

/// Encodes a bulk offer.
pub(crate) fn offer(offer: &BulkOffer) -> Bytes {
    let mut body = Vec::with_capacity(24 + offer.head.len());
    body.extend_from_slice(&offer.id.0.to_le_bytes());
    body.extend_from_slice(&offer.bytes.to_le_bytes());
    body.extend_from_slice(&offer.head);
    frame(Kind::BulkOffer, &body)
}

pub(crate) fn read_offer(mut body: Bytes) -> Result<BulkOffer, FrameError> {
    let wrong = |_| FrameError::Body(Kind::BulkOffer);
    let id = BulkId(body.try_get_u128_le().map_err(wrong)?);
    let bytes = body.try_get_u64_le().map_err(wrong)?;
    Ok(BulkOffer { id, bytes, head: body })
}

/// Encodes a frame that contains only an offset.
pub(crate) fn offset_frame(kind: Kind, offset: u64) -> Bytes {
    frame(kind, &offset.to_le_bytes())
}

pub(crate) fn read_offset(kind: Kind, body: &Bytes) -> Result<u64, FrameError> {
    let bytes = <[u8; 8]>::try_from(&**body).map_err(|_| FrameError::Body(kind))?;
    Ok(u64::from_le_bytes(bytes))
}

/// Encodes the header and offset of a chunk. The caller writes `bytes` separately to avoid a copy.
pub(crate) fn chunk_head(offset: u64, bytes: &[u8]) -> Bytes {
    let offset = offset.to_le_bytes();
    let mut head_and_offset = [0; HEAD_BYTES + 8];
    head_and_offset[..HEAD_BYTES].copy_from_slice(&head(Kind::BulkChunk, &[&offset, bytes]));
    head_and_offset[HEAD_BYTES..].copy_from_slice(&offset);
    Bytes::copy_from_slice(&head_and_offset)
}

/// Decodes the offset and the data of a chunk.
pub(crate) fn read_chunk(mut body: Bytes) -> Result<(u64, Bytes), FrameError> {
    let offset = body.try_get_u64_le().map_err(|_| FrameError::Body(Kind::BulkChunk))?;
    Ok((offset, body))
}

/// Encodes a refusal, truncating a reason that is too long.
pub(crate) fn refuse(reason: &str) -> Bytes {
    let mut end = reason.len().min(REASON_BYTES_MAX);
    while !reason.is_char_boundary(end) {
        end -= 1;
    }
    frame(Kind::BulkRefuse, &reason.as_bytes()[..end])
}

pub(crate) fn read_reason(body: &Bytes) -> String {
    String::from_utf8_lossy(body).into_owned()
}
