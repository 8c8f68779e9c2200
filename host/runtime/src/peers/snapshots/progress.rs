//! The progress of snapshot transfers, for the node's status.

use std::fmt;

use bytesize::ByteSize;
use quorate_replicator::NodeId;
use quorate_storage::Index;

/// The progress of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotProgress {
    /// The other node.
    pub peer: NodeId,
    /// The direction of the transfer.
    pub way: SnapshotDirection,
    /// The last index that the snapshot covers.
    pub index: Index,
    /// The number of bytes transferred.
    pub done: u64,
    /// The total size in bytes; 0 while the transfer is queued or its size is being computed.
    pub bytes: u64,
}

/// The direction of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "there are only two directions")]
pub enum SnapshotDirection {
    /// To the peer.
    Out,
    /// From the peer.
    In,
}

impl fmt::Display for SnapshotProgress {
    /// Formats a status note, such as `snapshot at index 7: 12.0 MiB of 40.0 MiB sent`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { way, index, done, bytes, .. } = *self;
        if bytes == 0 {
            return write!(f, "snapshot at index {index}: not started");
        }
        let what = match way {
            SnapshotDirection::Out => "sent",
            SnapshotDirection::In => "received",
        };
        write!(f, "snapshot at index {index}: {} of {} {what}", ByteSize(done), ByteSize(bytes))
    }
}
