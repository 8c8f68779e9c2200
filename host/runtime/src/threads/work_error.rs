//! Why the job of a worker thread has failed.

use std::convert::Infallible;

use quorate_host_core::{CaughtPanic, ExportError};
use quorate_storage::{CheckpointError, Index, LogError};

use crate::peers::snapshots::TransferError;

/// Why the job of a worker has failed. Reports box it, so that all commands stay small.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkError {
    #[error("a panic: {0}")]
    Panicked(#[from] CaughtPanic),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Install(#[from] TransferError),
    #[error("this node has no transport")]
    NoTransport,
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("entry {0} of the log cannot be found; run `quorate verify`")]
    EntryMissing(Index),
}

impl From<Infallible> for WorkError {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}
