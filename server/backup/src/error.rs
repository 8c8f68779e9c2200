//! The errors of backups and restores.

use quorate::plugin::BackupSourceError;
use quorate::{ErrorKind, NodeError};
use quorate_replicator::into_error;

use crate::objects::StoreError;

/// Why an operation on backups failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The location is invalid, or its disk or server failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node did not provide its data.
    #[error(transparent)]
    Source(#[from] BackupSourceError),
    /// The data directory could not be restored.
    #[error(transparent)]
    Restore(#[from] NodeError),
    /// An object of a backup is missing, truncated or changed.
    #[error("{object} in {location} {problem}")]
    Corrupt {
        /// The location of the backups.
        location: String,
        /// The name of the object.
        object: String,
        /// The problem.
        problem: &'static str,
    },
    /// The request does not fit the backups at the location. Nothing was changed.
    #[error("{problem}")]
    Refused {
        /// The problem and its remedy.
        problem: String,
    },
    /// Another backup or prune uses the location.
    #[error(
        "{location} is in use; try again later, or delete {lease} there if its process has crashed"
    )]
    Busy {
        /// The location of the backups.
        location: String,
        /// The name of the other operation's lease.
        lease: String,
    },
    /// The operation stalled for so long that others may have assumed its end.
    #[error("the operation stalled, and its lease at {location} has expired; run it again")]
    Expired {
        /// The location of the backups.
        location: String,
    },
    /// The system refused a thread.
    #[error("cannot start the schedule of backups: {0}")]
    Thread(std::io::Error),
}

impl BackupError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Store(error) => error.kind(),
            Self::Refused { .. } => ErrorKind::Invalid,
            Self::Corrupt { .. } | Self::Thread(_) => ErrorKind::Fault,
            Self::Source(error) => error.kind(),
            Self::Restore(error) => error.kind(),
            Self::Busy { .. } | Self::Expired { .. } => ErrorKind::Unavailable,
        }
    }

    pub(crate) fn corrupt(store: &impl ToString, object: String, problem: &'static str) -> Self {
        Self::Corrupt { location: store.to_string(), object, problem }
    }
}

into_error!(BackupError);
