//! The frames that multiplex a connection. Released nodes read them, so they must not change.
//!
//! ```text
//!   kind: u8 | subject: u64 | value: u32 | payload        little-endian
//! ```
//!
//! TLS protects the bytes, so there is no checksum.

use bytes::{Buf as _, BufMut as _};

/// The size of a frame without its payload.
pub(crate) const HEAD_BYTES: usize = 13;

/// The largest reason of a close.
pub(crate) const REASON_BYTES_MAX: usize = 1024;

/// The type of a frame. Unless noted, the subject is a stream, and the value is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Opens the next stream of its class.
    Open = 1,
    /// `value` bytes of the stream follow.
    Data = 2,
    /// The stream is complete.
    Finish = 3,
    /// The sender abandons the stream.
    Reset = 4,
    /// The receiver wants no more of the stream.
    Stop = 5,
    /// The receiver has capacity for `value` more bytes of the stream.
    Credit = 6,
    /// The other end may open `value` more streams. The subject is their class.
    Streams = 7,
    /// Asks for a `Pong` with the same subject.
    Ping = 8,
    /// Answers the latest `Ping`.
    Pong = 9,
    /// Ends the connection. The subject is the code, and `value` bytes of a reason follow.
    Close = 10,
}

/// How a frame breaks the protocol.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Violation {
    #[error("a frame has the unknown kind {number}")]
    UnknownKind { number: u8 },
    /// The reason in a `Close` frame exceeds the size limit.
    #[error("the reason of a close has {bytes} bytes")]
    LongReason { bytes: u32 },
    /// The frame does not fit the state of its stream.
    #[error("stream {stream} {how}")]
    Stream { stream: u64, how: &'static str },
}

/// A frame without its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) kind: Kind,
    pub(crate) subject: u64,
    pub(crate) value: u32,
}

impl Head {
    /// Parses the fixed-size header of a frame.
    pub(crate) fn read(bytes: &[u8; HEAD_BYTES]) -> Result<Self, Violation> {
        use Kind::*;

        let mut bytes = &bytes[..];
        let (number, subject, value) = (bytes.get_u8(), bytes.get_u64_le(), bytes.get_u32_le());
        let kind = [Open, Data, Finish, Reset, Stop, Credit, Streams, Ping, Pong, Close]
            .into_iter()
            .find(|kind| *kind as u8 == number)
            .ok_or(Violation::UnknownKind { number })?;
        if kind == Close && value as usize > REASON_BYTES_MAX {
            return Err(Violation::LongReason { bytes: value });
        }
        Ok(Self { kind, subject, value })
    }
}

impl Kind {
    /// Appends the head of a frame of this kind.
    pub(crate) fn write(self, subject: u64, value: u32, out: &mut Vec<u8>) {
        out.put_u8(self as u8);
        out.put_u64_le(subject);
        out.put_u32_le(value);
    }
}
