//! Errors of a session.

use super::attempt::Attempt;
use crate::{ErrorKind, Health, Position, ProposeError, Rejection, into_error};

/// Why a proposal failed or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// Decided as rejected.
    #[error(transparent)]
    Rejected(Rejection),
    /// Not submitted; nothing happened.
    #[error(transparent)]
    Propose(ProposeError),
    /// The outcome is unknown. It is safe to [`resume`](crate::Session::resume) the attempt to
    /// learn it.
    ///
    /// If `error` is [`ProposeError::SessionEnded`], the outcome is forgotten, and resuming returns
    /// the same error. Read the state to see whether the frame was applied.
    #[error("outcome unknown{}", reason_text(.attempt, .error))]
    Unknown {
        /// The attempt to resume.
        attempt: Box<Attempt>,
        /// The cause, or `None` if the deadline passed.
        error: Option<ProposeError>,
    },
    /// An earlier try was decided, but the group keeps only limited bytes of replies, and has
    /// dropped this one. Only the reply says whether the built-in store applied or refused the
    /// operation, so that is unknown.
    #[error("decided at {position}, but the reply is no longer retained; read the state")]
    ReplyLost {
        /// The position of the frame.
        position: Position,
    },
}

impl SessionError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Rejected(rejection) => rejection.kind(),
            // The session continues under a new id.
            Self::Propose(ProposeError::SessionEnded) => ErrorKind::Unavailable,
            Self::Propose(error) => error.kind(),
            Self::Unknown { .. } => ErrorKind::OutcomeUnknown,
            Self::ReplyLost { .. } => ErrorKind::ReplyLost,
        }
    }

    /// Returns whether the payload may have been committed, or may still be.
    pub fn may_commit(&self) -> bool {
        match self {
            Self::Unknown { .. } | Self::ReplyLost { .. } => true,
            Self::Rejected(_) | Self::Propose(_) => false,
        }
    }

    /// Returns the attempt of a write that may still be applied, if it can be resumed.
    pub fn unresolved(&self) -> Option<Attempt> {
        let Self::Unknown { attempt, error } = self else { return None };
        (*error != Some(ProposeError::SessionEnded)).then(|| Attempt::clone(attempt))
    }

    /// Returns whether the write may succeed after a pause. The caller must resume it if it is
    /// [unresolved](Self::unresolved).
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unknown { error: None, .. } => true,
            Self::Unknown { error: Some(ProposeError::SessionEnded), .. } => false,
            Self::Unknown { error: Some(cause), .. } => cause.kind() == ErrorKind::Unavailable,
            _ => self.kind() == ErrorKind::Unavailable,
        }
    }

    pub(super) fn timed_out(mut attempt: Attempt, health: Health) -> Self {
        attempt.health = (health != Health::Ready).then_some(health);
        Self::Unknown { attempt: Box::new(attempt), error: None }
    }

    /// Wraps `error`. The outcome is unknown if any proposal of `attempt` may have been committed.
    pub(super) fn failed(attempt: Attempt, error: ProposeError) -> Self {
        if attempt.ticket.may_commit() {
            Self::Unknown { attempt: Box::new(attempt), error: Some(error) }
        } else {
            Self::Propose(error)
        }
    }
}

into_error!(SessionError);

/// Why closing a session failed. Groups in which it stays open end it after the idle timeout.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionCloseError {
    /// The request was not decided within the deadline, but may still be.
    #[error("the session was not closed in all groups within the deadline")]
    Timeout,
    /// The request was not submitted to a group, or the reply was lost.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl SessionCloseError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Timeout => ErrorKind::OutcomeUnknown,
            Self::Propose(error) => error.kind(),
        }
    }
}

into_error!(SessionCloseError);

fn reason_text(attempt: &Attempt, error: &Option<ProposeError>) -> String {
    match error {
        None => {
            let health = attempt.health.as_ref().map(|health| format!(" (the node is {health})"));
            let health = health.unwrap_or_default();
            format!(": not decided within the deadline{health}; resume the attempt to learn it")
        }
        Some(ended @ ProposeError::SessionEnded) => {
            format!(" permanently: {ended}; read the state to see whether it happened")
        }
        Some(error) => format!(": {error}; resume the attempt to learn it"),
    }
}
