//! The pauses between the attempts of a request.

use std::time::Duration;

use quorate_replicator::Backoff;
use tokio::time::{Instant, sleep};

/// They begin short, because the first commands of a new cluster wait for their type's activation.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(250));

/// Divides a timeout among attempts and pauses.
#[derive(Debug)]
pub(crate) struct Retries {
    began: Instant,
    within: Duration,
    backoff: Backoff,
}

impl Retries {
    pub(crate) fn new(within: Duration) -> Self {
        Self { began: Instant::now(), within, backoff: BACKOFF }
    }

    /// Pauses, and returns the time left for the next attempt. Returns `None` at once if that would
    /// be shorter than the pause, since the attempt would replace a useful error with a timeout.
    pub(crate) async fn pause(&mut self) -> Option<Duration> {
        let pause = self.backoff.pause();
        let left = self.within.checked_sub(self.began.elapsed() + pause)?;
        if left < pause {
            return None;
        }
        sleep(pause).await;
        Some(left)
    }
}
