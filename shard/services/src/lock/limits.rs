//! Limits of locks, each with its reason.

/// Longest lock name, in bytes. The name is part of each waiter's key.
pub const NAME_BYTES_MAX: usize = 512;

/// Longest holder name, in bytes. The name is returned to clients that fail to get the lock.
pub const HOLDER_BYTES_MAX: usize = 256;

/// Longest metadata of a holder or waiter, in bytes.
pub const METADATA_BYTES_MAX: usize = 1024;

/// Maximum number of waiters per lock. Each request of a waiter scans the whole queue.
pub const WAITERS_MAX: usize = 256;

/// Longest TTL of a lock or queue entry: one day. An entry unrenewed for that long is abandoned.
pub const MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Maximum number of locks in a page. Keeps a page below one mebibyte, including all strings.
pub const PAGE_LOCKS_MAX: usize = 500;

/// Maximum number of leases in a page. Keeps a page below one mebibyte.
pub const PAGE_LEASES_MAX: usize = 500;

/// Maximum number of locks and queue positions in a lease. Each keep-alive extends all of them.
pub const LEASE_CLAIMS_MAX: usize = 1024;
