//! The rules of the protocol versions before 6, as functions of the version.
//!
//! No node proposes such a batch, but old logs and backups hold them. Their replies are hashed, so
//! these rules must not change.

/// A new holder or waiter has no [details](crate::lock::row::Details).
pub(crate) const fn lacks_details(protocol: u8) -> bool {
    protocol < 3
}
