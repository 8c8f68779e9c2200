//! When and how soon an import retries a request.

use std::time::Duration;

use quorate::Backoff;

/// How long one attempt may take.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pauses between the attempts of one request.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
