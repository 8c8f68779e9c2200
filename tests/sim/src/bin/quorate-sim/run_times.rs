//! Timing statistics, which show whether a few slow runs dominate the total time.

use std::time::Duration;

/// The duration of each run, and the longest run.
#[derive(Debug, Default)]
pub(crate) struct RunTimes {
    took: Vec<Duration>,
    longest: (Duration, String),
}

impl RunTimes {
    /// Records the duration of a run. `replay_args` holds the arguments that replay it.
    pub(crate) fn add(&mut self, took: Duration, replay_args: &str) {
        self.took.push(took);
        if took > self.longest.0 {
            self.longest = (took, replay_args.to_owned());
        }
    }

    /// Returns a one-line summary of the durations.
    pub(crate) fn summary(mut self) -> String {
        self.took.sort_unstable();
        let count = self.took.len().max(1);
        let all: Duration = self.took.iter().sum();
        let tenth = self.took.iter().rev().take(count.div_ceil(10)).sum::<Duration>();
        let share = 100.0 * tenth.as_secs_f64() / all.as_secs_f64().max(f64::MIN_POSITIVE);
        let median = self.took.get(count / 2).copied().unwrap_or_default();
        let (longest, replay_args) = self.longest;
        format!(
            "run time: mean {:.0} ms, median {:.0} ms; the longest tenth took {share:.0} % of the \
             time, and the longest, {replay_args}, {:.1} s",
            1e3 * all.as_secs_f64() / count as f64,
            1e3 * median.as_secs_f64(),
            longest.as_secs_f64()
        )
    }
}
