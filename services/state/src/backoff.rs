//! The pauses between the attempts of a request.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Short, because the first commands of a new cluster wait for the activation of their type.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Doubles its pause with every attempt, until a timeout.
#[derive(Debug)]
pub(crate) struct Backoff {
    began: Instant,
    within: Duration,
    pause: Duration,
}

impl Backoff {
    pub(crate) fn new(within: Duration) -> Self {
        Self { began: Instant::now(), within, pause: PAUSE_MIN }
    }

    /// Pauses, and returns the time left for the next attempt. Returns `None` at once if that would
    /// be shorter than the pause, since the attempt would replace a useful error with a timeout.
    pub(crate) async fn pause(&mut self) -> Option<Duration> {
        let left = self.within.checked_sub(self.began.elapsed() + self.pause)?;
        if left < self.pause {
            return None;
        }
        sleep(self.pause).await;
        self.pause = PAUSE_MAX.min(2 * self.pause);
        Some(left)
    }
}
