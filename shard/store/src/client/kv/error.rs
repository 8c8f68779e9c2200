//! The error of a write, and the kinds of failed writes and reads.

use quorate_replicator::{
    Attempt, ErrorKind, Position, ProposeError, Rejection, SessionError, into_error,
};

use super::reads::KvReadError;
use crate::Refusal;
use crate::access::Denial;
use crate::envelope::AnswerError;

/// Why a write failed or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// The condition did not hold; nothing was changed.
    #[error("condition does not hold: {}", actual_text(.actual))]
    CompareFailed {
        /// The namespace's revision.
        revision: u64,
        /// The key's modification revision, or 0 if the key does not exist.
        actual: u64,
    },
    /// The shard refused the operation, or would have; nothing was changed.
    #[error(transparent)]
    Refused(Refusal),
    /// The frame was not accepted, or its outcome is unknown. In the latter case, the error holds
    /// an attempt that can be [resumed](crate::Kv::resume).
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The operation was accepted earlier, and its reply is no longer retained.
    #[error("accepted at {position}, but its reply is no longer retained; read the state")]
    ReplyForgotten {
        /// The operation's position in the log.
        position: Position,
    },
    /// The operation was accepted, but its reply could not be decoded.
    #[error("accepted at {position}, but its answer cannot be read: {error}")]
    Answer {
        /// The operation's position in the log.
        position: Position,
        /// The decoding error.
        error: AnswerError,
    },
}

impl KvError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::CompareFailed { .. } => ErrorKind::Conflict,
            Self::Refused(refusal) => refusal.kind(),
            Self::Session(error) => error.kind(),
            Self::ReplyForgotten { .. } | Self::Answer { .. } => ErrorKind::ReplyLost,
        }
    }

    /// Returns whether the operation may have taken effect, or may still do so.
    pub fn may_commit(&self) -> bool {
        match self {
            Self::CompareFailed { .. } | Self::Refused(_) => false,
            Self::Session(error) => error.may_commit(),
            Self::ReplyForgotten { .. } | Self::Answer { .. } => true,
        }
    }

    /// See [`SessionError::unresolved`].
    pub fn unresolved(&self) -> Option<Attempt> {
        let Self::Session(error) = self else { return None };
        error.unresolved()
    }

    /// See [`SessionError::is_transient`]. A rate limit does not count: rapid retries would fill
    /// the log with refusals, and starve the caller's other writes.
    pub fn is_transient(&self) -> bool {
        match self {
            _ if self.denial().is_some() => false,
            Self::Session(error) => error.is_transient(),
            _ => self.kind() == ErrorKind::Unavailable,
        }
    }

    /// Returns the denial, if the [access policy](crate::access) refused the operation.
    pub fn denial(&self) -> Option<Denial> {
        match self {
            Self::Refused(refusal) => refusal.denial(),
            Self::Session(
                SessionError::Propose(ProposeError::Invalid { reason })
                | SessionError::Rejected(Rejection::Refused { reason }),
            ) => Denial::from_reason(reason),
            _ => None,
        }
    }
}

into_error!(KvError);

impl KvReadError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Read(error) => error.kind(),
            Self::NotReached { .. } => ErrorKind::Invalid,
            Self::Refused(refusal) => refusal.kind(),
            Self::Answer { .. } => ErrorKind::Fault,
        }
    }
}

into_error!(KvReadError);

fn actual_text(actual: &u64) -> String {
    match actual {
        0 => "the key does not exist".into(),
        actual => format!("the key was modified at revision {actual}"),
    }
}
