//! Why the core cannot start, or must stop.
//!
//! The *core* is the wrapper around the state machine of the `raft` crate. A *tag* is stored with
//! each log entry, and encodes its term.

use quorate_driver_api::{Index, Tag};

/// Why the core cannot start, or must stop.
///
/// Handling any message returns a `Result` with this error, so large fields are boxed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CoreError {
    /// The stored log has a gap, or an entry without a valid term.
    #[error(
        "unexpected log entry after index {after}: index {index} with {tag:?}; another driver \
         wrote the log, or an entry is lost; run `quorate verify`"
    )]
    UnexpectedEntry { after: Index, index: Index, tag: Box<Tag> },
    #[error(
        "the log ends at index {last}, but the commit index is {commit}, so committed entries are \
         lost; run `quorate verify`; if the disk lost them, remove this node and add it again \
         with an empty directory"
    )]
    CommittedEntriesLost { last: Index, commit: Index },
    #[error("cannot start the Raft core: {0}")]
    NotStarted(#[from] Box<raft::Error>),
    /// The leader's log contradicts an entry that this node has committed.
    #[error(
        "the cluster has lost committed writes: the leader of term {term} has another entry at \
         index {index}, and this node has committed up to {committed}; the disk of another node \
         was probably rolled back; keep this data directory, which may have the only copy of \
         those writes, and read them from a copy after `quorate recover`"
    )]
    Fork { term: u64, index: Index, committed: Index },
    #[error(
        "this node has lost entries: it acknowledged index {acknowledged}, but its log ends at \
         {last}; empty its data directory; without a secret, also remove and add the node"
    )]
    AcknowledgedEntriesLost { acknowledged: Index, last: Index },
    /// A read from the log on disk returned another entry than the one that was written.
    #[error(
        "the log returned {:?} at index {}, expected {:?} at index {}; run `quorate verify`",
        found.1,
        found.0,
        expected.1,
        expected.0
    )]
    OtherEntryFetched { found: Box<(Index, Tag)>, expected: Box<(Index, Tag)> },
}
