//! The length of a run for the type of an application, which is often built without optimisation.

use std::time::Duration;

use crate::checker::Checker;
use crate::node::Settings;

/// The number of commands of seed 0. Each later seed has one more, up to the maximum.
const COMMANDS_MIN: usize = 4;
const COMMANDS_MAX: usize = 100;

/// The most frames that a client proposes at once.
pub(crate) const LIST_MAX: usize = 8;

/// The number of commands between two pauses.
const PAUSE_EVERY: usize = 30;

/// Nearer deadlines are reached without a pause. Later ones probably stand for "never".
const PAUSES: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(500)..=Duration::from_hours(31 * 24);

#[derive(Clone, Copy, Debug)]
pub(crate) struct ShortRun {
    commands: usize,
    /// The number of commands after which the next pause may begin.
    pause_after: usize,
}

impl ShortRun {
    /// The length depends only on the seed, so that the seed alone repeats a run.
    pub(crate) fn new(seed: u64) -> Self {
        let commands = (COMMANDS_MIN + seed.min(COMMANDS_MAX as u64) as usize).min(COMMANDS_MAX);
        Self { commands, pause_after: PAUSE_EVERY.min(commands / 2) }
    }

    /// Lets a few commands suffice for a checkpoint, and for trimming the log.
    pub(crate) fn tune(settings: &mut Settings) {
        (settings.checkpoint_bytes, settings.retain_bytes) = (2 << 10, 0);
        (settings.session_idle_ms, settings.unsettled_max) = (60_000, 1024);
        settings.frames_in_flight_max = 1 << 16;
        settings.log.segment_bytes = 256 << 10;
        settings.log.pinned_bytes_max = 8 * settings.log.segment_bytes;
    }

    /// Returns whether enough commands have been applied.
    pub(crate) fn is_over(&self, checker: &Checker) -> bool {
        checker.with_type(|model| model.commands() >= self.commands)
    }

    /// Returns how long all processes stand still now, so that a distant deadline becomes due.
    pub(crate) fn pause(&mut self, checker: &Checker) -> Duration {
        let (commands, gap) = checker.with_type(|it| (it.commands(), it.until_deadline()));
        let Some(gap) = gap.filter(|gap| commands >= self.pause_after && PAUSES.contains(gap))
        else {
            return Duration::ZERO;
        };
        self.pause_after = commands + PAUSE_EVERY;
        gap
    }
}
