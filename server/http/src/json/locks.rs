//! Locks, leases and elections.

use quorate::LogTime;
use quorate::lock::{self, LeaseInfo, LockInfo, WaiterInfo};
use serde::Serialize;

/// A lock that is held.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Lock {
    name: String,
    holder: String,
    /// The fencing token.
    token: u64,
    /// The log time of the grant, or null if it was granted before protocol version 3.
    since_log_time_ms: Option<u64>,
    /// The log time at which the lock expires unless it is renewed.
    expires_log_time_ms: u64,
    /// The lease that the lock belongs to.
    lease: Option<u64>,
    metadata: String,
    /// The queue, beginning with the next holder.
    waiters: Vec<Waiter>,
}

impl From<LockInfo> for Lock {
    fn from(LockInfo { lock, since, lease, waiters, .. }: LockInfo) -> Self {
        let lock::Lock { name, holder, token, expires, metadata, .. } = lock;
        Self {
            name,
            holder,
            token,
            since_log_time_ms: since.map(LogTime::as_ms),
            expires_log_time_ms: expires.as_ms(),
            lease,
            metadata,
            waiters: (1..).zip(waiters).map(|(place, info)| Waiter::new(place, info)).collect(),
        }
    }
}

/// A client in the queue of a lock.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
struct Waiter {
    /// The position in the queue, from 1.
    place: u32,
    holder: String,
    priority: i32,
    /// The log time at which it joined the queue, or null if that was before protocol version 3.
    since_log_time_ms: Option<u64>,
    /// The log time at which it is dropped from the queue unless it is heard of again.
    expires_log_time_ms: u64,
    /// The lease that the position belongs to.
    lease: Option<u64>,
    metadata: String,
}

impl Waiter {
    fn new(place: u32, WaiterInfo { waiter, since, expires, lease, .. }: WaiterInfo) -> Self {
        let lock::Waiter { holder, priority, metadata, .. } = waiter;
        let (since_log_time_ms, expires_log_time_ms) = (since.map(LogTime::as_ms), expires.as_ms());
        Self { place, holder, priority, since_log_time_ms, expires_log_time_ms, lease, metadata }
    }
}

/// A lease that is alive.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Lease {
    id: u64,
    ttl_ms: u64,
    /// The log time at which the lease expires unless it is kept alive.
    expires_log_time_ms: u64,
    /// The number of its locks and queue positions.
    claims: u32,
    metadata: String,
}

impl From<LeaseInfo> for Lease {
    fn from(LeaseInfo { id, ttl_ms, expires, claims, metadata, .. }: LeaseInfo) -> Self {
        Self { id, ttl_ms, expires_log_time_ms: expires.as_ms(), claims, metadata }
    }
}

/// The statistics of all locks in a namespace.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct LockStatistics {
    /// The locks that are held now.
    held: u64,
    /// The waiters in all queues now.
    waiters: u64,
    /// The leases that are alive now.
    leases: u64,
    /// The locks that were released, also by revoking their lease.
    released: u64,
    /// The locks that expired.
    expired: u64,
    /// The waiters that left the queue without the lock.
    waiters_cancelled: u64,
    /// The waiters that were dropped because they had stopped answering.
    waiters_expired: u64,
    leases_expired: u64,
    /// The times from a grant to the release or expiry.
    holding: Durations,
    /// The times from joining a queue to the grant.
    waiting: Durations,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
struct Durations {
    count: u64,
    total_ms: u64,
    max_ms: u64,
}

impl From<lock::Durations> for Durations {
    fn from(lock::Durations { count, total_ms, max_ms, .. }: lock::Durations) -> Self {
        Self { count, total_ms, max_ms }
    }
}

impl From<lock::LockStatistics> for LockStatistics {
    fn from(all: lock::LockStatistics) -> Self {
        Self {
            held: all.held,
            waiters: all.waiters,
            leases: all.leases,
            released: all.released,
            expired: all.expired,
            waiters_cancelled: all.waiters_cancelled,
            waiters_expired: all.waiters_expired,
            leases_expired: all.leases_expired,
            holding: all.holding.into(),
            waiting: all.waiting.into(),
        }
    }
}

/// The state of an election.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Observed {
    /// The holder of the lock, or null if it is free.
    leader: Option<Leader>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
struct Leader {
    holder: String,
    /// The fencing token.
    token: u64,
    /// The lock's metadata.
    value: String,
}

impl From<Option<lock::Leader>> for Observed {
    fn from(leader: Option<lock::Leader>) -> Self {
        let leader =
            leader.map(|lock::Leader { holder, token, value, .. }| Leader { holder, token, value });
        Self { leader }
    }
}
