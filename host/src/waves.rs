//! Lets the calls for all groups of a node leave together, in *waves*.
//!
//! A group fills its batch by waiting for its own callers. With several groups, those return to
//! other groups, and each call would get a batch of its own. Under load, the node therefore holds
//! new calls until the last wave is answered and its callers have returned. The batches of a wave
//! are larger, and they share packets and flushes.

use std::time::Duration;

use quorate_engine::Gathering;

/// New calls wait for a wave only if it has had this many calls open at once.
const BUSY_CALLS: usize = 8;

/// How long they wait for it at most, so that a group without a leader cannot block the others. A
/// larger wave gets more time for each of its calls.
const WAVE_TIME: Duration = Duration::from_millis(10);
const CALL_TIME: Duration = Duration::from_micros(20);

/// Calls leave at once when there are this many for each group that has any.
const CALLS_PER_GROUP_MAX: usize = 128;

#[derive(Debug)]
pub(crate) struct Waves {
    gathering: Gathering,
    /// The groups whose calls are held, and the number of those calls.
    held: Vec<usize>,
    held_calls: usize,
    /// The calls of the running wave that have no answer yet, and the most that there have been.
    open_calls: usize,
    open_calls_max: usize,
    began: Duration,
    held_until: Option<Duration>,
}

impl Waves {
    pub(crate) const fn new() -> Self {
        Self {
            gathering: Gathering::new(),
            held: Vec::new(),
            held_calls: 0,
            open_calls: 0,
            open_calls_max: 0,
            began: Duration::ZERO,
            held_until: None,
        }
    }

    /// Holds a call. `is_first` is whether its group has no other held call.
    pub(crate) fn add(&mut self, group: usize, is_first: bool) {
        self.held.extend(is_first.then_some(group));
        self.held_calls += 1;
    }

    pub(crate) const fn answered(&mut self, calls: usize) {
        self.open_calls = self.open_calls.saturating_sub(calls);
    }

    /// Removes and returns the held groups, if their calls may leave now.
    pub(crate) fn release(&mut self, now: Duration) -> impl Iterator<Item = usize> {
        if self.gathering.is_in_round() && (self.open_calls == 0 || now >= self.wave_end()) {
            self.gathering.end_round(now, self.held_calls);
            (self.open_calls, self.open_calls_max) = (0, 0);
        }
        self.held_until = if self.held_calls >= CALLS_PER_GROUP_MAX * self.held.len() {
            None
        } else if self.gathering.is_in_round() {
            (self.open_calls_max >= BUSY_CALLS).then(|| self.wave_end())
        } else {
            self.gathering.hold(now, self.held_calls)
        };
        let leaving = if self.held_until.is_some() { 0 } else { self.held.len() };
        if leaving > 0 {
            if !self.gathering.is_in_round() {
                self.began = now;
            }
            self.open_calls += std::mem::take(&mut self.held_calls);
            self.open_calls_max = self.open_calls_max.max(self.open_calls);
            self.gathering.begin_round(now, self.open_calls);
        }
        self.held.drain(..leaving)
    }

    pub(crate) const fn wake_at(&self) -> Option<Duration> {
        self.held_until
    }

    fn wave_end(&self) -> Duration {
        let calls = u32::try_from(self.open_calls_max).unwrap_or(u32::MAX);
        self.began + WAVE_TIME + (CALL_TIME * calls).min(4 * WAVE_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns waves whose first has `calls`, and that then got a call for the group 7.
    fn after_wave_of(calls: usize) -> Waves {
        let mut waves = Waves::new();
        (0..calls).for_each(|group| waves.add(group, true));
        assert_eq!(waves.release(Duration::ZERO).count(), calls);
        waves.add(7, true);
        waves
    }

    #[test]
    fn call_waits_only_for_a_busy_wave() {
        assert!(after_wave_of(BUSY_CALLS - 1).release(Duration::ZERO).eq([7]));
        let mut waves = after_wave_of(BUSY_CALLS);
        waves.answered(BUSY_CALLS - 1);
        assert_eq!(waves.release(Duration::ZERO).count(), 0);
        waves.answered(1);
        assert!(waves.release(Duration::ZERO).eq([7]));
    }

    #[test]
    fn wave_that_gets_no_answers_delays_other_calls_only_once() {
        let mut waves = after_wave_of(BUSY_CALLS);
        assert_eq!(waves.release(Duration::ZERO).count(), 0);
        let end = waves.wake_at().unwrap();
        assert!(end < 2 * WAVE_TIME && waves.release(end).eq([7]));
        waves.add(8, true);
        assert!(waves.release(end).eq([8]));
    }
}
