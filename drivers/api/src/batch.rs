//! The encoding of frames in a log entry, shared by the log, peers and subscribers.
//!
//! A batch is MessagePack. Most frames of a batch target a few shards, so a batch lists each shard
//! once and its frames refer to that list.
//!
//! ```text
//!   batch      [version, log time, history index, history hash, [shard, ..], [frame, ..]]
//!   frame      [session, serial, settled, shard position, payload, expiry or nil, signature?]
//!   signature  [frames of the run, key, signature]
//! ```
//!
//! From protocol version 4 on, the history hash may be followed, in the same element, by the
//! batch's date: 8 big-endian bytes of calendar time. Clients and auditors that predate the date
//! can thus still split a batch into its elements, and verify its proofs.

use quorate_replicator::limits::{BATCH_BYTES_MAX, FRAME_BYTES_MAX};
use quorate_replicator::{Frame, LogTime};

use crate::Index;
use crate::protocol_version::ProtocolVersion;

/// Maximum size of an encoded batch, enough for a full batch or one maximum-size frame. This fits
/// in a message along with the signatures of all members, so a decided batch can always be sent to
/// a lagging node.
pub(crate) const ENCODED_BYTES_MAX: usize = BATCH_BYTES_MAX + (64 << 10);

const _: () = assert!(FRAME_BYTES_MAX <= BATCH_BYTES_MAX);

/// Numbers of elements in the arrays above, without a frame's optional signature.
pub(crate) const BATCH_FIELDS: usize = 6;
pub(crate) const FRAME_FIELDS: usize = 6;
pub(crate) const SIGNATURE_FIELDS: usize = 3;

/// Number of shards that are searched linearly.
pub(crate) const SCANNED_SHARDS: usize = 8;

/// Returns the format version of a batch, its first field.
///
/// Each protocol version has two. In the second, the first frame of each signed run has an extra
/// element.
pub(crate) fn format_version(protocol: ProtocolVersion, is_signed: bool) -> u64 {
    2 * u64::from(protocol.number()) - u64::from(!is_signed)
}

/// Returns the protocol version that a format version belongs to, if this program knows it.
pub(crate) fn protocol_of(format_version: u64) -> Option<ProtocolVersion> {
    ProtocolVersion::from_number(u8::try_from(format_version.div_ceil(2)).ok()?)
}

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

/// The end of every message about a history hash that is not the recorded one.
pub const HISTORY_ADVICE: &str = "the likely cause is a changed program version that gives old \
    frames other replies or changes; run the version that wrote them, and see docs/changes.md; \
    with the same version, the state machine is not deterministic or the data was modified, so \
    correct the program or use another copy of the data";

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
pub struct BatchError(pub(crate) String);
