//! Limits of the service, each with its reason.

use quorate_replicator::limits::REPLY_KEPT_BYTES_MAX;

/// Maximum length of a stream name, status, label or label value, in bytes. One key can hold three
/// of these.
pub const NAME_BYTES_MAX: usize = 512;

/// Maximum number of events per append. An append holds its namespace's write lock.
pub const APPEND_EVENTS_MAX: usize = 1000;

/// Maximum number of labels per stream and per append. Changing one label rewrites all of them.
pub const LABELS_MAX: usize = 32;

/// Maximum number of events trimmed by one operation, so that no frame blocks others for long. The
/// removals of a whole batch are also [bounded](quorate_shard::ShardContext::removals_left).
pub const TRIM_EVENTS_MAX: usize = 1000;

/// Maximum number of streams, values or events in a page.
pub const PAGE_ITEMS_MAX: usize = 1000;

/// A page ends with the item that reaches this many bytes.
pub const PAGE_BYTES_MAX: usize = 1 << 20;

/// Maximum bytes of missed events in the reply to a conflicting append. The reply stays small
/// enough for the session to retain, so a retry after a lost reply gets the same result.
pub const MISSED_BYTES_MAX: usize = REPLY_KEPT_BYTES_MAX - 64;

/// A page of the feed ends after this many examined appends and events, so that a rare filter does
/// not block the namespace's frames for long.
pub const PAGE_EXAMINED_MAX: usize = 16 * PAGE_ITEMS_MAX;

/// The latest time of an event: the end of the year 9999, up to which RFC 3339 can express it.
pub const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Maximum number of event types in a filter. With names of the greatest length, the filter still
/// fits in a waiting query.
pub const FILTER_TYPES_MAX: usize = 8;

/// Number of trims and deletions whose stream a namespace remembers. A reader that is further
/// behind is notified of a loss even if its filter excludes those streams.
pub const REMOVALS_KEPT: u64 = 256;

/// Maximum number of consumer groups per namespace. Each trim and archive job examines all of them.
pub const GROUPS_MAX: usize = 64;

/// Number of partitions of a consumer group, and thus the maximum number of its members.
pub const PARTITIONS: usize = 32;

/// Number of queued streams among which an archiver's next job is chosen.
pub const JOBS_EXAMINED_MAX: usize = 1000;

/// The shortest lease of a consumer or an archiver. Consumers write three times per lease.
pub const LEASE_MS_MIN: u64 = 1000;

/// The longest lease, and thus the longest that a crashed holder delays its work.
pub const LEASE_MS_MAX: u64 = 24 * 60 * 60 * 1000;
