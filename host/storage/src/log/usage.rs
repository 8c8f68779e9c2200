//! How much of the disk a log takes, and how much it may take.
//!
//! A *segment* is one file of the log, and a *spare* is a preallocated segment.

use crate::Index;

/// How many files of one segment a log may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogLimit {
    /// Segments and spares together. A log that lacks a spare at this limit is
    /// [full](super::Health::Full).
    pub files_max: u64,
    /// The part of `files_max` that is only a loan. The log lowers `files_max` by this number once
    /// it has freed a segment.
    pub lent_files: u64,
    /// Above the configured spares, the log keeps freed segments for reuse up to this number.
    pub spares_max: u64,
    /// Whether space is short. The log then copies the records of a half-empty segment forward.
    pub is_short: bool,
    /// Whether `files_max` may also cost the log its configured spares, except the last one.
    pub needs_a_spare: bool,
    /// Whether the log aims for one spare segment less than configured, because the disk is nearly
    /// full.
    pub forgoes_a_spare: bool,
}

impl Default for LogLimit {
    /// Allows any number of files. The log keeps its configured number of *spares* (preallocated
    /// segments); `spares_max: 0` only means that it keeps no extra ones.
    fn default() -> Self {
        Self {
            files_max: u64::MAX,
            lent_files: 0,
            spares_max: 0,
            is_short: false,
            needs_a_spare: false,
            forgoes_a_spare: false,
        }
    }
}

/// The files of a log at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogUsage {
    /// The size of all files, including an unfinished spare.
    pub bytes: u64,
    /// The number of segments, including the active one.
    pub segments: u64,
    /// The number of spares that are ready.
    pub spares: u64,
    /// Whether the disk has refused a spare that the limit allows.
    pub is_disk_full: bool,
}

/// The records of a group in one segment that are still needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SegmentShare {
    /// How many segments follow this one. It is 0 for the active segment.
    pub age: u64,
    /// A trim through this index frees the records.
    pub last: Index,
    /// Their approximate size.
    pub bytes: u64,
}
