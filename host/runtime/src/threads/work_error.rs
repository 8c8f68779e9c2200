//! Why the job of a worker thread has failed.

use std::convert::Infallible;

use quorate_host_core::{CaughtPanic, ExportError};
use quorate_storage::{CheckpointError, Index, LogError};

use crate::peers::snapshots::TransferError;

/// Why the job of a worker has failed. Workers send it to the event loop in a `Box`, because its
/// size would otherwise enlarge every message in that queue.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkError {
    #[error("a panic: {0}")]
    Panicked(#[from] CaughtPanic),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// Writing the content of an application's database into a checkpoint has failed.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// Installing a snapshot from a peer has failed.
    #[error(transparent)]
    Install(#[from] TransferError),
    /// A snapshot was to be installed on a node that cannot receive any.
    #[error("this node has no transport")]
    NoTransport,
    #[error(transparent)]
    Log(#[from] LogError),
    /// A read of the log has returned nothing, although this entry has not been trimmed.
    #[error("entry {0} of the log cannot be found; run `quorate verify`")]
    EntryMissing(Index),
}

/// Lets work that can only panic use the same error handling as work that can fail.
impl From<Infallible> for WorkError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}
