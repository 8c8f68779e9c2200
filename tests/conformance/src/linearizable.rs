//! A linearizability checker: each key-value call must appear to take effect at one instant between
//! its start and its answer.
//!
//! Each key is checked separately, which suffices when every operation touches one key. Values are
//! numbers, and each is written to a key by only one call. A swap that compares revisions can
//! therefore be recorded as one that compares values.
//!
//! The check needs the default feature `linearizable`.

#[cfg(feature = "linearizable")]
mod check;

#[cfg(feature = "linearizable")]
pub use check::{NotLinearizable, linearizable};

/// One client's call on one key, with its result.
///
/// Omit unanswered reads and calls that certainly had no effect: they constrain no other call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvCall {
    /// The client that made the call.
    pub client: u32,
    /// The key that the call accessed.
    pub key: u32,
    /// The operation and its result.
    pub what: KvOperation,
    /// The start time of the call, in any unit that all clients share.
    pub called: i64,
    /// The time of the answer. If `None`, the call may take effect at any later time, or never.
    pub answered: Option<i64>,
}

/// An operation and its result. The result of a write is `None` if the client did not learn it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KvOperation {
    /// Sets the key.
    Put {
        /// The new value.
        value: u64,
    },
    /// Deletes the key.
    Delete {
        /// Whether the key existed.
        existed: Option<bool>,
    },
    /// Sets the key if it holds the expected value.
    Swap {
        /// The expected value, or `None` if the key must be absent.
        expected: Option<u64>,
        /// The new value.
        value: u64,
        /// Whether the swap succeeded.
        done: Option<bool>,
    },
    /// Reads the key.
    Get {
        /// The value read, or `None` if the key was absent.
        seen: Option<u64>,
    },
}
