//! Errors for durations on the command line.

use quorate::watch::WatchOptions;

/// Why the value of a duration option is invalid.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum DurationError {
    #[error(transparent)]
    Syntax(#[from] humantime::DurationError),
    #[error("must be from {:?} to {:?}", WatchOptions::INTERVAL_MIN, WatchOptions::INTERVAL_MAX)]
    ProgressIntervalOutOfRange,
    #[error("expected 1s to 24h")]
    LeaseOutOfRange,
    #[error("the time to live must be at least 1ms; use `quorate kv del` to delete a key")]
    TimeToLiveTooShort,
}
