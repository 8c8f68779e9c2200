//! When and how soon a failed request is retried.

use std::time::Duration;

use quorate_replicator::{Attempt, ErrorKind, ProposeError, SessionError};
use quorate_shard::kv::KvError;

/// The timeout of a single request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before retrying a failed request.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns whether the error is a timeout or a transient failure.
pub(crate) fn is_retryable(error: &KvError) -> bool {
    match error {
        // A request of a lock may be repeated whatever its outcome was, even in a new session.
        KvError::Session(SessionError::Unknown { error, .. }) => match error {
            None | Some(ProposeError::SessionEnded) => true,
            Some(cause) => cause.kind() == ErrorKind::Unavailable,
        },
        // The caller learns of a rate limit: rapid retries would starve its other writes.
        error => error.kind() == ErrorKind::Unavailable && error.denial().is_none(),
    }
}

/// Returns the attempt of a failed request, if it may still be applied and can be resumed.
pub(crate) fn unresolved(error: &KvError) -> Option<Attempt> {
    let KvError::Session(SessionError::Unknown { attempt, error }) = error else { return None };
    (*error != Some(ProposeError::SessionEnded)).then(|| Attempt::clone(attempt))
}
