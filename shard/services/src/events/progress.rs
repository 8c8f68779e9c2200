//! How far a writer has read a stream, and how it gets the rest.

use quorate_replicator::ShardKey;
use quorate_shard::kv::KvReadError;

use crate::events::{Event, EventStore, Snapshot, backoff};

/// The part of a stream that a state includes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConsumerProgress {
    /// The number of the last event.
    pub(crate) last: u64,
    /// A revision at which the stream had this event.
    pub(crate) revision: u64,
}

/// What a state lacks.
#[derive(Debug)]
pub(crate) struct Missing {
    /// Whether the stream was deleted, so that the state must start over.
    pub(crate) is_reset: bool,
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) events: Vec<Event>,
    /// The progress once all this is folded.
    pub(crate) progress: ConsumerProgress,
}

impl EventStore {
    /// Reads what follows `known`.
    pub(crate) async fn missing(
        &self,
        shard: &ShardKey,
        stream: &str,
        known: ConsumerProgress,
    ) -> Result<Missing, KvReadError> {
        let mut after = known.last;
        let mut history = match after {
            0 => self.load(shard, stream, self.reads()).await?,
            _ => self.events(shard, stream, after, self.reads()).await?,
        };
        let is_reset =
            after > 0 && (history.head.last < after || history.head.is_recreated(known.revision));
        if is_reset {
            (after, history) = (0, self.load(shard, stream, self.reads()).await?);
        }
        let progress =
            ConsumerProgress { last: history.reached(after), revision: history.revision };
        Ok(Missing { is_reset, snapshot: history.snapshot, events: history.events, progress })
    }

    /// Returns what follows `known`, after the attempt with this number has conflicted.
    pub(crate) async fn missing_after_conflict(
        &self,
        shard: &ShardKey,
        stream: &str,
        known: ConsumerProgress,
        attempt: u32,
        (last, missed): (u64, Vec<Event>),
    ) -> Result<Missing, KvReadError> {
        match missed.last() {
            // On the first conflict, retry at once if the reply holds all missed events.
            Some(event) if attempt == 0 && event.number == last => {
                let progress = ConsumerProgress { last, revision: event.revision };
                Ok(Missing { is_reset: false, snapshot: None, events: missed, progress })
            }
            // The stream is contended.
            _ => {
                backoff::pause(attempt).await;
                self.missing(shard, stream, known).await
            }
        }
    }
}
