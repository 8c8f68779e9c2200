//! When and how soon an import retries a request.

use std::time::Duration;

use quorate_replicator::support::Backoff;

/// How long one attempt may take.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns how long an attempt with a chunk of this size may take. It waits for the other chunks of
/// the window, so each byte gets the time of four on a link of 1 Mbit/s.
pub(super) fn chunk_timeout(bytes: usize) -> Duration {
    ATTEMPT_TIMEOUT + Duration::from_millis(bytes as u64 / 32)
}

/// The pauses between the attempts of one request.
pub(super) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
