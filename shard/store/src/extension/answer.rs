//! The buffer in which extensions write their replies.

use bytes::Bytes;

use crate::envelope;

/// Holds a header, a tag and two numbers, which is the reply to a put or a delete.
const SHORT_BYTES: usize = 23;

/// A reusable buffer for one reply at a time.
///
/// Each reply gets its own allocation. A session retains replies, so a buffer that they shared
/// would outlive most of them.
#[derive(Debug, Default)]
pub(crate) struct AnswerBuffer(Vec<u8>);

impl AnswerBuffer {
    /// Starts a successful reply, to which an extension appends the body.
    pub(crate) fn begin(&mut self) -> &mut Vec<u8> {
        self.0.clear();
        // A refused operation may have left a large buffer behind.
        self.0.shrink_to(4 * SHORT_BYTES);
        envelope::begin_answer(&mut self.0);
        &mut self.0
    }

    /// Returns the reply.
    pub(crate) fn finish(&mut self) -> Bytes {
        if self.0.len() > SHORT_BYTES {
            return std::mem::take(&mut self.0).into();
        }
        let mut short = Short { length: self.0.len() as u8, bytes: [0; SHORT_BYTES] };
        short.bytes[..self.0.len()].copy_from_slice(&self.0);
        Bytes::from_owner(short)
    }
}

/// A reply that shares one allocation with its reference count. A vector would need two.
struct Short {
    length: u8,
    bytes: [u8; SHORT_BYTES],
}

impl AsRef<[u8]> for Short {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}
