//! Subscriptions: the node pushes events as they are committed, and the caller keeps the position.

use std::time::Duration;

use quorate_replicator::ShardKey;
use quorate_shard::kv::KvReadError;
use tokio::time::Instant;

use crate::events::reader::{RETRY_PAUSE, Reader, WAIT_MAX};
use crate::events::{Batch, EventStore, Feed, Filter, Place, Start, Streams, SubscriptionError};

impl EventStore {
    /// Subscribes to the committed events that `filter` selects.
    ///
    /// # Errors
    ///
    /// The filter is invalid, or the start could not be confirmed; see [`feed`](Self::feed).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: nodes keep no state for a subscription.
    pub async fn subscribe(
        &self,
        shard: &ShardKey,
        filter: Filter,
        start: Start,
    ) -> Result<Subscription, KvReadError> {
        filter.check().map_err(KvReadError::Refused)?;
        let after = match start {
            Start::After(place) => place,
            Start::Oldest | Start::Now => Place::default(),
        };
        // A linearizable read brings the node up to date, and returns the namespace's revision.
        let options = self.reads().at_least(after.revision);
        let revision = self.streams(shard, Streams::Prefix(""), None, 1, options).await?.revision;
        let mut reader = Reader::new(self.clone(), shard.clone(), filter);
        if start == Start::Oldest {
            reader.since = revision;
        }
        let position = if start == Start::Now { Place::end_of(revision) } else { after };
        Ok(Subscription { reader, position, pending: None })
    }
}

/// Delivers each selected event once, in commit order, over elections and lost connections.
///
/// Store [`Batch::next`] atomically with the effects of a batch, and resume with [`Start::After`].
/// Then a crash neither skips nor repeats an event.
///
/// A subscription needs a tokio runtime with timers, but has no task. Dropping it ends it.
#[derive(Debug)]
pub struct Subscription {
    reader: Reader,
    position: Place,
    /// The batch that follows a reported loss.
    pending: Option<Batch>,
}

impl Subscription {
    /// Returns the position after the events that were delivered.
    pub fn position(&self) -> Place {
        self.position
    }

    /// Waits for the next events. The batch is never empty.
    ///
    /// # Errors
    ///
    /// Events were lost, or the node or client has stopped. It retries after
    /// [transient](SubscriptionError::is_transient) errors.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: no event is lost, and the next call continues where this one stopped.
    pub async fn next(&mut self) -> Result<Batch, SubscriptionError> {
        loop {
            match self.poll(WAIT_MAX).await {
                Ok(batch) if batch.events.is_empty() => {}
                Err(error) if error.is_transient() => tokio::time::sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
    }

    /// Like [`next`](Self::next), but sends one request, which waits for at most `wait`.
    ///
    /// The batch may be empty, also before that time. Its position still advances past the events
    /// that the filter excludes.
    ///
    /// # Errors
    ///
    /// As [`next`](Self::next), and transient errors.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: no event is lost, and the next call continues where this one stopped.
    pub async fn poll(&mut self, wait: Duration) -> Result<Batch, SubscriptionError> {
        let batch = match self.pending.take() {
            Some(batch) => batch,
            None => {
                let until = Instant::now() + wait.min(WAIT_MAX);
                let Feed { events, next, more, lost } =
                    self.reader.read(self.position, u32::MAX, until).await?;
                let batch = Batch { events, next, more };
                if lost {
                    self.pending = Some(batch);
                    return Err(SubscriptionError::Lost);
                }
                batch
            }
        };
        self.position = batch.next;
        Ok(batch)
    }
}
