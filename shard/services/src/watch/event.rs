//! The events of a watch.

use quorate_replicator::ReadError;
use quorate_shard::kv::Change;

use crate::watch::cursor::WatchCursor;

/// An event of a [`Watch`](crate::watch::Watch).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// A key was put, was deleted, or expired.
    #[non_exhaustive]
    Change {
        /// The change.
        change: Change,
        /// The cursor after it.
        cursor: WatchCursor,
    },
    /// The watch is up to date, as the group has confirmed within the last second.
    ///
    /// Store this cursor too: writes to other keys make an older one fall behind the history.
    #[non_exhaustive]
    Progress {
        /// The cursor after the namespace's current revision.
        cursor: WatchCursor,
    },
    /// The reader is more than a page of changes behind. Nothing is lost yet. A
    /// [`Progress`](Self::Progress) follows once it has caught up.
    #[non_exhaustive]
    Lagging {
        /// The number of revisions of the namespace after the cursor.
        behind: u64,
    },
    /// Changes may be delayed, because the node cannot confirm that it is up to date, or is
    /// overloaded. The watch keeps trying, and reports [`Progress`](Self::Progress) on success.
    #[non_exhaustive]
    Stale {
        /// The error of the last attempt.
        cause: ReadError,
    },
}
