//! Log errors.

use std::io;
use std::sync::Arc;

use quorate_replicator::GroupId;
use thiserror::Error;

use crate::Index;
use crate::disk::is_lost;

/// An error from a log operation.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum LogError {
    /// A disk operation failed while opening or reading the log. Retrying is safe.
    #[error("the log cannot {what}: {source}")]
    Io {
        /// The operation that failed.
        what: String,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// Durable data is corrupt. Unlike a torn tail, it is never truncated silently.
    #[error(
        "the log is corrupt at byte {offset} of segment {segment}{}: {what}; in a cluster, let \
         this node join with an empty directory; otherwise restore a backup, or go on with the \
         intact part with `quorate recover`; for \
         replicated types, that needs your own binary",
        .group.map(|group| format!(" (group {})", group.number())).unwrap_or_default()
    )]
    Corrupt {
        /// Number of the segment file.
        segment: u64,
        /// The byte offset in the segment.
        offset: u64,
        /// The group of the record, if known.
        group: Option<GroupId>,
        /// A description of the problem.
        what: String,
    },
    /// The log was written by a later version.
    #[error(
        "{file} has log format {version} with features {features:#x}, but this program supports up \
         to format {known}: start it with the version that wrote it, or a later one"
    )]
    Newer {
        /// The path of the file.
        file: String,
        /// Its format version.
        version: u32,
        /// Features that a reader has to know.
        features: u32,
        /// The newest version that this program knows.
        known: u32,
    },
    /// A segment belongs to another store.
    #[error(
        "{file} belongs to another store: files of two data directories are mixed; restore the \
         files of one of them"
    )]
    OtherStore {
        /// The path of the file.
        file: String,
    },
    /// The log does not exist, and the mode forbids creating it.
    #[error("there is no log in {dir}: check the data directory, it may have been wiped")]
    Missing {
        /// The log directory.
        dir: String,
    },
    /// The configuration is invalid.
    #[error("invalid log configuration: {0}")]
    Config(#[from] LogConfigError),
    /// A write or sync failed, and the log has stopped writing. Records that were not reported as
    /// durable may or may not be present after the next open.
    #[error("the log stopped when it could not {cause}; check the disk and restart the node")]
    Faulted {
        /// The first failure.
        cause: Arc<str>,
    },
    /// The disk is full, or the open file limit is reached. No write was accepted. The log accepts
    /// writes again once the shortage ends.
    #[error(
        "the log has no free space: enlarge the volume, delete files outside the data directory, \
         or raise the limit on open files; the log then recovers by itself"
    )]
    Full,
    /// The queue is full. No write was accepted.
    #[error("the log has {queued} bytes waiting, and the limit is {max}: try again later")]
    Overloaded {
        /// How many bytes wait.
        queued: usize,
        /// The limit.
        max: usize,
    },
    /// A record is too large for a segment. No write was accepted.
    #[error("a record of {bytes} bytes is too large for the log; the limit is {max}")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// A record's index is far above its group's last entry, which indicates an engine bug. No
    /// write was accepted.
    #[error(
        "a record at index {index} is far above the last entry {last} of group {}",
        .group.number()
    )]
    Gap {
        /// The group of the record.
        group: GroupId,
        /// The index of the record.
        index: Index,
        /// The last entry of the group.
        last: Index,
    },
    /// The log was opened for reading only.
    #[error("the log was opened for reading only")]
    ReadOnly,
    /// The requested entries have been trimmed.
    #[error("the log begins at index {first}: read older data from a checkpoint")]
    Trimmed {
        /// The first index that is kept.
        first: Index,
    },
    /// The log has been closed.
    #[error("the log is closed")]
    Closed,
}

impl LogError {
    /// Returns whether stored bytes are wrong, or the disk has lost them.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io { source, .. } => is_lost(source),
            error => matches!(error, Self::Corrupt { .. }),
        }
    }

    /// Describes the corruption without advice for the operator, because the node may recover by
    /// itself.
    pub(crate) fn finding(&self) -> String {
        match self {
            Self::Corrupt { segment, offset, what, .. } => {
                format!("segment {segment} of the log is corrupt at byte {offset}: {what}")
            }
            error => error.to_string(),
        }
    }

    pub(super) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source: Arc::new(source) }
    }
}

/// A setting of the log that is out of range.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LogConfigError {
    /// `segment_bytes` is out of range, or no multiple of 512.
    #[error("segment_bytes is {bytes}: choose a multiple of 512 from {min} to {max}")]
    SegmentBytes {
        /// The configured value.
        bytes: u64,
        /// The smallest valid value.
        min: u64,
        /// The largest valid value.
        max: u64,
    },
    /// `spares` is 0.
    #[error("spares is 0: choose at least 1, as a reserve for a full disk")]
    NoSpares,
    /// `block_bytes_max` is out of range.
    #[error("block_bytes_max is {bytes}: choose from 4096 to {max} (half of segment_bytes)")]
    BlockBytesMax {
        /// The configured value.
        bytes: usize,
        /// The largest valid value.
        max: u64,
    },
    /// `queue_bytes_max` is too small.
    #[error("queue_bytes_max is {bytes}: choose at least {min} (twice block_bytes_max)")]
    QueueBytesMax {
        /// The configured value.
        bytes: usize,
        /// The smallest valid value.
        min: usize,
    },
    /// `fill_bytes` is too small.
    #[error("fill_bytes is {bytes}: choose at least 4096")]
    FillBytes {
        /// The configured value.
        bytes: usize,
    },
}
