//! Why the engine cannot start, or must stop.
//!
//! The *engine* runs Raft for one group. The *founders* are the nodes that create the group at its
//! first start. They recognise each other by the random ids of their data directories.

use quorate_driver_api::Index;
use quorate_replicator::NodeId;

use crate::config::ConfigError;
use crate::core::CoreError;
use crate::errors::Unreadable;
use crate::membership::MEMBERS_MAX;

/// Why the engine cannot start, or must stop.
///
/// Handling any input returns a `Result` with this error, so large fields are boxed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error(transparent)]
    Config(#[from] Box<ConfigError>),
    #[error("{0} founding members exceed the limit of {MEMBERS_MAX}")]
    TooManyFounders(usize),
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    #[error(
        "the log begins at index {first}, but the newest checkpoint ends at {checkpoint}, so the \
         entries in between are lost; run `quorate verify`"
    )]
    GapBeforeLog { first: Index, checkpoint: Index },
    #[error(
        "{peer} and this node disagree on the founders' data directories: they belong to \
         different groups, or a founder lost its disk while the group was being founded; to join \
         the group of {peer}, start this node with an empty directory and add it"
    )]
    OtherFounders { peer: NodeId },
    /// An error of the core, which wraps the state machine of the `raft` crate.
    #[error(transparent)]
    Core(#[from] CoreError),
}
