//! The entries of the deadline index.

use quorate_replicator::{LogTime, ShardKey};

use crate::rows::key::Key;

/// A row's deadline. All nodes handle due rows in the sort order of this type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Deadline {
    pub(crate) at: LogTime,
    pub(crate) shard: ShardKey,
    pub(crate) table: u8,
    pub(crate) key: Key,
}
