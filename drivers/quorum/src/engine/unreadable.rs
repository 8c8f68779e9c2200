//! The error for a data directory that this driver cannot use.

use std::fmt;

/// The part of the stored data that this driver did not write, or wrote for another genesis (the
/// file that defines the cluster).
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unreadable {
    Checkpoint,
    /// The node's persisted votes for the batch that is not decided yet.
    Journal,
    Log,
    /// The record in which the engine keeps its own state in the log.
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
