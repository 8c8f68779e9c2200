//! The error of a move.

use quorate_replicator::{ErrorKind, GroupId, ShardKey, into_error};

use crate::access::AccessError;
use crate::kv::{KvError, KvReadError};

/// Why a move did not finish. The namespace's data is intact in every case.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MoveError {
    /// The namespace has never been written.
    #[error("there is no namespace {shard}; a namespace exists from its first write on")]
    NotFound {
        /// The namespace.
        shard: ShardKey,
    },
    /// The move was not begun, or was cancelled. The namespace is served where it was.
    #[error("cannot move {shard} to {to}: {reason}")]
    Refused {
        /// The namespace.
        shard: ShardKey,
        /// The target.
        to: GroupId,
        /// Why, and what to do.
        reason: String,
    },
    /// Another move of the namespace has begun, and is running or was interrupted.
    #[error("{shard} is being moved to {to}; finish or cancel that move first")]
    Busy {
        /// The namespace.
        shard: ShardKey,
        /// The target of the other move.
        to: GroupId,
    },
    /// Another mover has cancelled this move, or has moved the namespace again.
    #[error("another mover has cancelled the move of {shard}, or moved it again")]
    Overtaken {
        /// The namespace.
        shard: ShardKey,
    },
    /// The groups contradict each other, which no sequence of moves can cause.
    #[error(
        "the groups disagree on where {shard} is; were they restored from different points in time?"
    )]
    Inconsistent {
        /// The namespace.
        shard: ShardKey,
    },
    /// The nodes do not trust each other, and the caller has not
    /// [chosen to trust](crate::moves::Moves::trusting_node) the one that it talks to.
    #[error(
        "validators cannot verify the copy of a namespace, so a move must trust the node that it \
         talks to"
    )]
    Untrusted,
    /// An action failed, or its outcome is unknown. Writes to the namespace may wait until the move
    /// is repeated or cancelled.
    #[error("a step of the move failed: {0}")]
    Step(#[from] KvError),
    /// The namespaces could not be listed.
    #[error(transparent)]
    Read(#[from] KvReadError),
    /// The access policy could not be copied to an added group.
    #[error("cannot copy the access policy to all groups: {0}")]
    Policy(#[from] AccessError),
}

impl MoveError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::NotFound { .. } | Self::Refused { .. } | Self::Untrusted => ErrorKind::Invalid,
            Self::Busy { .. } | Self::Overtaken { .. } => ErrorKind::Conflict,
            Self::Inconsistent { .. } => ErrorKind::Fault,
            Self::Step(error) if error.kind() == ErrorKind::Denied => ErrorKind::Denied,
            // Earlier actions may have taken effect, whatever became of this one.
            Self::Step(_) => ErrorKind::OutcomeUnknown,
            Self::Read(error) => error.kind(),
            Self::Policy(error) => error.kind(),
        }
    }
}

into_error!(MoveError);
