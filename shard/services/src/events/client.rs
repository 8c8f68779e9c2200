//! The event store's client API.

use std::time::Duration;

use quorate_replicator::limits::DEFAULT_TIMEOUT;
use quorate_replicator::{Attempt, ShardKey};
use quorate_shard::kv::{KvError, KvReadError, ReadOptions};
use quorate_shard::{Kv, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_bytes::Bytes as ByteString;

use crate::events::answers::Trimmed;
use crate::events::{
    Append, Appended, Feed, History, LabelValue, Page, PageToken, Place, Removed, Saved, Stream,
    protocol,
};

/// A client for the event streams of all namespaces. It uses the session of a [`Kv`], and clones
/// share that session.
///
/// Stream names, statuses, labels and label values are strings of 1 to
/// [`NAME_BYTES_MAX`](crate::events::limits::NAME_BYTES_MAX) bytes without NUL characters.
#[derive(Clone, Debug)]
pub struct EventStore {
    kv: Kv,
    pub(crate) within: Duration,
}

/// Which streams to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Streams<'a> {
    /// Streams whose names start with this prefix, in name order. An empty prefix matches all.
    Prefix(&'a str),
    /// Streams with this status, starting with the one that has had it longest.
    Status(&'a str),
    /// Streams with this label and value, in name order.
    Label(&'a str, &'a str),
}

impl EventStore {
    /// Creates a client for the cluster of `kv`. All nodes must have the
    /// [`Events`](crate::events::Events) extension.
    pub fn new(kv: Kv) -> Self {
        Self { kv, within: DEFAULT_TIMEOUT }
    }

    /// Sets the timeout for each write, and for each read of a method without options. Defaults to
    /// ten seconds.
    #[must_use]
    pub fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }

    /// Returns the KV client that shares this session.
    pub fn kv(&self) -> &Kv {
        &self.kv
    }

    /// Appends to a stream, with an optional optimistic concurrency check.
    ///
    /// If `expected` is set, it must equal the number of the stream's last event, or 0 for a stream
    /// without events. Of several appends that carry events and expect the same number, only one
    /// succeeds. An append without events changes only status and labels, and does not make other
    /// appends conflict. Add an event if only one writer may succeed.
    ///
    /// A writer that may crash before it learns the outcome should put a unique id in the event,
    /// and look for that id after restarting.
    ///
    /// # Errors
    ///
    /// [`KvError::may_commit`] reports whether the append may have taken effect. Use
    /// [`resume`](Self::resume) to find out.
    ///
    /// # Cancel safety
    ///
    /// Same as [`Kv::propose`]: dropping the future leaves the outcome unknown. This applies to all
    /// writes of this type.
    pub async fn append(
        &self,
        shard: &ShardKey,
        stream: &str,
        expected: Option<u64>,
        append: &Append,
    ) -> Result<Appended, KvError> {
        self.append_as_of(shard, stream, expected, None, append).await
    }

    /// Like [`append`](Self::append). An append with a time also conflicts if the stream was
    /// deleted and created again after revision `as_of`.
    pub(crate) async fn append_as_of(
        &self,
        shard: &ShardKey,
        stream: &str,
        expected: Option<u64>,
        as_of: Option<u64>,
        append: &Append,
    ) -> Result<Appended, KvError> {
        append.check().map_err(KvError::Refused)?;
        let Append { events, status, labels, time_ms, .. } = append;
        let Some(time_ms) = time_ms else {
            let body = (stream, expected, events, status, labels);
            return self.call(shard, protocol::APPEND, &body).await;
        };
        let events: Vec<_> = append.typed_events().collect();
        let body = (stream, expected, as_of, time_ms, events, status, labels);
        self.call(shard, protocol::APPEND_TIMED, &body).await
    }

    /// Returns the result of an append whose outcome was unknown, executing the append first if it
    /// has not been executed.
    ///
    /// # Errors
    ///
    /// Same as [`append`](Self::append).
    ///
    /// # Cancel safety
    ///
    /// Same as [`Kv::resume`].
    pub async fn resume(&self, attempt: Attempt) -> Result<Appended, KvError> {
        Ok(self.kv.resume_call(attempt, self.within).await?.answer)
    }

    /// Stores a snapshot of the events up to `upto`, for clients that [load](Self::load) the
    /// stream. It replaces a stored snapshot that covers the same or fewer events.
    ///
    /// A group whose [state is full](quorate_shard::Refusal::StateFull) has no free space for the
    /// snapshot that trimming requires. Raise the limit, save, trim, and lower the limit again.
    ///
    /// # Errors
    ///
    /// As for all writes, [`KvError::may_commit`] reports whether the write may have taken effect.
    ///
    /// # Cancel safety
    ///
    /// Same as [`append`](Self::append).
    pub async fn save(
        &self,
        shard: &ShardKey,
        stream: &str,
        upto: u64,
        data: &[u8],
    ) -> Result<Saved, KvError> {
        let body = (stream, upto, ByteString::new(data));
        self.call(shard, protocol::SAVE, &body).await
    }

    /// Removes the events covered by a stream's snapshot from the stream and the feed. Returns the
    /// number of events removed.
    ///
    /// Events after `read` are kept. Pass the position of the slowest feed reader, or
    /// [`Place::END`] if the feed has no readers. Events that a [consumer group](Self::join) has
    /// not handled are always kept.
    ///
    /// # Errors
    ///
    /// Same as [`save`](Self::save). A large trim takes several operations, so some events may
    /// already be removed. Call again to finish.
    ///
    /// # Cancel safety
    ///
    /// Same as [`append`](Self::append).
    pub async fn trim(&self, shard: &ShardKey, stream: &str, read: Place) -> Result<u64, KvError> {
        let body = (stream, read);
        let mut events = 0;
        loop {
            let trimmed: Trimmed = self.call(shard, protocol::TRIM, &body).await?;
            events += trimmed.events;
            if !trimmed.more {
                return Ok(events);
            }
        }
    }

    /// Deletes a stream with its events, snapshot, status and labels, even if readers still need
    /// them. If `expected` is set, it must equal the number of the stream's last event.
    ///
    /// A later stream of the same name starts again at event 1. The stream disappears at once, but
    /// the nodes free a long one in steps, and refuse appends to its name meanwhile.
    ///
    /// # Errors
    ///
    /// Same as [`save`](Self::save).
    ///
    /// # Cancel safety
    ///
    /// Same as [`append`](Self::append).
    pub async fn delete(
        &self,
        shard: &ShardKey,
        stream: &str,
        expected: Option<u64>,
    ) -> Result<Removed, KvError> {
        self.call(shard, protocol::DELETE, &(stream, expected, None::<u64>)).await
    }

    /// Returns a stream's snapshot, if it has one, and all later events.
    ///
    /// # Errors
    ///
    /// The requested freshness could not be confirmed in time. This applies to all reads.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. Like all reads, this has no side effects.
    pub async fn load(
        &self,
        shard: &ShardKey,
        stream: &str,
        options: ReadOptions,
    ) -> Result<History, KvReadError> {
        self.history(shard, stream, None, options).await
    }

    /// Returns all events after event number `after`. If some were trimmed, the result starts with
    /// the snapshot that covers them.
    ///
    /// # Errors
    ///
    /// Same as [`load`](Self::load).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn events(
        &self,
        shard: &ShardKey,
        stream: &str,
        after: u64,
        options: ReadOptions,
    ) -> Result<History, KvReadError> {
        self.history(shard, stream, Some(after), options).await
    }

    /// Returns the first page of [`events`](Self::events), or of [`load`](Self::load) if `after` is
    /// `None`. More events follow if the page ends before
    /// [`Head::last`](crate::events::Head::last).
    ///
    /// # Errors
    ///
    /// Same as [`load`](Self::load).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn page(
        &self,
        shard: &ShardKey,
        stream: &str,
        after: Option<u64>,
        options: ReadOptions,
    ) -> Result<History, KvReadError> {
        let body = (stream, after.unwrap_or(0), after.is_none());
        self.ask(shard, protocol::LOAD, &body, options).await
    }

    async fn history(
        &self,
        shard: &ShardKey,
        stream: &str,
        start: Option<u64>,
        options: ReadOptions,
    ) -> Result<History, KvReadError> {
        let after = start.unwrap_or(0);
        let mut history = self.page(shard, stream, start, options).await?;
        // Events are immutable, so pages from different revisions can be combined, as long as no
        // page is older than the previous one.
        while history.reached(after) < history.head.last {
            let reached = history.reached(after);
            let options = options.at_least(options.at_least.max(history.revision));
            let page = self.page(shard, stream, Some(reached), options).await?;
            if page.head.last < history.head.last || page.head.is_recreated(history.revision) {
                // The stream was deleted in the meantime.
                let options = options.at_least(page.revision);
                history = self.page(shard, stream, start, options).await?;
                continue;
            }
            if page.reached(reached) <= reached {
                let problem = format!(
                    "the stream continues after event {reached}, but the next event is missing"
                );
                return Err(KvReadError::Answer { problem });
            }
            if page.snapshot.is_some() {
                // The next events were trimmed in the meantime.
                history = page;
                continue;
            }
            (history.revision, history.head) = (page.revision, page.head);
            history.events.extend(page.events);
        }
        Ok(history)
    }

    /// Returns a page of up to `max` streams. `after` is the token from the previous page of the
    /// same query.
    ///
    /// # Errors
    ///
    /// Same as [`load`](Self::load).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn streams(
        &self,
        shard: &ShardKey,
        which: Streams<'_>,
        after: Option<&PageToken>,
        max: usize,
        options: ReadOptions,
    ) -> Result<Page<Stream>, KvReadError> {
        let paging = (after, max);
        match which {
            Streams::Prefix(prefix) => {
                self.ask(shard, protocol::BY_PREFIX, &(prefix, paging), options).await
            }
            Streams::Status(status) => {
                self.ask(shard, protocol::BY_STATUS, &(status, paging), options).await
            }
            Streams::Label(label, value) => {
                self.ask(shard, protocol::BY_LABEL, &(label, value, paging), options).await
            }
        }
    }

    /// Returns a page of a label's values, in sorted order. Paging works as in
    /// [`streams`](Self::streams).
    ///
    /// # Errors
    ///
    /// Same as [`load`](Self::load).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn label_values(
        &self,
        shard: &ShardKey,
        label: &str,
        after: Option<&PageToken>,
        max: usize,
        options: ReadOptions,
    ) -> Result<Page<LabelValue>, KvReadError> {
        self.kv.ask(shard, protocol::LABEL_VALUES, &(label, (after, max)), options).await
    }

    /// Returns up to `max` events that follow `after`, from all streams of a namespace, in commit
    /// order.
    ///
    /// Store [`Feed::next`] atomically with the results of processing the events, and resume from
    /// there. Then no event is lost or repeated, regardless of crashes or of which node replies.
    ///
    /// # Errors
    ///
    /// Same as [`load`](Self::load), or [`KvReadError::NotReached`] if the namespace has never
    /// reached `after`. The position then belongs to another cluster.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn feed(
        &self,
        shard: &ShardKey,
        after: Place,
        max: usize,
        options: ReadOptions,
    ) -> Result<Feed, KvReadError> {
        let options = options.at_least(options.at_least.max(after.revision));
        self.ask(shard, protocol::FEED, &(after, max), options).await
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        shard: &ShardKey,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<T, KvError> {
        Ok(self.kv.call(shard, kind, body, self.within).await?.answer)
    }

    /// Sends a query wrapped in [`protocol::FULL`], so that the reply includes times and types.
    async fn ask<T: DeserializeOwned>(
        &self,
        shard: &ShardKey,
        kind: u16,
        body: &impl Serialize,
        options: ReadOptions,
    ) -> Result<T, KvReadError> {
        let mut encoded = Vec::new();
        envelope::write_body(&mut encoded, body);
        self.kv.ask(shard, protocol::FULL, &(kind, ByteString::new(&encoded)), options).await
    }

    /// Returns the options of a linearizable read.
    pub(crate) fn reads(&self) -> ReadOptions {
        ReadOptions::default().within(self.within)
    }
}
