//! The parameters for opening a log.

use std::collections::BTreeMap;

use quorate_replicator::GroupId;

use crate::Index;

/// How a log is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opening {
    /// The id of the store, from its manifest. Segments of another store are refused.
    pub store: [u8; 16],
    /// The number of a block known to be durable, from the newest checkpoint, or 0. A log that ends
    /// before this block is corrupt, not torn.
    pub durable_lsn: u64,
    /// The checkpoint index of each group.
    ///
    /// [`Recovered`](crate::Recovered) omits entries, decisions and notes at or below it;
    /// [`LogReader`](crate::LogReader) can still read the entries. A group without a floor has all
    /// its retained records loaded into memory.
    pub floors: BTreeMap<GroupId, Index>,
    /// Whether the log may be created or written.
    pub mode: LogMode,
}

/// Whether a log may be created or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogMode {
    /// A log is created if there is none.
    Create,
    /// There must be a log.
    Existing,
    /// There must be a log, and nothing is written.
    ReadOnly,
}
