//! The protocol between a client and a namespace's locks.
//!
//! | kind | body | answer |
//! |---|---|---|
//! | [`ACQUIRE`] | name, holder, ttl in ms, wait in ms, priority, metadata | [`Acquired`] |
//! | [`RENEW`] | name, token, ttl in ms | whether the token holds the lock |
//! | [`RELEASE`] | name, token | whether the token held the lock |
//! | [`LEAVE`] | name, holder | whether the holder had the lock, or waited for it |
//! | [`ACQUIRE_IN_LEASE`] | name, holder, lease, whether to wait, priority, metadata | [`Acquired`], if the lease is alive |
//! | [`GRANT_LEASE`] | ttl in ms, metadata | the lease's id |
//! | [`KEEP_ALIVE`] | lease | its ttl in ms, if it is alive |
//! | [`REVOKE_LEASE`] | lease | whether it was alive |
//! | [`SET_METADATA`] | name, token, metadata | whether the token holds the lock |
//! | [`CLOCK`] | nothing | the log time |
//! | [`HOLDER`] (query) | name | holder and token, if it is held |
//! | [`LOCK`] (query) | name | the [`Lock`] and its [`Waiter`]s, if it is held |
//! | [`LOCKS`] (query) | prefix, after which name, how many | a page of [`Lock`]s |
//! | [`FIND`] (query) | [`LockFilter`], after which name, how many | a [`LockPage`] |
//! | [`LEADER`] (query) | name, the last [`Leader`] seen | the [`Leader`], if there is one |
//! | [`GRANTED`] (query) | name, holder | whether the holder has the lock |
//! | [`STATISTICS`] (query) | nothing | [`LockStatistics`] |
//! | [`LEASES`] (query) | from which id, how many | a page of [`LeaseInfo`]s |
//!
//! A delayed [`RELEASE`], [`LEAVE`] or [`REVOKE_LEASE`] ends its claim or lease even if a client
//! has resumed it in the meantime. [`Locks`](crate::lock::Locks) avoids this by using a private
//! two-step operation, of kind 218.
//!
//! [`LockFilter`]: crate::lock::LockFilter
//! [`LockStatistics`]: crate::lock::LockStatistics

use quorate_replicator::LogTime;
use serde::{Deserialize, Serialize};

/// Requests a lock.
///
/// - From the holder, this renews the lock. The token stays the same, and the expiry never moves
///   earlier.
/// - From a waiter, this keeps its queue position for `wait` from now. Priority, TTL and metadata
///   stay as first requested. A waiter that does not repeat the request in time loses its position,
///   and any lock that it was granted in the meantime.
/// - With a `wait` of zero, the requester does not queue, and an existing waiter leaves the queue.
pub const ACQUIRE: u16 = 200;

/// Extends the lock to at least the TTL from now.
pub const RENEW: u16 = 201;

/// Releases the lock, and grants it to the next waiter if there is one.
pub const RELEASE: u16 = 202;

/// Leaves the queue, and releases the lock if it was granted in the meantime. Unlike an acquire
/// with a `wait` of zero, this never grants the lock to the requester.
pub const LEAVE: u16 = 203;

/// Like [`ACQUIRE`], but the lock or the queue position lasts as long as a lease.
///
/// [`RELEASE`] and [`LEAVE`] end such a claim earlier. [`RENEW`] is refused for it.
pub const ACQUIRE_IN_LEASE: u16 = 204;

/// Creates a lease. Its id is never used again in the namespace.
pub const GRANT_LEASE: u16 = 205;

/// Extends a lease and all its claims to the lease's TTL from now.
pub const KEEP_ALIVE: u16 = 206;

/// Ends a lease and all its claims. The next batch grants its locks to their next waiters.
pub const REVOKE_LEASE: u16 = 207;

/// Replaces the metadata of a lock's holder.
pub const SET_METADATA: u16 = 208;

/// Returns the log time, and changes nothing. A query cannot: log time advances only with batches.
pub const CLOCK: u16 = 209;

/// Queries the holder of a lock.
pub const HOLDER: u16 = 210;

/// Queries a lock and its waiters.
pub const LOCK: u16 = 211;

/// Lists locks in name order.
pub const LOCKS: u16 = 212;

/// Lists the locks that match a filter in name order, with their waiters.
pub const FIND: u16 = 213;

/// Queries the holder of a lock as a leader. A waiting query waits while it is the one last seen.
pub const LEADER: u16 = 214;

/// Queries whether a holder has a lock. A waiting query waits while it does not.
pub const GRANTED: u16 = 215;

/// Queries the statistics of the namespace.
pub const STATISTICS: u16 = 216;

/// Lists leases in the order of their ids.
pub const LEASES: u16 = 217;

/// Ends a [`Target`] in two steps. The body is the target and an optional intent id, and the answer
/// is [`AcquireProgress`].
///
/// The first request records an intent to end the target, and the second confirms it by its id. An
/// acquire by the same holder, or a keep-alive of the lease, cancels the intent. A request that
/// was sent before a client resumed the target therefore cannot end it afterwards.
pub(crate) const END: u16 = 218;

/// The grant, claim or lease to end. The names of the variants are sent, and must not change.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Target<'a> {
    /// As in [`RELEASE`].
    Grant { name: &'a str, token: u64 },
    /// As in [`LEAVE`].
    Claim { name: &'a str, holder: &'a str },
    /// As in [`REVOKE_LEASE`].
    Lease { id: u64 },
}

/// The answer to [`END`]. The names of the variants are hashed, and must not change.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum AcquireProgress {
    /// The id of the intent to confirm.
    Intent(u64),
    /// Whether the target existed until now.
    Ended(bool),
}

/// The code of the [refusal](quorate_shard::Refusal::Other) of a request that names a claim, but
/// not the lease that it belongs to.
pub const OTHER_LEASE: u16 = 200;

/// The result of requesting a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Acquired {
    /// The requester holds the lock.
    Granted {
        /// The fencing token.
        token: u64,
        /// Milliseconds of log time from the decision until the lock expires.
        left_ms: u64,
    },
    /// The requester is in the queue.
    Waiting {
        /// The position in the queue, starting at 1.
        place: u32,
        /// Milliseconds until the lock expires, unless its holder renews or releases it.
        left_ms: u64,
    },
    /// Another holder has the lock, and the requester chose not to wait.
    Held {
        /// The holder's name.
        by: String,
        /// Milliseconds until the lock expires, unless its holder renews or releases it.
        left_ms: u64,
    },
    /// Another holder has the lock, and the queue is at its
    /// [limit](crate::lock::limits::WAITERS_MAX).
    QueueFull,
}

/// A lock that is held.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lock {
    /// The lock's name.
    pub name: String,
    /// The holder's name.
    pub holder: String,
    /// The fencing token.
    pub token: u64,
    /// When the lock expires unless it is renewed.
    pub expires: LogTime,
    /// The holder's metadata.
    pub metadata: String,
}

/// A client that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Waiter {
    /// The waiter's name.
    pub holder: String,
    /// Higher priorities are served first, and equal ones in order of arrival.
    pub priority: i32,
    /// The waiter's metadata.
    pub metadata: String,
}

/// A lock that is held, with all that the cluster knows about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockInfo {
    /// The lock and its holder.
    pub lock: Lock,
    /// When the lock was granted. Groups record this from protocol version 3 on.
    pub since: Option<LogTime>,
    /// The lease that the lock belongs to.
    pub lease: Option<u64>,
    /// The queue, beginning with the next holder.
    pub waiters: Vec<WaiterInfo>,
}

impl From<Lock> for LockInfo {
    /// Converts a lock of which no more is known.
    fn from(lock: Lock) -> Self {
        Self { lock, since: None, lease: None, waiters: Vec::new() }
    }
}

/// A waiter, with all that the cluster knows about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WaiterInfo {
    /// The waiter.
    pub waiter: Waiter,
    /// When it joined the queue. Groups record this from protocol version 3 on.
    pub since: Option<LogTime>,
    /// When it is dropped from the queue, unless it repeats its request or its lease is kept alive.
    pub expires: LogTime,
    /// The lease that the queue position belongs to.
    pub lease: Option<u64>,
}

/// A page of locks in name order. It may be empty although more locks follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockPage {
    /// The locks that match the filter.
    pub locks: Vec<LockInfo>,
    /// The name after which the next page begins, or `None` if this page is the last.
    pub next: Option<String>,
}

/// A lease that is alive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseInfo {
    /// The lease's id.
    pub id: u64,
    /// How long the lease lasts after each keep-alive, in milliseconds.
    pub ttl_ms: u64,
    /// When the lease expires unless it is kept alive.
    pub expires: LogTime,
    /// The owner's metadata.
    pub metadata: String,
    /// The number of its locks and queue positions.
    pub claims: u32,
}

/// The winner of an election, which is the holder of the lock of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Leader {
    /// The holder's name.
    pub holder: String,
    /// The fencing token, which is greater than that of every earlier leader.
    pub token: u64,
    /// The value that the leader publishes, such as its address. It is the lock's metadata.
    pub value: String,
}
