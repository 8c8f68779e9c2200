//! Why a snapshot was not sent, received or installed.

use std::sync::Arc;
use std::time::Duration;

use quorate_host_core::SnapshotError;
use quorate_replicator::{BulkError, GroupId, NodeId};
use quorate_storage::{CheckpointError, Index};

/// Why a snapshot was not sent, received or installed. The peer gets the text.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("this node is closing")]
    Closing,
    #[error("a thread panicked; this is a bug")]
    Panicked,
    #[error("{0} is not a group of this node")]
    UnknownGroup(GroupId),
    #[error(transparent)]
    Store(#[from] CheckpointError),
    #[error(transparent)]
    Format(#[from] SnapshotError),
    #[error(transparent)]
    Transport(#[from] BulkError),

    #[error("there is no checkpoint")]
    NoCheckpoint,
    #[error("the newest checkpoint is now at index {0}")]
    Outdated(Index),
    /// The export of a database has expired, and its checkpoint has no content to send.
    #[error("the newest checkpoint is now only the position of the database")]
    OnlyPosition,
    #[error("other snapshots are being sent; retry later")]
    SendingOthers,
    #[error("the transfer made no progress for {0:?}")]
    Stalled(Duration),

    #[error("the snapshot has {bytes} bytes, but this node accepts at most {bytes_max}")]
    TooLarge { bytes: u64, bytes_max: u64 },
    #[error(
        "the disk has {free} free bytes, and writing {bytes} more snapshot bytes would leave too \
         few for the log; enlarge the volume"
    )]
    NoRoom { free: u64, bytes: u64 },
    #[error("a snapshot at index {0} is being installed; retry later")]
    Installing(Index),
    #[error("a snapshot at index {0} waits to be installed; retry later")]
    Waiting(Index),
    #[error("a snapshot at index {index} is being received from {from}; retry later")]
    ReceivingOther { index: Index, from: NodeId },
    #[error("this node is already receiving {0} snapshots; retry later")]
    ReceivingOthers(usize),

    #[error("the transfer was cancelled")]
    Cancelled,
    #[error("the transfer was replaced by another snapshot")]
    Replaced,
    #[error("the transfer was interrupted and did not resume")]
    Interrupted,
    #[error("a newer attempt replaced this one")]
    Superseded,
    /// The transfer has ended with this error, which each of its attempts reports.
    #[error(transparent)]
    Ended(Arc<Self>),

    #[error("no snapshot at index {0} is staged; this is a bug")]
    NotStaged(Index),
    #[error("the snapshot at index {0} was replaced immediately; this is a bug")]
    ReplacedAtOnce(Index),
    #[error("the snapshot at index {0} cannot be installed: {1}")]
    NotInstalled(Index, #[source] CheckpointError),
}

/// The traits of the transport, and the methods of `Snapshots`, have text as their error.
impl From<TransferError> for String {
    fn from(error: TransferError) -> Self {
        error.to_string()
    }
}
