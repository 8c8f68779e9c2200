//! The names of the log and the checkpoints in a data directory. They are stored and must not
//! change.

/// The directory that holds the segments.
pub const LOG_DIR: &str = "log";

/// Begins the name of each segment.
pub(crate) const SEGMENT_PREFIX: &str = "segment-";

/// The directory that holds the checkpoints.
pub const CHECKPOINT_DIR: &str = "checkpoint";

/// Ends the name of each checkpoint.
pub(crate) const CHECKPOINT_SUFFIX: &str = ".redb";

/// Begins the name of each directory that a driver switch creates.
pub(crate) const SWITCHED: &str = "switched-";
