//! Why a snapshot was not sent, received or installed.
//!
//! A snapshot is a checkpoint that is sent to a lagging peer. It is *staged* once it has arrived
//! completely, and *installed* once it has replaced the receiver's state.

use std::sync::Arc;
use std::time::Duration;

use quorate_host_core::{CaughtPanic, SnapshotError};
use quorate_replicator::{BulkError, GroupId, NodeId};
use quorate_storage::{CheckpointError, Index};

/// Why a snapshot was not sent, received or installed. The peer gets the text.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The node is closing.
    #[error("this node is closing")]
    Closing,
    /// A thread that reads or writes the snapshot has panicked.
    #[error("a thread panicked; this is a bug")]
    Panicked,
    /// The sending task or its transport has panicked.
    #[error("the transfer panicked: {0}")]
    SendPanicked(#[source] CaughtPanic),
    /// The node does not serve this group.
    #[error("{0} is not a group of this node")]
    UnknownGroup(GroupId),
    /// The checkpoint store has failed.
    #[error(transparent)]
    Store(#[from] CheckpointError),
    /// The snapshot cannot be encoded or decoded.
    #[error(transparent)]
    Format(#[from] SnapshotError),
    /// The transport or the receiver has ended the transfer.
    #[error(transparent)]
    Transport(#[from] BulkError),

    /// The group has no checkpoint to send.
    #[error("there is no checkpoint")]
    NoCheckpoint,
    /// A checkpoint at this index has replaced the one to send.
    #[error("the newest checkpoint is now at index {0}")]
    Outdated(Index),
    /// The newest checkpoint has only the log position of the application's database, and no
    /// content to send. The *export*, a checkpoint with the content, has expired.
    #[error("the newest checkpoint is now only the position of the database")]
    OnlyPosition,
    /// The node has been at its limit of outgoing transfers for too long.
    #[error("other snapshots are being sent; retry later")]
    SendingOthers,
    /// No byte was sent for this long.
    #[error("the transfer made no progress for {0:?}")]
    Stalled(Duration),

    /// The snapshot exceeds the limit of the receiver.
    #[error("the snapshot has {bytes} bytes, but this node accepts at most {bytes_max}")]
    TooLarge {
        /// The size of the snapshot.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// The disk of the receiver lacks free space.
    #[error(
        "the disk has {free} free bytes, and writing {bytes} more snapshot bytes would leave too \
         few for the log; enlarge the volume"
    )]
    NoRoom {
        /// The free bytes on the disk.
        free: u64,
        /// The bytes that remain to be written.
        bytes: u64,
    },
    /// The group is installing the snapshot at this index.
    #[error("a snapshot at index {0} is being installed; retry later")]
    Installing(Index),
    /// The group has staged the snapshot at this index.
    #[error("a snapshot at index {0} waits to be installed; retry later")]
    Waiting(Index),
    /// The group is receiving another snapshot.
    #[error("a snapshot at index {index} is being received from {from}; retry later")]
    ReceivingOther {
        /// The index of the other snapshot.
        index: Index,
        /// Its sender.
        from: NodeId,
    },
    /// The node has reached its limit of incoming transfers.
    #[error("this node is already receiving {0} snapshots; retry later")]
    ReceivingOthers(usize),

    /// The receiver has cancelled the transfer.
    #[error("the transfer was cancelled")]
    Cancelled,
    /// The receiver has accepted another snapshot instead.
    #[error("the transfer was replaced by another snapshot")]
    Replaced,
    /// The sender has not resumed the transfer in time.
    #[error("the transfer was interrupted and did not resume")]
    Interrupted,
    /// The sender has begun another attempt of the same transfer.
    #[error("a newer attempt replaced this one")]
    Superseded,
    /// The transfer has ended with this error, which each of its attempts reports.
    #[error(transparent)]
    Ended(Arc<Self>),

    /// No snapshot at this index waits to be installed.
    #[error("no snapshot at index {0} is staged; this is a bug")]
    NotStaged(Index),
    /// Another checkpoint has replaced the snapshot during its install.
    #[error("the snapshot at index {0} was replaced immediately; this is a bug")]
    ReplacedAtOnce(Index),
    /// The checkpoint store has failed to install the snapshot at this index.
    #[error("the snapshot at index {0} cannot be installed: {1}")]
    NotInstalled(Index, #[source] CheckpointError),
}

/// The transport's traits use `String` as their error type.
impl From<TransferError> for String {
    fn from(error: TransferError) -> Self {
        error.to_string()
    }
}
