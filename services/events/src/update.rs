//! Optimistic read-modify-write of a stream, with retries on conflict.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use quorate_replicator::ShardKey;
use quorate_shard::kv::{KvError, KvReadError, ReadOptions};

use crate::{Append, Appended, Event, EventStore, Snapshot};

/// Maximum number of attempts per update.
const ATTEMPTS_MAX: u32 = 24;

/// How many times the upper bound of the random retry delay doubles, starting at one millisecond.
const PAUSE_DOUBLINGS: u32 = 8;

/// An item of a stream's history, to be folded into a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "a history is a snapshot and events")]
pub enum HistoryItem<'a> {
    /// A snapshot, which replaces the state folded so far.
    Snapshot(&'a Snapshot),
    /// The next event.
    Event(&'a Event),
}

/// The result of an update that succeeded or had nothing to append.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Updated<S> {
    /// The state, including the appended events.
    pub state: S,
    /// The number of the last event folded into `state`.
    pub last: u64,
    /// A namespace revision that includes all these events. Require it when reading from another
    /// node.
    pub revision: u64,
}

/// Why an update failed or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// The stream could not be read; nothing was changed.
    #[error(transparent)]
    Read(#[from] KvReadError),
    /// The append failed. See [`EventStore::append`].
    #[error(transparent)]
    Write(#[from] KvError),
    /// Every attempt conflicted with another writer; nothing was changed.
    #[error(
        "the update conflicted with other writers {ATTEMPTS_MAX} times; try again later, or spread \
         writes over more streams"
    )]
    Contended,
}

impl UpdateError {
    /// Returns whether the update may have taken effect, or may still do so.
    pub fn may_commit(&self) -> bool {
        matches!(self, Self::Write(error) if error.may_commit())
    }
}

impl EventStore {
    /// Computes an append from a stream's current state and applies it at most once.
    ///
    /// The state starts as `S::default()`, and `fold` applies the snapshot and each event to it.
    /// `decide` then returns the [`Append`]. If the stream has changed in the meantime, nothing is
    /// appended: the new events are folded and `decide` runs again. An empty [`Append`] ends the
    /// update without a write.
    ///
    /// # Errors
    ///
    /// [`UpdateError::may_commit`] reports whether the update may have taken effect.
    ///
    /// # Cancel safety
    ///
    /// Same as [`append`](Self::append).
    pub async fn update<S: Default>(
        &self,
        shard: &ShardKey,
        stream: &str,
        mut fold: impl FnMut(&mut S, HistoryItem<'_>),
        mut decide: impl FnMut(&S) -> Append,
    ) -> Result<Updated<S>, UpdateError> {
        let options = ReadOptions::default().within(self.within);
        let mut state = S::default();
        let mut history = self.load(shard, stream, options).await?;
        let mut last = 0;
        for attempt in 0..ATTEMPTS_MAX {
            if let Some(snapshot) = &history.snapshot {
                fold(&mut state, HistoryItem::Snapshot(snapshot));
            }
            history.events.iter().for_each(|event| fold(&mut state, HistoryItem::Event(event)));
            last = history.reached(last);
            let append = decide(&state);
            if append.is_empty() {
                return Ok(Updated { state, last, revision: history.revision });
            }
            match self.append(shard, stream, Some(last), &append).await? {
                Appended::Done { last: reached, revision } => {
                    for (data, number) in append.events.into_iter().zip(last + 1..) {
                        fold(&mut state, HistoryItem::Event(&Event { number, revision, data }));
                    }
                    return Ok(Updated { state, last: reached, revision });
                }
                // On the first conflict, retry at once if the reply holds all missed events.
                Appended::Conflict { last: latest, missed }
                    if attempt == 0
                        && missed.last().is_some_and(|event| event.number == latest) =>
                {
                    history.revision = missed.last().map_or(0, |event| event.revision);
                    history.snapshot = None;
                    history.events = missed;
                }
                // The stream is contended. Back off for a random time, then read the new events.
                Appended::Conflict { .. } => {
                    let most = 1000 << attempt.min(PAUSE_DOUBLINGS);
                    tokio::time::sleep(Duration::from_micros(random_up_to(most))).await;
                    history = self.events(shard, stream, last, options).await?;
                }
            }
        }
        Err(UpdateError::Contended)
    }
}

/// Returns a number from 0 to `most`. Each `RandomState` has new keys, which is random enough for a
/// pause and keeps a crate out of the smallest build.
fn random_up_to(most: u64) -> u64 {
    RandomState::new().hash_one(most) % (most + 1)
}
