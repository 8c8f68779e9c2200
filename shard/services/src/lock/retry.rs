//! When and how soon a failed request is retried.

use std::time::Duration;

use quorate_replicator::{ProposeError, SessionError};
use quorate_shard::kv::KvError;

/// The timeout of a single request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay before retrying a failed request.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Returns whether the error is a timeout or a transient failure.
pub(crate) fn is_retryable(error: &KvError) -> bool {
    match error {
        // A request of a lock may be repeated whatever its outcome was, even in a new session.
        KvError::Session(SessionError::Unknown {
            error: Some(ProposeError::SessionEnded), ..
        }) => true,
        error => error.is_transient(),
    }
}
