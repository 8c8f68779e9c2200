//! The behaviour of replicated types and databases in protocol versions before 6. A function that
//! takes a version returns whether the rule in its comment applies to that version.
//!
//! Nodes no longer propose batches of these versions, but they replay them from old logs and
//! backups. Nodes compare a hash of all replies, so these rules must not change.

use quorate_replicator::{GroupStatus, LogTime};

/// An application's database stores no checksum of the node's own records, such as the log
/// position, which the node commits with the database's content.
pub(crate) const fn lacks_checksum(protocol: u8) -> bool {
    protocol < 6
}

/// Returns whether the group has data from before protocol version 6, which its next write would
/// upgrade.
pub(crate) fn awaits_rise(group: &GroupStatus) -> bool {
    // Log time is the group's replicated clock. Only batches with writes advance it, so a time
    // above zero shows that the group has data. The log index would not show that, because a new
    // Raft group already has an empty entry.
    group.log_time > LogTime::ZERO && group.protocol.is_some_and(|protocol| protocol < 6)
}
