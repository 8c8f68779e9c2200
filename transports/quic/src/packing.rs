//! Packs messages into frames. Small messages share a frame; a large one gets its own and is not
//! copied.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::codec::{BATCH_BYTES_MAX, HEAD_BYTES, Kind, head};
use crate::wire::LENGTH_BYTES;

/// The approximate size of one write. Larger writes are more efficient, but delay other streams.
const WRITE_BYTES: usize = 128 << 10;

/// Messages up to this size share frames; larger ones have frames of their own, and are not copied.
pub(crate) const SHARING_BYTES_MAX: usize = 2 << 10;

/// The allocation size of the buffer in which shared frames are built.
const BLOCK_BYTES: usize = 32 << 10;

/// Packs messages into frames, preserving their order.
#[derive(Debug, Default)]
pub(crate) struct Packing {
    /// The pieces that are ready to be written.
    pieces: VecDeque<Piece>,
    /// The shared frame being filled, with a placeholder header. Empty if it has no messages.
    frame: BytesMut,
    frame_count: usize,
}

#[derive(Debug)]
struct Piece {
    wire: Bytes,
    count: usize,
    bytes: usize,
}

/// Frames ready to be written.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) pieces: Vec<Bytes>,
    /// The number of messages in the frames.
    pub(crate) count: usize,
    /// The total size of the messages.
    pub(crate) bytes: usize,
}

/// Returns the frame header for a large message, or `None` for a message that shares a frame. This
/// is a separate step so that callers can compute the checksum outside a lock.
pub(crate) fn own_head(message: &[u8]) -> Option<Bytes> {
    (message.len() > SHARING_BYTES_MAX)
        .then(|| Bytes::copy_from_slice(&head(Kind::Message, &[message])))
}

impl Packing {
    /// Appends a message, given the result of [`own_head`] for it.
    pub(crate) fn push(&mut self, message: Bytes, own_head: Option<Bytes>) {
        match own_head {
            None => self.share(&message),
            Some(head) => {
                self.end_frame();
                let bytes = message.len();
                self.pieces.push_back(Piece { wire: head, count: 0, bytes: 0 });
                self.pieces.push_back(Piece { wire: message, count: 1, bytes });
            }
        }
    }

    /// Removes and returns the data for one write. The batch has no pieces if nothing is left.
    pub(crate) fn take(&mut self) -> Batch {
        self.end_frame();
        let mut batch = Batch::default();
        let mut bytes = 0;
        while bytes < WRITE_BYTES
            && let Some(piece) = self.pieces.pop_front()
        {
            bytes += piece.wire.len();
            batch.count += piece.count;
            batch.bytes += piece.bytes;
            batch.pieces.push(piece.wire);
        }
        batch
    }

    /// Appends a small message to the shared frame.
    fn share(&mut self, message: &[u8]) {
        let added = LENGTH_BYTES + message.len();
        if self.frame.len() + added > HEAD_BYTES + BATCH_BYTES_MAX {
            self.end_frame();
        }
        if self.frame.is_empty() {
            if self.frame.capacity() < HEAD_BYTES + BATCH_BYTES_MAX {
                self.frame.reserve(BLOCK_BYTES);
            }
            self.frame.extend_from_slice(&[0; HEAD_BYTES]);
        }
        let length = u16::try_from(message.len()).expect("a message that shares a frame is small");
        self.frame.extend_from_slice(&length.to_le_bytes());
        self.frame.extend_from_slice(message);
        self.frame_count += 1;
    }

    /// Completes the shared frame, if any, and queues it for writing.
    fn end_frame(&mut self) {
        if self.frame.is_empty() {
            return;
        }
        let mut frame = self.frame.split();
        let (header, body) = frame.split_at_mut(HEAD_BYTES);
        header.copy_from_slice(&head(Kind::Messages, &[body]));
        let count = std::mem::take(&mut self.frame_count);
        let bytes = body.len() - count * LENGTH_BYTES;
        self.pieces.push_back(Piece { wire: frame.freeze(), count, bytes });
    }
}
