//! Delivery of accepted frames to subscribers.
//!
//! A subscriber receives the next chunk only after handling the previous one. The core therefore
//! keeps only a cursor for a stalled subscriber. When it resumes, it is served from the recent
//! batches in memory or from the log.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_replicator::planted;
use quorate_replicator::{Accepted, GroupId, Position, Scope};
use quorate_storage::Index;

use crate::hashed_frame::cost;

/// Identifies a subscription within one core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriptionId(pub u64);

/// Frames for one subscriber, to be handled in one call.
#[derive(Debug)]
pub struct Chunk {
    /// The receiving subscription.
    pub subscription: SubscriptionId,
    /// Accepted frames in its scope, in order; empty if there were none up to `reached`.
    pub frames: Vec<Accepted>,
    /// The position that the subscriber has reached once it has handled `frames`.
    pub reached: Position,
}

/// Why the core ended a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionEndReason {
    /// The next frames have been trimmed from the log.
    Compacted {
        /// The oldest frame that can still be read.
        oldest: Position,
        /// The newest checkpoint.
        snapshot: Option<Position>,
    },
    /// A fault stopped the group permanently.
    Faulted {
        /// The cause, and how to fix it.
        cause: String,
    },
}

/// Maximum number of frames per chunk.
const CHUNK_FRAMES_MAX: usize = 4096;

/// Maximum bytes of accepted frames cached for subscribers that keep up.
const RECENT_BYTES_MAX: usize = 8 << 20;

/// The cache overhead per batch, which bounds the number of cached batches without frames.
const BATCH_BYTES: usize = 128;

/// Maximum bytes per log read of a subscription.
pub(crate) const FETCH_BYTES: usize = 1 << 20;

#[derive(Debug)]
struct Subscriber {
    scope: Scope,
    /// The index and slot up to which frames have been delivered.
    cursor: (Index, u32),
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The subscriber has handled all delivered chunks.
    Ready,
    /// A chunk is being handled.
    Handling,
    /// A log read is in progress.
    Fetching,
}

/// The accepted frames of one batch.
type Batch = Arc<Vec<Accepted>>;

#[derive(Debug)]
pub(crate) struct Subscriptions {
    group: GroupId,
    subscribers: BTreeMap<SubscriptionId, Subscriber>,
    next: u64,
    /// The newest consecutive batches, cached while there are subscribers.
    recent: VecDeque<(Index, Batch, usize)>,
    recent_bytes: usize,
}

/// The next action for a ready subscription.
#[derive(Debug)]
pub(crate) enum Next {
    /// Deliver this chunk.
    Chunk(Chunk),
    /// Read this half-open range of the log.
    Fetch(SubscriptionId, Index, Index),
}

impl Subscriptions {
    pub(crate) const fn new(group: GroupId) -> Self {
        Self {
            group,
            subscribers: BTreeMap::new(),
            next: 1,
            recent: VecDeque::new(),
            recent_bytes: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.subscribers.len()
    }

    /// Returns whether there are no subscriptions.
    pub(crate) fn is_empty(&self) -> bool {
        self.subscribers.is_empty()
    }

    /// Adds a subscription that starts after the given index and slot.
    pub(crate) fn add(&mut self, scope: Scope, cursor: (Index, u32)) -> SubscriptionId {
        let id = SubscriptionId(self.next);
        self.next += 1;
        self.subscribers.insert(id, Subscriber { scope, cursor, state: State::Ready });
        id
    }

    pub(crate) fn remove(&mut self, id: SubscriptionId) {
        self.subscribers.remove(&id);
        if self.subscribers.is_empty() {
            self.recent.clear();
            self.recent_bytes = 0;
        }
    }

    /// Records that the subscriber has handled its chunk.
    pub(crate) fn handled(&mut self, id: SubscriptionId) {
        if let Some(subscriber) = self.subscribers.get_mut(&id) {
            assert_eq!(subscriber.state, State::Handling, "one chunk at a time");
            subscriber.state = State::Ready;
        }
    }

    /// Caches an applied batch.
    pub(crate) fn applied(&mut self, index: Index, accepted: Vec<Accepted>) {
        let frames = accepted.iter().map(|accepted| cost(&accepted.frame));
        let bytes = BATCH_BYTES + frames.sum::<usize>();
        self.recent_bytes += bytes;
        self.recent.push_back((index, Arc::new(accepted), bytes));
        while self.recent_bytes > RECENT_BYTES_MAX && self.recent.len() > 1 {
            let (.., bytes) = self.recent.pop_front().expect("the cache is not empty");
            self.recent_bytes -= bytes;
        }
    }

    /// Clears the cache when a snapshot replaces batches that were never applied locally.
    pub(crate) fn gap(&mut self) {
        planted!(SubscriptionGap, return);
        self.recent.clear();
        self.recent_bytes = 0;
    }

    /// Returns the next action for each ready subscription that is behind `applied`.
    pub(crate) fn next(&mut self, epoch: u32, applied: Index) -> Vec<Next> {
        let first_recent = self.recent.front().map(|(index, ..)| *index);
        let (group, recent) = (self.group, &self.recent);
        let mut next = Vec::new();
        for (id, subscriber) in &mut self.subscribers {
            if subscriber.state != State::Ready || subscriber.cursor >= (applied, u32::MAX) {
                continue;
            }
            // Reread a partly delivered batch. Its delivered frames are filtered out later.
            let from = if subscriber.cursor.1 == u32::MAX {
                subscriber.cursor.0 + 1
            } else {
                subscriber.cursor.0.max(1)
            };
            let Some(first) = first_recent.filter(|first| *first <= from) else {
                subscriber.state = State::Fetching;
                let until = first_recent.map_or(applied + 1, |first| first.min(applied + 1));
                next.push(Next::Fetch(*id, from, until));
                continue;
            };
            let skip = usize::try_from(from - first).expect("recent batches are in memory");
            let batches = recent.iter().skip(skip).map(|(index, batch, _)| (*index, &batch[..]));
            next.extend(subscriber.take(*id, group, epoch, batches).map(Next::Chunk));
        }
        next
    }

    /// Returns a subscription's next chunk from batches that were read from the log.
    pub(crate) fn fetched(
        &mut self,
        id: SubscriptionId,
        epoch: u32,
        batches: &[(Index, Vec<Accepted>)],
    ) -> Option<Chunk> {
        let subscriber = self.subscribers.get_mut(&id)?;
        assert_eq!(subscriber.state, State::Fetching, "a fetch is in progress");
        subscriber.state = State::Ready;
        let batches = batches.iter().map(|(index, batch)| (*index, &batch[..]));
        subscriber.take(id, self.group, epoch, batches)
    }

    /// Removes all subscriptions and returns their ids.
    pub(crate) fn end(&mut self) -> Vec<SubscriptionId> {
        self.recent.clear();
        self.recent_bytes = 0;
        std::mem::take(&mut self.subscribers).into_keys().collect()
    }
}

impl Subscriber {
    /// Returns the next chunk from `batches`, which start at or before the first undelivered one.
    fn take<'a>(
        &mut self,
        id: SubscriptionId,
        group: GroupId,
        epoch: u32,
        batches: impl Iterator<Item = (Index, &'a [Accepted])>,
    ) -> Option<Chunk> {
        let mut frames = Vec::new();
        let before = self.cursor;
        for (index, batch) in batches {
            // Never split a batch. A single batch always fits in a chunk.
            if frames.len() + batch.len() > CHUNK_FRAMES_MAX && !frames.is_empty() {
                break;
            }
            let wanted = batch.iter().filter(|accepted| {
                (index, accepted.position.slot) > before
                    && self.scope.holds(group, &accepted.frame.shard)
            });
            frames.extend(wanted.cloned());
            self.cursor = (index, u32::MAX);
        }
        if self.cursor == before {
            return None;
        }
        if !frames.is_empty() {
            self.state = State::Handling;
        }
        let reached = Position { group, epoch, index: self.cursor.0, slot: u32::MAX };
        Some(Chunk { subscription: id, frames, reached })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An otherwise idle group may keep deciding empty batches to meet deadlines.
    #[test]
    fn cache_of_empty_batches_is_bounded() {
        let mut subscriptions = Subscriptions::new(GroupId::new(0));
        for index in 1..=1_000_000 {
            subscriptions.applied(index, Vec::new());
        }
        let kept = subscriptions.recent.len();
        assert!((1000..100_000).contains(&kept), "{kept}");
    }
}
