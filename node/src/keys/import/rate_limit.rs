//! The `--rate` of an import.

use std::time::Duration;

use tokio::time::Instant;

/// Limits the average number of frames per second since the start.
#[derive(Debug)]
pub(super) struct RateLimit {
    rate: f64,
    begun: Instant,
    pub(super) sent: u64,
}

impl RateLimit {
    pub(super) fn new(rate: u64) -> Self {
        Self { rate: rate as f64, begun: Instant::now(), sent: 0 }
    }

    /// How many frames may be sent now, or how long until the next one may.
    pub(super) fn allowed(&self) -> Result<usize, Duration> {
        let due = (self.begun.elapsed().as_secs_f64() * self.rate) as u64 + 1;
        if due > self.sent {
            return Ok(usize::try_from(due - self.sent).unwrap_or(usize::MAX));
        }
        let next = Duration::from_secs_f64(self.sent as f64 / self.rate);
        Err(next.saturating_sub(self.begun.elapsed()).max(Duration::from_millis(1)))
    }
}
