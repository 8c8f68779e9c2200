//! The error for a data directory that this driver cannot use.

use std::fmt;

/// Stored data that this driver did not write.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    Checkpoint,
    Journal,
    Log,
    State,
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self {
            Self::Checkpoint => "checkpoint",
            Self::Journal => "journal",
            Self::Log => "log",
            Self::State => "state in the log",
        };
        write!(
            f,
            "the {what} was not written by this driver with this genesis; check whether the data \
             directory was used with another driver or genesis"
        )
    }
}
