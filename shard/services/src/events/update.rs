//! Optimistic read-modify-write of a stream, with retries on conflict.

use quorate_replicator::{ErrorKind, ShardKey, into_error};
use quorate_shard::kv::{KvError, KvReadError};

use crate::events::backoff::ATTEMPTS_MAX;
use crate::events::progress::ConsumerProgress;
use crate::events::{Append, Appended, Event, EventStore, Snapshot};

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
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Read(error) => error.kind(),
            Self::Write(error) => error.kind(),
            Self::Contended => ErrorKind::Conflict,
        }
    }

    /// Returns whether the update may have taken effect, or may still do so.
    pub fn may_commit(&self) -> bool {
        matches!(self, Self::Write(error) if error.may_commit())
    }
}

into_error!(UpdateError);

impl EventStore {
    /// Computes an append from a stream's current state and applies it at most once.
    ///
    /// The state starts as `S::default()`, and `fold` applies the snapshot and each event to it.
    /// `decide` then returns the [`Append`]. If the stream has changed in the meantime, nothing is
    /// appended: the new events are folded and `decide` runs again. An empty [`Append`] ends the
    /// update without a write.
    ///
    /// Each call reads the stream; an [`Executor`](crate::events::Executor) caches the state.
    ///
    /// If the stream may be deleted and created again during the update, give the append a
    /// [time](Append::at). Only an append with a time detects that the stream was replaced.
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
        let mut state = S::default();
        let mut missing = self.missing(shard, stream, ConsumerProgress::default()).await?;
        for attempt in 0..ATTEMPTS_MAX {
            if missing.is_reset {
                state = S::default();
            }
            if let Some(snapshot) = &missing.snapshot {
                fold(&mut state, HistoryItem::Snapshot(snapshot));
            }
            missing.events.iter().for_each(|event| fold(&mut state, HistoryItem::Event(event)));
            let known = missing.progress;
            let append = decide(&state);
            if append.is_empty() {
                return Ok(Updated { state, last: known.last, revision: known.revision });
            }
            let (expected, as_of) = (Some(known.last), Some(known.revision));
            match self.append_as_of(shard, stream, expected, as_of, &append).await? {
                Appended::Done { last, revision } => {
                    for event in append.stored(known.last, revision) {
                        fold(&mut state, HistoryItem::Event(&event));
                    }
                    return Ok(Updated { state, last, revision });
                }
                Appended::Conflict { last, missed } => {
                    let conflict = (last, missed);
                    missing = self
                        .missing_after_conflict(shard, stream, known, attempt, conflict)
                        .await?;
                }
            }
        }
        Err(UpdateError::Contended)
    }
}
