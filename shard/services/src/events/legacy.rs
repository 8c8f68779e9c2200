//! The behaviour of event streams in protocol versions before 6. Each function returns whether the
//! rule in its comment applies to a given version.
//!
//! Nodes no longer propose batches of these versions, but they replay them from old logs and
//! backups. Nodes compare a hash of all replies, so these rules must not change.

/// The record of a trim, which removes a stream's oldest events, does not name that stream.
pub(crate) const fn lacks_named_trims(protocol: u8) -> bool {
    protocol < 3
}

/// A consumer group cannot record that its members have acknowledged a loss: events that were
/// removed before the members read them.
pub(crate) const fn lacks_loss_records(protocol: u8) -> bool {
    protocol < 4
}

/// The row that stores a consumer group cannot grow while its namespace is at its size limit.
pub(crate) const fn limits_group_rows(protocol: u8) -> bool {
    protocol < 6
}

/// A member of a consumer group does not number its `SYNC_GROUP` requests.
pub(crate) const fn lacks_numbered_syncs(protocol: u8) -> bool {
    protocol < 6
}

/// When the oldest record of removed events is evicted, readers of all partitions count as having
/// missed events, not only readers of the affected stream's partition.
pub(crate) const fn forgets_removals_everywhere(protocol: u8) -> bool {
    protocol < 6
}
