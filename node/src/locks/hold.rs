//! The lock, leadership or lease under which a command runs.

use quorate::lock::{Guard, Lease, LockError};

/// The variables that the command gets. Scripts rely on these names. They avoid the prefix
/// `QUORATE_`, which a nested `quorate` would treat as a setting.
const TOKEN: &str = "FENCING_TOKEN";
const LEASE_ID: &str = "LEASE_ID";

#[derive(Debug)]
pub(crate) enum Hold {
    Lock(Guard),
    Leadership(Guard),
    Lease(Lease),
}

impl Hold {
    /// Returns the word for it in messages.
    pub(crate) fn noun(&self) -> &'static str {
        match self {
            Self::Lock(_) => "lock",
            Self::Leadership(_) => "leadership",
            Self::Lease(_) => "lease",
        }
    }

    /// Returns the environment variable for the command, and its value.
    pub(crate) fn variable(&self) -> (&'static str, u64) {
        match self {
            Self::Lock(guard) | Self::Leadership(guard) => (TOKEN, guard.token()),
            Self::Lease(lease) => (LEASE_ID, lease.id()),
        }
    }

    pub(crate) fn is_lost(&self) -> bool {
        match self {
            Self::Lock(guard) | Self::Leadership(guard) => guard.is_lost(),
            Self::Lease(lease) => lease.is_lost(),
        }
    }

    pub(crate) async fn lost(&self) {
        match self {
            Self::Lock(guard) | Self::Leadership(guard) => guard.lost().await,
            Self::Lease(lease) => lease.lost().await,
        }
    }

    /// Releases the lock, leadership or lease, and returns whether it was still held.
    pub(crate) async fn release(self) -> Result<bool, LockError> {
        match self {
            Self::Lock(guard) | Self::Leadership(guard) => guard.release().await,
            Self::Lease(lease) => lease.revoke().await,
        }
    }
}
