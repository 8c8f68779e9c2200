//! The behaviour of protocol versions before 6. Each function returns whether the rule in its
//! comment applies to a given version.
//!
//! Nodes no longer propose batches of these versions, but they replay them from old logs and
//! backups. The replies are part of the history hash, so these rules must not change.

use quorate_replicator::{GroupStatus, LogTime};

/// A database stores no checksum of the records that the node commits with its content.
pub(crate) const fn lacks_checksum(protocol: u8) -> bool {
    protocol < 6
}

/// Returns whether the group has data from before protocol version 6, which its next write would
/// upgrade.
pub(crate) fn awaits_rise(group: &GroupStatus) -> bool {
    // A log time above zero shows that the group has data, because only batches of frames advance
    // it. The index would not: a new Raft group already has an entry without frames.
    group.log_time > LogTime::ZERO && group.protocol.is_some_and(|protocol| protocol < 6)
}
