//! The error of acquiring or releasing a lock.

use std::time::Duration;

use quorate_replicator::{ErrorKind, ProposeError, SessionError, into_error};
use quorate_shard::kv::KvError;

/// Why acquiring or releasing a lock failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// Another holder still had the lock when the wait ended.
    #[error("lock is held by {by}, for another {left:?} unless renewed")]
    Held {
        /// The holder's name.
        by: String,
        /// The time until the lock expires, unless its holder renews or releases it.
        left: Duration,
    },
    /// The lock's queue is full.
    #[error(
        "the lock's queue is full ({} waiters); try again later",
        crate::lock::limits::WAITERS_MAX
    )]
    QueueFull,
    /// The cluster refused the request, or the request could not be submitted.
    #[error(transparent)]
    Kv(KvError),
    /// The cluster did not reply in time, and the request may have taken effect. If it was an
    /// acquire or the release of a guard, the lock may thus be held. A background task then tries
    /// to release the lock, until the lock expires.
    #[error("the cluster did not answer in time{}", reason(.0))]
    Unanswered(Option<ProposeError>),
    /// The runtime that ran the lock's task has shut down. A held lock expires after its TTL.
    #[error("the runtime that requested the lock has shut down")]
    RuntimeEnded,
    /// The lease has expired or was revoked. All locks that it held or waited for have ended with
    /// it.
    #[error("the lease has expired or was revoked; grant a new one")]
    LeaseEnded,
    /// The cluster refused a request after an earlier one of the same call had joined the queue or
    /// gone unanswered. The cleanup is that of [`Unanswered`](Self::Unanswered).
    #[error("{0}; an earlier request of this call may have taken effect")]
    RefusedLater(KvError),
}

impl LockError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Held { .. } => ErrorKind::Conflict,
            Self::QueueFull => ErrorKind::Unavailable,
            Self::Kv(error) => error.kind(),
            Self::LeaseEnded => ErrorKind::Closed,
            Self::Unanswered(_) | Self::RuntimeEnded | Self::RefusedLater(_) => {
                ErrorKind::OutcomeUnknown
            }
        }
    }

    /// Returns whether a request of the failed call may have taken effect, or may still do so.
    ///
    /// A waiter that is known to have left the queue has no effect.
    pub fn may_commit(&self) -> bool {
        match self {
            Self::Held { .. } | Self::QueueFull | Self::LeaseEnded => false,
            Self::Kv(error) => error.may_commit(),
            Self::Unanswered(_) | Self::RuntimeEnded | Self::RefusedLater(_) => true,
        }
    }

    /// Converts the error of a call's last request. If an earlier request may have taken effect,
    /// the outcome is unknown even though the last one was refused or not submitted.
    pub(crate) fn of_last_request(error: KvError, earlier_may_commit: bool) -> Self {
        match error {
            KvError::Session(SessionError::Propose(error)) if earlier_may_commit => {
                Self::Unanswered(Some(error))
            }
            error if earlier_may_commit && !error.may_commit() => Self::RefusedLater(error),
            error => error.into(),
        }
    }
}

into_error!(LockError);

impl From<KvError> for LockError {
    fn from(error: KvError) -> Self {
        match error {
            // Drop the attempt: the background task retries, and the caller cannot resume it.
            KvError::Session(SessionError::Unknown { error, .. }) => Self::Unanswered(error),
            error => Self::Kv(error),
        }
    }
}

fn reason(error: &Option<ProposeError>) -> String {
    error.as_ref().map(|error| format!(": {error}")).unwrap_or_default()
}
