//! Limits the hints that a peer's process has died.
//!
//! A proxy that restarts looks like a death to all who connect through it. Each false hint can then
//! cost an election, so further hints about the same incarnation of a peer become rarer.

use std::time::Duration;

/// The pause after a hint, for the same incarnation. It doubles with each further hint.
pub(crate) const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(10 * 60);

/// Limits the hints about one peer.
#[derive(Debug, Default)]
pub(crate) struct HintLimit(Option<LastHint>);

#[derive(Clone, Copy, Debug)]
struct LastHint {
    incarnation: u64,
    at: Duration,
    pause: Duration,
}

impl HintLimit {
    /// Returns whether a hint about this incarnation is allowed now, and counts it if so.
    pub(crate) fn take(&mut self, incarnation: u64, now: Duration) -> bool {
        let pause = match self.0.filter(|last| last.incarnation == incarnation) {
            Some(last) if now < last.at + last.pause => return false,
            Some(last) => PAUSE_MAX.min(2 * last.pause),
            None => PAUSE_MIN,
        };
        self.0 = Some(LastHint { incarnation, at: now, pause });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_about_a_process_that_lives_on_become_rarer() {
        let mut limit = HintLimit::default();
        let mut take = |incarnation, at| limit.take(incarnation, Duration::from_secs(at));
        assert_eq!([0, 9, 10, 29, 30].map(|at| take(1, at)), [true, false, true, false, true]);
        assert!(take(2, 31), "a process that has restarted had really died");
    }
}
