//! Why a watch cannot start or continue.

use quorate_replicator::{ErrorKind, into_error};
use quorate_shard::kv::KvReadError;

/// Why a watch cannot start or continue.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// The history no longer has the next changes. That includes a cursor from before a restore, a
    /// recovery, or the removal of the namespace.
    ///
    /// Read the keys again, and watch after the revision of their first page.
    #[error(
        "the changes of revision {wanted} are compacted, and the history begins at revision \
         {oldest}; read the keys again, and watch after the revision of that read"
    )]
    Compacted {
        /// The revision that the watch needs next.
        wanted: u64,
        /// The oldest revision from which a watch can start.
        oldest: u64,
    },
    /// The namespace has not reached the cursor, which may be from another cluster.
    #[error(
        "the namespace is at revision {revision}, but the watch continues after revision {cursor}; \
         is that from another cluster or namespace?"
    )]
    Ahead {
        /// The revision of the cursor.
        cursor: u64,
        /// The namespace's revision.
        revision: u64,
    },
    /// The prefix is longer than any key.
    #[error("the prefix has {bytes} bytes, but a key has at most {limit}")]
    PrefixTooLong {
        /// The length of the prefix.
        bytes: usize,
        /// The maximum length.
        limit: usize,
    },
    /// The watch could not start in time, or its node or client has stopped.
    #[error(transparent)]
    Read(KvReadError),
}

impl WatchError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Compacted { .. } => ErrorKind::Conflict,
            Self::Ahead { .. } | Self::PrefixTooLong { .. } => ErrorKind::Invalid,
            Self::Read(error) => error.kind(),
        }
    }
}

into_error!(WatchError);

impl From<KvReadError> for WatchError {
    fn from(error: KvReadError) -> Self {
        match error {
            KvReadError::NotReached { at_least, revision, .. } => {
                Self::Ahead { cursor: at_least, revision }
            }
            error => Self::Read(error),
        }
    }
}
