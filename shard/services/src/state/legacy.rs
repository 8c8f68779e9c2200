//! The rules of the protocol versions before 6, as functions of the version.
//!
//! No node proposes such a batch, but old logs and backups hold them. Their replies are hashed, so
//! these rules must not change.

use quorate_replicator::{GroupStatus, LogTime};

/// A database has no record with the checksum of the others.
pub(crate) const fn lacks_checksum(protocol: u8) -> bool {
    protocol < 6
}

/// Returns whether the next write would raise old data to version 6.
pub(crate) fn awaits_rise(group: &GroupStatus) -> bool {
    // Only batches of frames advance the log time. A new Raft group has an entry without them.
    group.log_time > LogTime::ZERO && group.protocol.is_some_and(|protocol| protocol < 6)
}
