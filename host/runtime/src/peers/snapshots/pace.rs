//! The rate limit for outgoing snapshots.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How much unused time a sender may make up for with a burst, so that a late wake-up does not
/// reduce throughput.
const SLACK: Duration = Duration::from_millis(20);

/// A rate limiter that all transfers share.
#[derive(Debug)]
pub(super) struct Pace {
    bytes_per_second: Option<u64>,
    /// When the time reserved by earlier sends ends.
    paid_at: Mutex<Option<Instant>>,
}

impl Pace {
    pub(super) fn new(bytes_per_second: Option<u64>) -> Self {
        Self {
            bytes_per_second: bytes_per_second.map(|rate| rate.max(1)),
            paid_at: Mutex::default(),
        }
    }

    /// Waits until `bytes` may be sent.
    pub(super) async fn wait(&self, bytes: usize) {
        if let Some(at) = self.take(bytes, Instant::now()) {
            tokio::time::sleep_until(at).await;
        }
    }

    /// Reserves time for `bytes`. Returns when they may be sent, or `None` for immediately.
    fn take(&self, bytes: usize, now: Instant) -> Option<Instant> {
        let rate = self.bytes_per_second?;
        let costs = Duration::from_secs_f64(bytes as f64 / rate as f64);
        // Held briefly, and never across an await.
        let mut paid_at = self.paid_at.lock();
        let earliest = now.checked_sub(SLACK).unwrap_or(now);
        let begin = paid_at.unwrap_or(earliest).max(earliest);
        *paid_at = Some(begin + costs);
        (begin > now).then_some(begin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_limited_and_a_pause_earns_no_extra_credit() {
        let pace = Pace::new(Some(1000));
        let now = Instant::now();
        assert_eq!(pace.take(100, now), None, "the first goes at once");
        assert_eq!(pace.take(100, now), Some(now + Duration::from_millis(80)));
        assert_eq!(pace.take(100, now), Some(now + Duration::from_millis(180)));
        let later = now + Duration::from_secs(60);
        assert_eq!(pace.take(100, later), None);
        assert_eq!(pace.take(100, later), Some(later + Duration::from_millis(80)));
        assert_eq!(Pace::new(None).take(usize::MAX, now), None);
    }
}
