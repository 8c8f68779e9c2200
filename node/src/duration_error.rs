//! Errors for durations on the command line.

use quorate::watch::WatchOptions;

/// Why the value of a duration option is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum DurationError {
    #[error(transparent)]
    Syntax(#[from] humantime::DurationError),
    /// The interval between a watch's progress reports is too short or too long.
    #[error("must be from {:?} to {:?}", WatchOptions::INTERVAL_MIN, WatchOptions::INTERVAL_MAX)]
    ProgressIntervalOutOfRange,
    /// The lease time given to an `events` command is too short or too long.
    #[error("expected 1s to 24h")]
    LeaseOutOfRange,
    /// The time to live of a key is below one millisecond.
    #[error("the time to live must be at least 1ms; use `quorate kv del` to delete a key")]
    TimeToLiveTooShort,
}
