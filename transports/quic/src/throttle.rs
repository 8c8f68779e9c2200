//! A rate limiter that several tasks share.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The maximum credit that accumulates while idle.
const BURST: Duration = Duration::from_millis(50);

/// Limits throughput in bytes per second.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// `None` means unlimited.
    per_second: Option<u64>,
    /// When all bytes admitted so far will have been sent at the configured rate.
    paid_at: Mutex<Instant>,
}

impl Throttle {
    /// Creates a limit of `per_second` bytes per second; 0 for no limit.
    pub(crate) fn new(per_second: u64) -> Self {
        let per_second = Some(per_second).filter(|rate| *rate > 0);
        Self { per_second, paid_at: Mutex::new(Instant::now()) }
    }

    /// Waits until `bytes` may be sent. The bytes count even if the future is dropped.
    pub(crate) async fn pass(&self, bytes: usize) {
        let Some(rate) = self.per_second else { return };
        let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let until = {
            let mut paid_at = self.paid_at.lock();
            let now = Instant::now();
            *paid_at = (*paid_at).max(now - BURST) + cost;
            *paid_at
        };
        tokio::time::sleep_until(until).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rate_is_shared_by_all_senders() {
        let throttle = Throttle::new(1 << 20);
        let start = Instant::now();
        let send = || async {
            for _ in 0..32 {
                throttle.pass(64 << 10).await;
            }
        };
        tokio::join!(send(), send());
        let took = start.elapsed().as_secs_f64();
        assert!((3.9..4.1).contains(&took), "4 MiB at 1 MiB/s took {took} s");
    }

    #[tokio::test(start_paused = true)]
    async fn unlimited_throttle_never_waits() {
        let start = Instant::now();
        Throttle::new(0).pass(usize::MAX).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
