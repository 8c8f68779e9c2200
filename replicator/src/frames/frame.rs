//! Frames, and the ids that ensure that each is applied at most once.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::FRAME_OVERHEAD_BYTES;
use crate::{CallSignature, LogTime, ShardKey};

/// One proposed mutation of one shard.
///
/// The state machine defines the payload; it is opaque to drivers and transports. Cloning a frame
/// does not copy the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame {
    /// The id under which this frame is applied at most once.
    pub id: FrameId,
    /// Lets the session forget all serials below this one: the proposer has their replies and will
    /// not retry them. Never above `id.serial`; 0 or 1 settles nothing.
    pub settled: u64,
    /// The shard to change.
    pub shard: ShardKey,
    /// The operation, at most [`FRAME_BYTES_MAX`](crate::limits::FRAME_BYTES_MAX) bytes.
    pub payload: Bytes,
    /// If the frame has not been decided by this log time, it is decided as
    /// [`Rejection::Expired`](crate::Rejection::Expired).
    pub valid_until: Option<LogTime>,
    /// If the group requires signatures, the signature of the run (consecutive frames signed
    /// together) that starts with this frame. `None` for the other frames of a run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed: Option<Box<CallSignature>>,
}

impl Frame {
    /// Creates a frame that never expires and settles nothing.
    pub fn new(id: FrameId, shard: ShardKey, payload: impl Into<Bytes>) -> Self {
        Self { id, settled: 0, shard, payload: payload.into(), valid_until: None, signed: None }
    }

    /// Returns the frame that opens or renews `session` in the group of `shard`.
    ///
    /// The frame is safe to repeat. Reopening an ended session fails with
    /// [`SessionEnded`](crate::ProposeError::SessionEnded); use a new id.
    pub fn open_session(session: SessionId, shard: ShardKey) -> Self {
        Self::new(FrameId { session, serial: FrameId::OPEN }, shard, Bytes::new())
    }

    /// Returns the frame that ends `session` in the group of `shard`.
    pub fn close_session(session: SessionId, shard: ShardKey) -> Self {
        Self::new(FrameId { session, serial: FrameId::CLOSE }, shard, Bytes::new())
    }

    /// Returns the size that counts against byte limits: payload, shard key and overhead, but not
    /// the signature.
    #[inline]
    pub fn cost(&self) -> usize {
        self.payload.len() + self.shard.as_str().len() + FRAME_OVERHEAD_BYTES
    }

    /// Returns how many frames, starting with this one, are decided together or not at all.
    #[inline]
    pub fn run(&self) -> usize {
        self.signed.as_ref().map_or(1, |signed| (signed.frames as usize).max(1))
    }

    /// Returns the role of this frame, which its serial determines.
    #[inline]
    pub fn role(&self) -> FrameRole {
        match self.id.serial {
            FrameId::OPEN => FrameRole::OpenSession,
            FrameId::CLOSE => FrameRole::CloseSession,
            _ => FrameRole::Mutation,
        }
    }
}

/// The role of a frame, determined by its serial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "the three roles cover all serials")]
pub enum FrameRole {
    /// Opens or renews its session; changes no shard.
    OpenSession,
    /// Is applied by the state machine.
    Mutation,
    /// Ends its session; changes no shard.
    CloseSession,
}

/// The identity of a frame: a session and a serial number.
///
/// The same id with the same payload is the same frame, however often it is proposed. The same id
/// with another payload is refused as [`Rejection::IdReused`](crate::Rejection::IdReused).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FrameId {
    /// The proposer's session.
    pub session: SessionId,
    /// The frame's number in the session. Mutations start at 1 and may be proposed in any order.
    pub serial: u64,
}

impl FrameId {
    /// The serial of the frame that opens its session.
    pub const OPEN: u64 = 0;
    /// The serial of the frame that ends its session.
    pub const CLOSE: u64 = u64::MAX;
}

impl fmt::Display for FrameId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.serial {
            Self::OPEN => write!(f, "{}#open", self.session),
            Self::CLOSE => write!(f, "{}#close", self.session),
            serial => write!(f, "{}#{serial}", self.session),
        }
    }
}

impl fmt::Debug for FrameId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Identifies one proposer across retries, reconnects and restarts.
///
/// The proposer picks the 128 bits at random, so it can retry opening a session if the reply is
/// lost.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(#[serde(with = "serde_bytes")] [u8; 16]);

impl SessionId {
    /// Creates an id from bytes. Two proposers must never share an id: use [`SessionId::random`],
    /// or derive the bytes from a unique value.
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Generates a unique id from the system's random source.
    ///
    /// # Errors
    ///
    /// The random source failed. There is no fallback, because ids could then collide.
    pub fn random() -> std::io::Result<Self> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(std::io::Error::other)?;
        Ok(Self(bytes))
    }

    /// Returns the raw bytes.
    pub const fn bytes(self) -> [u8; 16] {
        self.0
    }

    /// Borrows the bytes.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
