//! Keeps a node's estimate of log time in step with its group, and judges the times of others.

use std::time::Duration;

use quorate_driver_api::{Engine, Input, Now, Verdict};
use quorate_replicator::LogTime;
use quorate_replicator::planted;

use crate::state::GroupState;
use crate::time::calendar::Calendar;
use crate::time::log_clock::LogClock;

/// While a deadline is pending, a quiet group commits a batch after this share of the remaining
/// time, within the two limits. A restart forgets the time since the last batch.
const QUIET_SHARE: u64 = 16;
const QUIET_MS_MIN: u64 = 1000;
const QUIET_MS_MAX: u64 = 60_000;

#[derive(Debug)]
pub(crate) struct GroupClock {
    clock: LogClock,
    /// How far ahead of the estimate the log time of another proposer's batch may be.
    drift_max: Duration,
    /// How far the timestamp of a decided batch may run ahead of correct clocks.
    uncertainty: Duration,
    /// Whether the engine manages the clock: it receives readings, and corrects them.
    is_managed: bool,
    started: Now,
    /// How long this replica had been running when it applied its last batch.
    uptime: Duration,
    /// The wall clock, which never affects log time.
    pub(crate) calendar: Calendar,
}

impl GroupClock {
    /// Starts at the log time of the restored state. A drift limit of the engine overrides
    /// `drift_max`.
    pub(crate) fn new(
        engine: &dyn Engine,
        drift_max: Duration,
        log_time: LogTime,
        now: Now,
    ) -> Self {
        let agreed = engine.log_time_drift_max();
        let drift_max = agreed.unwrap_or(drift_max);
        let uncertainty = if engine.doubts_log_time() { drift_max } else { Duration::ZERO };
        let clock = LogClock::new(before(log_time, uncertainty), now);
        Self {
            clock,
            drift_max,
            uncertainty,
            is_managed: agreed.is_some(),
            started: now,
            uptime: Duration::ZERO,
            calendar: Calendar::new(engine.doubts_log_time()),
        }
    }

    /// Returns the log time at which this node, as the proposer, must commit a batch even without
    /// frames.
    ///
    /// The wait is at most the uptime, so that log time advances on a node that keeps restarting.
    pub(crate) fn batch_due(&self, state: &GroupState) -> Option<LogTime> {
        batch_due(state, self.uptime)
    }

    /// Returns the estimated log time at `now`.
    pub(crate) fn estimate(&self, now: Now) -> LogTime {
        self.clock.estimate(now)
    }

    /// Returns the time from `now` until the estimate reaches `log_time`.
    pub(crate) fn until(&self, log_time: LogTime, now: Now) -> Duration {
        self.clock.until(log_time, now)
    }

    /// Returns a reading for an engine that manages the clock.
    pub(crate) fn reading(&self, now: Now) -> Option<Input> {
        self.is_managed.then(|| Input::Clock(self.estimate(now)))
    }

    /// Applies the engine's correction.
    pub(crate) const fn correct(&mut self, log_time: LogTime, now: Now) {
        self.clock = LogClock::new(log_time, now);
    }

    /// Advances the clock to match an applied batch. Returns a reading if the engine needs one.
    ///
    /// Another node's batch also sets the clock back, unless the engine manages the clock.
    /// Otherwise a fast clock would make log time jump when this node becomes the proposer.
    pub(crate) fn observe(
        &mut self,
        log_time: LogTime,
        is_remote: bool,
        now: Now,
    ) -> Option<Input> {
        self.uptime = now.saturating_sub(self.started);
        planted!(LogTimeBack, return None);
        if is_remote && !self.is_managed {
            self.clock.set(log_time, now);
            return None;
        }
        let was_behind = self.clock.observe(before(log_time, self.uncertainty), now);
        if was_behind { self.reading(now) } else { None }
    }

    /// See [`LogClock::leave_out`].
    pub(crate) fn leave_out(&mut self, time: Duration) {
        self.clock.leave_out(time);
    }

    /// Pauses the clock while the group can decide nothing.
    pub(crate) fn pause_if_down(&mut self, has_proposer: bool, engine: &dyn Engine, now: Now) {
        let is_running = if self.is_managed { !engine.is_log_time_paused() } else { has_proposer };
        self.clock.set_running(is_running, now);
    }

    /// Returns the time until a batch is overdue by `grace` on every correct clock, if the engine
    /// manages the clock. Without an elected leader, nothing else would detect that the proposer
    /// missed it.
    pub(crate) fn overdue_after(
        &self,
        state: &GroupState,
        grace: Duration,
        now: Now,
    ) -> Option<Duration> {
        // The proposer may have been running for longer than this node.
        let due = self.is_managed.then(|| batch_due(state, Duration::MAX)).flatten()?;
        let reached = before(self.oldest_correct(now), grace);
        Some(Duration::from_millis(due.as_ms().saturating_sub(reached.as_ms())))
    }

    /// Judges the timestamp of an otherwise valid candidate.
    pub(crate) fn verdict(&self, stamp: LogTime, now: Now) -> Verdict {
        let early = self.until(before(stamp, self.drift_max), now);
        if !early.is_zero() {
            Verdict::Ahead(early)
        } else if stamp < self.oldest_correct(now) {
            Verdict::Behind
        } else {
            Verdict::Valid
        }
    }

    /// Returns the earliest time that another correct clock can show.
    fn oldest_correct(&self, now: Now) -> LogTime {
        before(self.estimate(now), 2 * self.drift_max)
    }
}

fn batch_due(state: &GroupState, uptime: Duration) -> Option<LogTime> {
    let (deadline, last) = (state.next_deadline()?, state.log_time());
    planted!(QuietTimeForgotten, return Some(deadline));
    let share = deadline.as_ms().saturating_sub(last.as_ms()) / QUIET_SHARE;
    let uptime = u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX);
    Some(deadline.min(last.plus_ms(share.min(uptime).clamp(QUIET_MS_MIN, QUIET_MS_MAX))))
}

/// Returns `log_time` minus `by`, saturating at zero.
fn before(log_time: LogTime, by: Duration) -> LogTime {
    let by = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
    LogTime::from_ms(log_time.as_ms().saturating_sub(by))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Now = Now::ZERO;

    /// Returns a clock at 1000 ms that allows a drift of 100 ms.
    fn clock(is_managed: bool) -> GroupClock {
        let drift_max = Duration::from_millis(100);
        let uncertainty = if is_managed { drift_max } else { Duration::ZERO };
        GroupClock {
            clock: LogClock::new(LogTime::from_ms(1000), NOW),
            drift_max,
            uncertainty,
            is_managed,
            started: NOW,
            uptime: Duration::ZERO,
            calendar: Calendar::new(is_managed),
        }
    }

    #[test]
    fn stamp_may_be_one_drift_ahead_or_two_behind() {
        let verdicts =
            [799, 800, 1100, 1101].map(|ms| clock(true).verdict(LogTime::from_ms(ms), NOW));
        let ahead = Verdict::Ahead(Duration::from_millis(1));
        assert_eq!(verdicts, [Verdict::Behind, Verdict::Valid, Verdict::Valid, ahead]);
    }

    #[test]
    fn remote_batch_sets_back_only_a_clock_that_the_engine_does_not_manage() {
        for (is_managed, expected) in [(false, 500), (true, 1000)] {
            let mut clock = clock(is_managed);
            assert!(clock.observe(LogTime::from_ms(500), true, NOW).is_none());
            assert_eq!(clock.estimate(NOW).as_ms(), expected);
        }
    }

    #[test]
    fn doubted_batch_advances_the_clock_to_its_time_minus_the_drift() {
        let reading = clock(true).observe(LogTime::from_ms(2000), true, NOW);
        assert!(matches!(reading, Some(Input::Clock(time)) if time.as_ms() == 1900));
    }
}
