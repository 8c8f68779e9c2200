//! The parts of a frame that the verification of a [call](crate::verify_calls) reads.

/// The signed fields of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs)]
pub struct CallFrame<'a> {
    /// The session of the frame.
    pub session: &'a [u8; 16],
    /// The serial within the session.
    pub serial: u64,
    /// The client has received the replies for all serials below this one.
    pub settled: u64,
    /// The target shard, as `org/namespace`.
    pub shard: &'a str,
    /// The payload.
    pub payload: &'a [u8],
    /// The log time, in milliseconds, after which the frame is not applied.
    pub valid_until_ms: Option<u64>,
}

/// The frame count, key and signature of a call, carried by its first frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs)]
pub struct CallHead<'a> {
    /// The number of frames in the call.
    pub frames: u32,
    /// The public key.
    pub key: &'a [u8],
    /// The signature.
    pub signature: &'a [u8],
}
