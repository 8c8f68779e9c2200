//! Snapshot transfer errors.

use quorate_storage::CheckpointError;

/// A failed snapshot transfer. None of these errors affects the active checkpoint.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The stream is corrupt.
    #[error("the snapshot is corrupt before byte {at}: {what}; it must be sent again")]
    Damaged {
        /// The stream offset at which the corruption was detected.
        at: u64,
        /// A description of the problem.
        what: String,
    },
    /// The snapshot was written in a newer format.
    #[error(
        "the snapshot has format {version}, but this program supports format {known}; upgrade this \
         node to the sender's version"
    )]
    Newer {
        /// The snapshot's format version.
        version: u32,
        /// The newest format version that this program supports.
        known: u32,
    },
    /// The snapshot is well-formed but does not match the offer.
    #[error("the snapshot is not the one that was offered: {what}")]
    NotOffered {
        /// A description of the mismatch.
        what: String,
    },
    /// The stream is truncated.
    #[error("incomplete snapshot: received {received} of {bytes} bytes; resume the transfer")]
    Incomplete {
        /// The number of bytes received.
        received: u64,
        /// The number of bytes offered.
        bytes: u64,
    },
    /// A pair, the host's metadata or the engine's mark exceeds the snapshot format's limits.
    #[error(
        "{what} has {bytes} bytes, but a snapshot allows at most {limit}; split it into several \
         pairs"
    )]
    TooLarge {
        /// The oversized item.
        what: &'static str,
        /// The item's size in bytes.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The sink accepts no more data after an earlier failure.
    #[error("the snapshot transfer has already failed")]
    Ended,
    /// Reading the checkpoint or writing the stage failed.
    #[error(transparent)]
    Store(#[from] CheckpointError),
}
