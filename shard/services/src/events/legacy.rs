//! The rules of the protocol versions before 6, as functions of the version.
//!
//! No node proposes such a batch, but old logs and backups hold them. Their replies are hashed, so
//! these rules must not change.

/// A trim does not record its stream.
pub(crate) const fn lacks_named_trims(protocol: u8) -> bool {
    protocol < 3
}

/// A consumer group cannot record that it knows of a removal.
pub(crate) const fn lacks_loss_records(protocol: u8) -> bool {
    protocol < 4
}

/// The row of a consumer group cannot grow in a full namespace.
pub(crate) const fn limits_group_rows(protocol: u8) -> bool {
    protocol < 6
}

/// The sync of a consumer group has no number.
pub(crate) const fn lacks_numbered_syncs(protocol: u8) -> bool {
    protocol < 6
}

/// A forgotten removal counts for all partitions, instead of its own.
pub(crate) const fn forgets_removals_everywhere(protocol: u8) -> bool {
    protocol < 6
}
