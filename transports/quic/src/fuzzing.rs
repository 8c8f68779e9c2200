//! Entry points for `fuzz/`, which decode untrusted bytes and encode the result again.

use bytes::{Bytes, BytesMut};

use crate::codec::{Decoder, Frame, FrameError, Kind, frame};
use crate::hello::{ClientHello, Hello, Welcome};
use crate::wire::{self, Messages};

/// Decodes a stream `piece` bytes at a time. Returns the re-encoded frames up to the first error,
/// and whether the whole stream was valid.
pub fn stream(bytes: &[u8], piece: usize) -> (Bytes, bool) {
    let mut decoder = Decoder::default();
    let mut again = BytesMut::new();
    for piece in bytes.chunks(piece.max(1)) {
        decoder.push(Bytes::copy_from_slice(piece));
        loop {
            match decoder.next() {
                Ok(Some(Frame { kind, body })) => again.extend_from_slice(&frame(kind, &body)),
                Ok(None) => break,
                Err(_) => return (again.freeze(), false),
            }
        }
    }
    (again.freeze(), decoder.end().is_ok())
}

/// Encodes a frame with its checksum, if the kind and the body size are valid.
pub fn seal(kind: u8, body: &[u8]) -> Option<Bytes> {
    let kind = Kind::of(kind)?;
    kind.body_bytes().contains(&body.len()).then(|| frame(kind, body))
}

/// Parses a body of this kind, and re-encodes it as a frame. Returns `None` if it is invalid.
pub fn body(kind: u8, body: &[u8]) -> Option<Bytes> {
    let kind = Kind::of(kind)?;
    kind.body_bytes()
        .contains(&body.len())
        .then(|| read(kind, Bytes::copy_from_slice(body)).ok())?
}

fn read(kind: Kind, body: Bytes) -> Result<Bytes, FrameError> {
    Ok(match kind {
        Kind::Hello => Hello::decode(body)?.encode(),
        Kind::ClientHello => ClientHello::decode(body)?.encode(),
        Kind::Welcome => Welcome::decode(body)?.encode(),
        Kind::Channel => wire::channel(wire::read_channel(&body)?),
        Kind::Message | Kind::Messages => {
            let mut messages = Messages::of(Frame { kind, body })?;
            let mut again = BytesMut::new();
            while let Some(message) = messages.next()? {
                if kind == Kind::Messages {
                    again.extend_from_slice(&(message.len() as u16).to_le_bytes());
                }
                again.extend_from_slice(&message);
            }
            frame(kind, &again)
        }
        Kind::BulkOffer => wire::offer(&wire::read_offer(body)?),
        Kind::BulkAccept | Kind::BulkTaken => {
            wire::offset_frame(kind, wire::read_offset(kind, &body)?)
        }
        Kind::BulkChunk => {
            let (offset, bytes) = wire::read_chunk(body)?;
            [&wire::chunk_head(offset, &bytes)[..], &bytes].concat().into()
        }
        Kind::BulkDone | Kind::Introduction => frame(kind, &body),
        Kind::BulkRefuse => wire::refuse(&wire::read_reason(&body)),
    })
}
