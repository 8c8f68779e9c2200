//! The protocol between a client and a namespace's event store.
//!
//! | operation | body | reply |
//! |---|---|---|
//! | [`APPEND`] | stream, expected, events, status, labels | [`Appended`](crate::events::Appended) |
//! | [`SAVE`] | stream, number of the last event in the snapshot, data | [`Saved`](crate::events::Saved) |
//! | [`TRIM`] | stream, last [`Place`] to trim | number trimmed, more to trim? |
//! | [`APPEND_TIMED`] | stream, expected, as of, time, typed events, status, labels | as `APPEND` |
//! | [`SAVE_AS_OF`] | as `SAVE`, then as of | as `SAVE` |
//! | [`CLOSE`] | stream, expected | [`Removed`](crate::events::Removed) |
//! | [`LEASE`] | optional [`ArchiveJob`](crate::events::ArchiveJob), milliseconds | the job, if any |
//! | [`DELETE`] | stream, expected, optional revision of its job | [`Removed`](crate::events::Removed) |
//! | [`SYNC_GROUP`] | [`GroupSync`] | [`Assignment`] |
//! | `SYNC_GROUP` with a number | `GroupSync`, number | `Assignment` |
//! | `SYNC_GROUP` after a loss | group, created, partitions as bits, revision | the previous revision |
//! | [`REMOVE_GROUP`] | group | did it exist? |
//!
//! In an append, `expected` is the optional number of the expected last event, and `labels` is a
//! list of label-value pairs. A typed event is a pair of a type, which may be empty, and data. *As
//! of* is a revision at which the writer knew the stream, optional in an append. The operation has
//! no effect if the stream was deleted and created again after that revision.
//!
//! From protocol version 4, a consumer group stores for each partition the revision up to which its
//! members know of removed events. The request for this is another body of `SYNC_GROUP`, not a new
//! kind. An older node refuses an unknown body, whereas an unknown kind in its log would stop it.
//!
//! From protocol version 6, a member numbers its syncs, so that a late or repeated sync cannot free
//! a partition.
//!
//! | query | body | reply |
//! |---|---|---|
//! | [`LOAD`] | stream, after event number, snapshot wanted? | [`History`](crate::events::History) |
//! | [`BY_PREFIX`] | prefix, (after, limit) | a [`Page`](crate::events::Page) of streams |
//! | [`BY_STATUS`] | status, (after, limit) | a page of streams |
//! | [`BY_LABEL`] | label, value, (after, limit) | a page of streams |
//! | [`LABEL_VALUES`] | label, (after, limit) | a [`Page`](crate::events::Page) of values |
//! | [`FEED`] | after [`Place`], limit | [`Feed`](crate::events::Feed) |
//! | [`FULL`] | one of the kinds above, its encoded body | its reply |
//! | [`FOLLOW`] | [`Follow`] | [`Feed`](crate::events::Feed), the namespace's revision |
//! | [`ARCHIVE_QUEUE`] | nothing | [`ArchiveQueue`](crate::events::ArchiveQueue) |
//! | [`GROUPS`] | nothing | a list of [`Group`](crate::events::Group)s |
//!
//! `FOLLOW` and `ARCHIVE_QUEUE` can [wait](quorate_shard::Kv::ask_waiting).

use serde::{Deserialize, Serialize};

use crate::events::limits::PARTITIONS;
use crate::events::{Filter, Place, bounded};

/// Appends to a stream, and sets its status and labels.
pub const APPEND: u16 = 220;

/// Stores a snapshot of a stream.
pub const SAVE: u16 = 221;

/// Removes events that their stream's snapshot covers.
pub const TRIM: u16 = 222;

/// Like [`APPEND`], with a calendar time and event types.
pub const APPEND_TIMED: u16 = 223;

/// Like [`SAVE`], unless the stream was replaced.
pub const SAVE_AS_OF: u16 = 224;

/// Closes a stream, and queues it for the archive.
pub const CLOSE: u16 = 225;

/// Leases the next archive job, or sets the lease of the given one.
pub const LEASE: u16 = 226;

/// Deletes a stream. With the revision of an archive job, it deletes only that job's stream.
pub const DELETE: u16 = 227;

/// Stores the positions of a consumer, renews its lease, and returns its partitions.
pub const SYNC_GROUP: u16 = 228;

/// Removes a consumer group.
pub const REMOVE_GROUP: u16 = 229;

/// Reads the events of a stream.
pub const LOAD: u16 = 230;

/// Lists streams by name prefix, in name order.
pub const BY_PREFIX: u16 = 231;

/// Lists streams with a given status, starting with the one that has had it longest.
pub const BY_STATUS: u16 = 232;

/// Lists streams with a given label and value.
pub const BY_LABEL: u16 = 233;

/// Lists the values of a label.
pub const LABEL_VALUES: u16 = 234;

/// Reads the events of all streams in commit order.
pub const FEED: u16 = 235;

/// Wraps another query. A node of release 0.1.5 omits event times and types from the reply to a
/// query that is not wrapped.
pub const FULL: u16 = 236;

/// Reads selected events in commit order.
pub const FOLLOW: u16 = 237;

/// Describes the streams that are queued for the archive.
pub const ARCHIVE_QUEUE: u16 = 238;

/// Lists the consumer groups.
pub const GROUPS: u16 = 239;

/// The [code](quorate_shard::Refusal::Other) of a refusal: the stream is closed for the archive.
pub const CLOSED: u16 = 220;

/// The code of a refusal: the events of a deleted stream of this name are still being removed.
pub const DELETING: u16 = 221;

/// The code of a refusal: the consumer group was removed.
pub const NO_GROUP: u16 = 222;

/// The code of a refusal: the consumer group has another filter.
pub const OTHER_FILTER: u16 = 223;

/// Returns the partition of a stream in every consumer group. Stored positions depend on this
/// function, so it must not change.
pub fn partition(stream: &str) -> u8 {
    // The low bits of the hash depend only on the low bits of each byte, so fold the others in.
    let hash = fnv(stream);
    ((hash ^ (hash >> 16)) % PARTITIONS as u32) as u8
}

/// Returns the FNV-1a hash of a text.
pub(crate) fn fnv(text: &str) -> u32 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    text.bytes().fold(0x811c_9dc5, step)
}

/// The body of [`FOLLOW`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_structs, reason = "a wire format does not change")]
pub struct Follow {
    /// Only events after this position.
    pub after: Place,
    /// The maximum number of events.
    pub max: u64,
    /// Only events that this filter selects.
    pub filter: Filter,
    /// Only streams whose [`partition`] is the number of a set bit.
    pub partitions: u32,
    /// Removals up to this revision are not reported as a loss.
    pub since: u64,
}

impl Follow {
    /// Returns whether the name of `stream` is selected.
    pub(crate) fn has_stream(&self, stream: &str) -> bool {
        self.filter.has_stream(stream)
            && (self.partitions == u32::MAX || self.partitions & (1 << partition(stream)) != 0)
    }
}

/// The body of [`SYNC_GROUP`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_structs, reason = "a wire format does not change")]
pub struct GroupSync {
    /// The group's name.
    pub group: String,
    /// The member's random id.
    pub member: u64,
    /// How long the member stays in the group without another sync, in log time.
    pub lease_ms: u64,
    /// The [`Assignment::created`] of the previous sync, or 0 for a first [`SyncStep::Join`].
    pub created: u64,
    /// Partitions, each with the position up to which the member has handled its events.
    #[serde(deserialize_with = "bounded::list::<PARTITIONS, _, _>")]
    pub handled: Vec<(u8, Place)>,
    /// The member's request.
    pub step: SyncStep,
}

/// What a member requests in a [`GroupSync`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_enums, reason = "a wire format does not change")]
pub enum SyncStep {
    /// Like `Rebalance`, but creates the group if necessary.
    Join {
        /// The group's filter. An existing group must have the same one.
        filter: Filter,
        /// Where a new group starts, or `None` for the end of the feed.
        after: Option<Place>,
    },
    /// The member has no events in flight, so it may release partitions, and take free ones.
    Rebalance,
    /// The member is handling events, and keeps its partitions.
    Renew,
    /// The member releases all its partitions.
    Leave,
}

/// The reply to [`SYNC_GROUP`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Assignment {
    /// The revision at which the group was created.
    pub created: u64,
    /// Whether the member's previous lease was still valid.
    pub was_member: bool,
    /// Whether the member has its full share of the partitions.
    pub is_settled: bool,
    /// The member's partitions with their positions.
    pub partitions: Vec<(u8, Place)>,
}
