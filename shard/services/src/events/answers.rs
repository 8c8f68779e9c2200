//! The event store's reply types.
//!
//! Fields that release a58d63e lacks come last, and are omitted while they have their default. Rows
//! and replies without them thus keep their encoding.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorate_replicator::LogTime;
use serde::{Deserialize, Serialize};

/// An event of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// The event's number in its stream, starting at 1.
    pub number: u64,
    /// The namespace revision at which the event was appended.
    pub revision: u64,
    /// The event's payload.
    pub data: Bytes,
    /// The [time of its append](crate::events::Append::at), in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
    /// The event's [type](crate::events::Append::typed_event). An event with a type also has a
    /// time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_type: Option<String>,
}

impl Event {
    /// Returns [`time_ms`](Self::time_ms) as a calendar time.
    pub fn time(&self) -> Option<SystemTime> {
        calendar_time(self.time_ms?)
    }

    /// Returns the event's position in its namespace's feed.
    pub fn place(&self) -> Place {
        Place { revision: self.revision, number: self.number }
    }
}

/// A position in a namespace's feed.
///
/// Positions sort in commit order, since each revision appends to only one stream. The default
/// position precedes all events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(
    clippy::exhaustive_structs,
    reason = "readers store these fields and rebuild the position from them"
)]
pub struct Place {
    /// The namespace's revision.
    pub revision: u64,
    /// The number of the event in its stream.
    pub number: u64,
}

impl Place {
    /// The position after all possible events. No feed reaches it. Use it with
    /// [`EventStore::trim`](crate::events::EventStore::trim).
    pub const END: Self = Self { revision: u64::MAX, number: u64::MAX };

    /// Returns the position after all events of `revision`.
    pub(crate) fn end_of(revision: u64) -> Self {
        Self { revision, number: u64::MAX }
    }
}

/// A stream's metadata. A stream that does not exist has the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Head {
    /// The number of its last event; 0 if it has none.
    pub last: u64,
    /// Its status, if it has one.
    pub status: Option<Status>,
    /// The value of each of its labels.
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Lifecycle::is_default")]
    pub(crate) lifecycle: Lifecycle,
}

impl Head {
    /// Returns the revision at which the stream was [closed](crate::events::EventStore::archive)
    /// for the archive, or `None` if it is open.
    pub fn closed_revision(&self) -> Option<u64> {
        self.lifecycle.closed
    }

    /// Returns whether the stream's first event was appended after `revision`, so that events known
    /// at that revision belonged to a deleted stream of the same name.
    pub(crate) fn is_recreated(&self, revision: u64) -> bool {
        self.lifecycle.created > revision
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lifecycle {
    /// The revision of the first event. It is 0 if the namespace had no recorded removal then, so
    /// that no stream of this name can have preceded it.
    pub(crate) created: u64,
    pub(crate) closed: Option<u64>,
}

impl Lifecycle {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The status of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// Its name.
    pub name: String,
    /// The log time at which the status was last set.
    pub since: LogTime,
    /// The [time of the append](crate::events::Append::at) that set the status, in milliseconds
    /// since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
}

impl Status {
    /// Returns [`time_ms`](Self::time_ms) as a calendar time.
    pub fn time(&self) -> Option<SystemTime> {
        calendar_time(self.time_ms?)
    }
}

fn calendar_time(ms: u64) -> Option<SystemTime> {
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms))
}

/// Application state that summarizes a prefix of a stream's events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Snapshot {
    /// The number of the last event that the snapshot covers.
    pub upto: u64,
    /// The application's encoded state.
    pub data: Bytes,
}

/// The result of an append.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use = "if it is a conflict, nothing was appended"]
#[allow(clippy::exhaustive_enums, reason = "an append either succeeds or conflicts")]
pub enum Appended {
    /// The append succeeded.
    Done {
        /// The number of the last event.
        last: u64,
        /// The namespace's revision.
        revision: u64,
    },
    /// The stream's last event is not the expected one. Nothing was changed.
    Conflict {
        /// The number of the stream's actual last event.
        last: u64,
        /// The events that the writer missed, oldest first, as many as fit in the reply. Empty if
        /// the first missed event was trimmed.
        missed: Vec<Event>,
    },
}

/// The result of saving a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use = "the snapshot may not have been stored"]
#[allow(
    clippy::exhaustive_enums,
    reason = "callers must handle every outcome of saving a snapshot explicitly"
)]
pub enum Saved {
    /// The snapshot was stored and replaces the previous one.
    Done,
    /// The stored snapshot covers more events and was kept.
    Older {
        /// The number of the last event that the stored snapshot covers.
        upto: u64,
    },
    /// The snapshot covers events that the stream does not have. Nothing was changed.
    Ahead {
        /// The number of the stream's last event.
        last: u64,
    },
}

/// The result of deleting a stream, or of closing it for the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use = "the stream may be unchanged"]
#[allow(clippy::exhaustive_enums, reason = "callers must handle every outcome explicitly")]
pub enum Removed {
    /// The stream is deleted or closed.
    Done {
        /// The number of its last event.
        last: u64,
    },
    /// The stream does not exist.
    Missing,
    /// The stream's last event is not the expected one. Nothing was changed.
    Conflict {
        /// The number of the stream's actual last event.
        last: u64,
    },
}

/// A closed stream that an archiver has leased.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_structs, reason = "archivers may pass a job on, and rebuild it")]
pub struct ArchiveJob {
    /// The stream's name.
    pub stream: String,
    /// The revision at which it was closed.
    pub revision: u64,
}

/// The closed streams of a namespace that are not archived yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ArchiveQueue {
    /// The number of queued streams.
    pub streams: u64,
    /// How many queued streams are leased to archivers. Only the
    /// [front of the queue](crate::events::limits::JOBS_EXAMINED_MAX) is counted.
    pub leased: u64,
    /// Whether a stream can be leased now. A stream cannot while it is already leased, or waits for
    /// a consumer group.
    pub is_ready: bool,
}

/// The result of one trim operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trimmed {
    pub(crate) events: u64,
    pub(crate) more: bool,
}

/// A stream at one revision: an optional snapshot, followed by consecutive events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// The namespace's revision at the time of the read.
    pub revision: u64,
    /// The stream's metadata.
    pub head: Head,
    /// The snapshot that covers the events before `events`, if any.
    pub snapshot: Option<Snapshot>,
    /// The events, in order.
    pub events: Vec<Event>,
}

impl History {
    /// Returns the number of the last event that this history covers, or `after` if it is empty.
    pub(crate) fn reached(&self, after: u64) -> u64 {
        let snapshot = self.snapshot.as_ref().map(|snapshot| snapshot.upto);
        self.events.last().map(|event| event.number).or(snapshot).unwrap_or(after)
    }
}

/// One page of a listing, read at a single revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page<T> {
    /// The namespace's revision at the time of the read.
    pub revision: u64,
    /// The items on the page.
    pub items: Vec<T>,
    /// The token for the next page, if there are more items.
    pub next: Option<PageToken>,
}

/// Marks the end of a page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PageToken(pub(crate) Bytes);

impl PageToken {
    /// Creates a token from bytes returned by [`as_bytes`](Self::as_bytes).
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// Returns the token's bytes, for passing to a client.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

/// A stream in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Stream {
    /// Its name.
    pub name: String,
    /// The stream's metadata.
    pub head: Head,
}

/// A value of a label.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LabelValue {
    /// The value.
    pub value: String,
    /// The number of streams with this value.
    pub streams: u64,
}

/// A page of the feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Feed {
    /// Events of all streams in commit order, each with its stream's name.
    pub events: Vec<(String, Event)>,
    /// The position after these events. Store it and pass it to the next read.
    pub next: Place,
    /// Whether the feed had more events after `next` at the time of the read.
    pub more: bool,
    /// Whether events after the requested position were trimmed, archived or deleted, so that the
    /// reader missed them. It is also set for a position that a restore, a recovery or the removal
    /// of the namespace has undone: the reader may then have events that no longer exist.
    pub lost: bool,
}
