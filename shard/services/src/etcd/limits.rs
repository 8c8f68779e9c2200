//! The limits of a key space. They decide replies, so only a new protocol version may change one.

use quorate_shard::limits::KEY_BYTES_MAX as ROW_KEY_BYTES_MAX;

/// Maximum length of a key. The row that attaches it to a lease adds the lease's id.
pub const KEY_BYTES_MAX: usize = ROW_KEY_BYTES_MAX - size_of::<i64>();

/// Maximum length of each list of a transaction. Before protocol version 5, it is 128.
pub const LIST_MAX: usize = 4096;

/// Maximum number of transactions around a step, so that decoding cannot overflow the stack.
pub const DEPTH_MAX: usize = 16;

/// Maximum number of rows that one transaction or query examines, while its group waits.
pub const ROWS_MAX: usize = 1_000_000;

/// Maximum size of the keys and values that one transaction returns.
pub const REPLY_BYTES_MAX: usize = 32 << 20;

/// Maximum number of leases that one operation renews. Its reply fits what a session retains.
pub const RENEWALS_MAX: usize = 256;

/// The shortest TTL of a lease, in seconds, as in etcd.
pub const TTL_MIN: i64 = 2;

/// The longest TTL of a lease, in seconds, as in etcd.
pub const TTL_MAX: i64 = 9_000_000_000;
