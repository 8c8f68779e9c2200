//! The behaviour of locks in protocol versions before 6. Each function returns whether the rule in
//! its comment applies to a given version.
//!
//! Nodes no longer propose batches of these versions, but they replay them from old logs and
//! backups. Nodes compare a hash of all replies, so these rules must not change.

/// A new holder or waiter has no [details](crate::lock::row::Details).
pub(crate) const fn lacks_details(protocol: u8) -> bool {
    protocol < 3
}
