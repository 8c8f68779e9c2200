//! A node's own estimate of log time.

use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::LogTime;

/// Estimates log time between batches as the last known log time plus the monotonic time elapsed.
///
/// A local batch advances the estimate when it is stamped, not when it is applied. Otherwise log
/// time would lose the latency of each batch and stall under load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogClock {
    known: LogTime,
    at: Now,
    /// Whether the clock is paused.
    is_paused: bool,
}

impl LogClock {
    pub(crate) const fn new(known: LogTime, at: Now) -> Self {
        Self { known, at, is_paused: false }
    }

    /// Returns the estimated log time at `now`.
    pub(crate) fn estimate(&self, now: Now) -> LogTime {
        if self.is_paused {
            return self.known;
        }
        let since = now.saturating_sub(self.at).as_millis();
        self.known.plus_ms(u64::try_from(since).unwrap_or(u64::MAX))
    }

    /// Advances the estimate to at least `log_time`. Returns `true` if the estimate was behind.
    pub(crate) fn observe(&mut self, log_time: LogTime, now: Now) -> bool {
        let is_later = log_time > self.estimate(now);
        if is_later {
            self.set(log_time, now);
        }
        is_later
    }

    /// Sets the estimate to `log_time` as of `now`.
    pub(crate) const fn set(&mut self, log_time: LogTime, now: Now) {
        (self.known, self.at) = (log_time, now);
    }

    /// Excludes `time` from the elapsed time that the clock will count next.
    pub(crate) fn leave_out(&mut self, time: Duration) {
        self.at += time;
    }

    /// Resumes or pauses the clock at `now`.
    pub(crate) fn set_running(&mut self, running: bool, now: Now) {
        if running == self.is_paused {
            self.set(self.estimate(now), now);
            self.is_paused = !running;
        }
    }

    /// Returns the time from `now` until the estimate reaches `log_time`.
    pub(crate) fn until(&self, log_time: LogTime, now: Now) -> Duration {
        Duration::from_millis(log_time.as_ms().saturating_sub(self.estimate(now).as_ms()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_never_goes_back_and_keeps_pace() {
        let ms = Duration::from_millis;
        let mut clock = LogClock::new(LogTime::from_ms(100), ms(5));
        assert_eq!(clock.estimate(ms(15)), LogTime::from_ms(110));
        // A batch that was stamped at 110 comes back 40 ms later: the latency is not lost.
        clock.observe(LogTime::from_ms(110), ms(55));
        assert_eq!(clock.estimate(ms(55)), LogTime::from_ms(150));
        // Another node is ahead.
        clock.observe(LogTime::from_ms(400), ms(60));
        assert_eq!(clock.estimate(ms(61)), LogTime::from_ms(401));
        assert_eq!(clock.until(LogTime::from_ms(411), ms(61)), ms(10));
        assert_eq!(clock.until(LogTime::from_ms(1), ms(61)), ms(0));
        // Pause the clock for a while.
        clock.set_running(false, ms(70));
        clock.set_running(false, ms(80));
        assert_eq!(clock.estimate(ms(90)), LogTime::from_ms(410));
        clock.set_running(true, ms(100));
        assert_eq!(clock.estimate(ms(101)), LogTime::from_ms(411));
    }
}
