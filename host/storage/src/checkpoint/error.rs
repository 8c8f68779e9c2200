//! Checkpoint errors.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use thiserror::Error;

use crate::Index;
use crate::disk::is_lost;

/// The error detail for a file that makes redb panic.
pub(super) const INVALID_PAGES: &str = "its pages are invalid";

/// The error detail for a file whose pairs have changed.
pub(super) const WRONG_PAIRS: &str = "its pairs do not match its digests";

/// An error from a checkpoint operation.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// A disk operation failed while opening the file.
    #[error("the checkpoint store cannot {what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// The file disappeared before it could be opened.
    #[error("there is no checkpoint file {path}")]
    Missing {
        /// The path of the file.
        path: String,
    },
    /// The file is corrupt.
    #[error(
        "checkpoint {path} is corrupt: {what}; restore the data directory from a backup or, in a \
         cluster, remove it and let this node join as a new member"
    )]
    Damaged {
        /// The path of the file.
        path: String,
        /// A description of the problem.
        what: String,
    },
    /// The log was reset to a snapshot that is unavailable: part of the data directory was lost.
    #[error(
        "the log begins after a snapshot at index {reset}, and {path} is {found}; the newest \
         checkpoint is at index {newest}: restore the data directory from a backup or, in a \
         cluster, remove it and let this node join as a new member"
    )]
    NoSnapshot {
        /// The last index of the snapshot.
        reset: Index,
        /// The expected path of the snapshot.
        path: String,
        /// A description of the file at that path.
        found: String,
        /// The index of the newest checkpoint, or 0 if there is none.
        newest: Index,
    },
    /// A later version wrote the file.
    #[error(
        "checkpoint {path} has format {format}, but this program supports up to format {known}: \
         start it with the version that wrote it, or a later one"
    )]
    Newer {
        /// The path of the file.
        path: String,
        /// Its format.
        format: u32,
        /// The newest format that this program supports.
        known: u32,
    },
    /// A read or write failed, and the store no longer writes. The next open finds the last
    /// complete checkpoint.
    #[error(
        "the checkpoint stopped when it could not {cause}; check the disk, and `quorate status`"
    )]
    Faulted {
        /// The first failure.
        cause: Arc<str>,
    },
    /// The disk is full, or the open file limit is reached. The previous checkpoint stays active,
    /// and the operation can be retried. Reads through existing pins may fail.
    #[error(
        "could not {what} because the disk is full or too many files are open: enlarge the volume, \
         delete files outside the data directory, or raise the limits on open files and file size"
    )]
    NoRoom {
        /// The operation that failed.
        what: String,
    },
    /// A checkpoint must not be older than the one it replaces.
    #[error("a checkpoint at index {index} is older than the newest at {newest}")]
    Older {
        /// The index of the refused checkpoint.
        index: Index,
        /// The index of the newest checkpoint.
        newest: Index,
    },
    /// The received snapshot does not match the sender's summary.
    #[error("the received snapshot is not what was sent: {what}; request it again")]
    Mismatch {
        /// A description of the difference.
        what: String,
    },
    /// The operation cannot run while a checkpoint is pinned.
    #[error("the checkpoint is being read: try again when its readers are done")]
    Pinned,
    /// The store has ended a pin, because it needed the pages.
    #[error(
        "newer checkpoints needed the disk space of the one that was being read: try again, and \
         enlarge the volume if this repeats"
    )]
    Revoked,
}

impl CheckpointError {
    /// Returns whether stored bytes are wrong, or the disk has lost them.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Io { source, .. } => is_lost(source),
            error => matches!(
                error,
                Self::Damaged { .. } | Self::Missing { .. } | Self::NoSnapshot { .. }
            ),
        }
    }

    /// Describes the corruption without advice for the operator, because the node may recover by
    /// itself.
    pub(crate) fn finding(&self) -> String {
        match self {
            Self::Damaged { path, what } => format!("{path} is corrupt: {what}"),
            Self::NoSnapshot { reset, .. } => format!("the snapshot at index {reset} is lost"),
            error => error.to_string(),
        }
    }

    pub(super) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source: Arc::new(source) }
    }
}

/// Runs an operation, and turns redb's panics on corrupt pages into errors.
pub(super) fn catch_corruption<T>(
    path: &str,
    act: impl FnOnce() -> Result<T, CheckpointError>,
) -> Result<T, CheckpointError> {
    catch_unwind(AssertUnwindSafe(act)).unwrap_or_else(|_| {
        Err(CheckpointError::Damaged { path: path.to_owned(), what: INVALID_PAGES.to_owned() })
    })
}
