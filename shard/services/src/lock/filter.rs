//! The filter of a search for locks.

use quorate_replicator::LogTime;
use serde::{Deserialize, Serialize};

/// Selects held locks. A lock must meet all conditions; the default selects every lock.
///
/// A free lock has no state, so no filter finds it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockFilter {
    /// The beginning of the name.
    pub prefix: String,
    /// The holder's name.
    pub holder: Option<String>,
    /// The lease that the lock belongs to.
    pub lease: Option<u64>,
    /// Text that the holder's metadata contains.
    pub metadata: String,
    /// Whether the lock must have a waiter.
    pub contested: bool,
    /// The lock expires before this time unless it is renewed.
    pub expires_before: Option<LogTime>,
    /// The lock expires after this time unless it is released.
    pub expires_after: Option<LogTime>,
}

impl LockFilter {
    /// Selects the locks whose name starts with `prefix`.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Selects the locks of one holder.
    #[must_use]
    pub fn holder(mut self, holder: impl Into<String>) -> Self {
        self.holder = Some(holder.into());
        self
    }

    /// Selects the locks in one lease.
    #[must_use]
    pub fn lease(mut self, id: u64) -> Self {
        self.lease = Some(id);
        self
    }

    /// Selects the locks whose metadata contains `text`.
    #[must_use]
    pub fn metadata(mut self, text: impl Into<String>) -> Self {
        self.metadata = text.into();
        self
    }

    /// Selects the locks that have a waiter.
    #[must_use]
    pub fn contested(mut self) -> Self {
        self.contested = true;
        self
    }

    /// Selects the locks that expire before `time`.
    #[must_use]
    pub fn expires_before(mut self, time: LogTime) -> Self {
        self.expires_before = Some(time);
        self
    }

    /// Selects the locks that expire after `time`.
    #[must_use]
    pub fn expires_after(mut self, time: LogTime) -> Self {
        self.expires_after = Some(time);
        self
    }
}
