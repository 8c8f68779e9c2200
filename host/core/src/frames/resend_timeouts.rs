//! How long frames must wait before the core forwards them again, or suspects the proposer.
//!
//! A frame may miss the batch that is being decided, and then waits for the next one. On slow
//! disks that takes many seconds, although the proposer does nothing wrong.

use std::time::Duration;

use quorate_driver_api::Now;

/// Frames wait for this many batches of the usual duration.
const BATCHES: u32 = 3;

/// The limit is below the time for which a node holds the frames of another.
const PATIENCE_MAX: Duration = Duration::from_secs(50);

#[derive(Debug, Default)]
pub(crate) struct ResendTimeouts {
    /// Since when frames, or a deadline, have been waiting for the next batch.
    waiting_since: Option<Now>,
    /// How long frames have waited for each of the last batches, the latest first.
    waits: [Duration; 5],
    patience: Duration,
}

impl ResendTimeouts {
    pub(crate) fn set_waiting(&mut self, is_waiting: bool, now: Now) {
        self.waiting_since = is_waiting.then(|| self.waiting_since.unwrap_or(now));
    }

    pub(crate) fn batch_applied(&mut self, now: Now) {
        let since = self.waiting_since.as_mut().map_or(now, |it| std::mem::replace(it, now));
        self.waits.rotate_right(1);
        self.waits[0] = now.saturating_sub(since);
        // The longest wait does not count, because an outage may explain it.
        let (mut longest, mut second) = (Duration::ZERO, Duration::ZERO);
        for wait in self.waits {
            (longest, second) = (longest.max(wait), second.max(longest.min(wait)));
        }
        self.patience = PATIENCE_MAX.min(BATCHES * second);
    }

    pub(crate) const fn get(&self) -> Duration {
        self.patience
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_long_waits_raise_the_patience() {
        let (mut patience, at) = (ResendTimeouts::default(), Duration::from_secs);
        let mut after = |waiting_from: Option<u64>, applied_at| {
            patience.set_waiting(waiting_from.is_some(), at(waiting_from.unwrap_or(applied_at)));
            patience.batch_applied(at(applied_at));
            patience.get().as_secs()
        };
        assert_eq!([after(Some(0), 60), after(Some(61), 62), after(Some(62), 64)], [0, 6, 6]);
        assert_eq!([70, 71, 72, 73].map(|at| after(None, at)), [6, 6, 6, 0]);
    }
}
