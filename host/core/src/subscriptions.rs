//! Delivery of accepted frames to subscribers.
//!
//! A subscriber receives the next chunk only after handling the previous one. The core therefore
//! keeps only a cursor for a stalled subscriber. When it resumes, it is served from the recent
//! batches in memory, from the log, or from the [frames in the checkpoint](crate::kept).
//!
//! A *chunk* is a list of frames for one subscriber. A *cursor* is the batch index and slot (number
//! in the batch) of the last frame delivered. The slot `u32::MAX` stands for the end of a batch.

pub(crate) mod output;
mod retained;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_replicator::{
    Accepted, BatchFrame, Cursor, GroupId, Position, Scope, SubscribeError, planted,
};
use quorate_storage::{Entry, Index};

use crate::effects::{Fetch, FetchFor, Fetched};
use crate::frames::hashed_frame::cost;
use crate::kept::reader::KeptRead;
use crate::kept::{KeptFrame, Place};
use crate::state::GroupState;
use crate::state::omissions::is_void;
use crate::subscriptions::output::{Chunk, SubscriptionEndReason, SubscriptionId};
use crate::subscriptions::retained::UnreadableEntry;
pub(crate) use retained::Retained;

/// Maximum number of frames per chunk.
const CHUNK_FRAMES_MAX: usize = 4096;

/// Maximum bytes of accepted frames and replies cached for subscribers that keep up.
const RECENT_BYTES_MAX: usize = 8 << 20;

/// The cache overhead per batch, which bounds the number of cached batches without frames.
const BATCH_BYTES: usize = 128;

/// Maximum bytes per log read of a subscription.
const FETCH_BYTES: usize = 1 << 20;

#[derive(Debug)]
struct Subscriber {
    scope: Scope,
    /// The index and slot up to which frames have been delivered.
    cursor: Place,
    state: SubscriberState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SubscriberState {
    /// The subscription began later than its cursor, and must report that in an empty chunk.
    Advanced,
    /// The subscriber has handled all delivered chunks.
    Ready,
    /// Like `Ready`, but the next frames are trimmed from the log, and must be read from the
    /// checkpoint.
    Behind,
    /// A chunk is being handled.
    Handling,
    /// A read is in progress.
    Fetching,
    /// The log was reset for a snapshot. The subscriber is sent to it once it is installed.
    AwaitingSnapshot,
}

/// A batch in the cache.
#[derive(Debug)]
struct Cached {
    index: Index,
    accepted: Vec<Accepted>,
    /// One for each accepted frame.
    replies: Vec<Bytes>,
    /// See [`is_void`].
    omitted: Vec<u32>,
    bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Subscriptions {
    group: GroupId,
    subscribers: BTreeMap<SubscriptionId, Subscriber>,
    next: u64,
    /// The newest consecutive batches, cached while there are subscribers.
    recent: VecDeque<Cached>,
    recent_bytes: usize,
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

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.subscribers.is_empty()
    }

    /// Adds a subscription, unless the frames after `from` are unavailable.
    pub(crate) fn add(
        &mut self,
        (scope, needs_void_marks): (Scope, bool),
        from: &Cursor,
        retained: &Retained<'_>,
    ) -> Result<SubscriptionId, SubscribeError> {
        let cursor = retained.start(from, needs_void_marks)?;
        let id = SubscriptionId(self.next);
        self.next += 1;
        let is_advanced = match from.position(self.group) {
            Some(asked) => cursor > (asked.index, asked.slot),
            None => cursor.0 > 0 && !from.is_from_now(),
        };
        let state = if is_advanced { SubscriberState::Advanced } else { SubscriberState::Ready };
        self.subscribers.insert(id, Subscriber { scope, cursor, state });
        Ok(id)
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
            assert_eq!(subscriber.state, SubscriberState::Handling, "one chunk at a time");
            subscriber.state = SubscriberState::Ready;
        }
    }

    /// Caches the frames accepted in the batch that ends at `end`, if there are subscribers.
    pub(crate) fn applied(
        &mut self,
        end: Position,
        accepted: &mut Vec<BatchFrame>,
        replies: Vec<Bytes>,
        state: &GroupState,
    ) {
        if self.subscribers.is_empty() {
            return;
        }
        let accepted = accepted.drain(..).map(|BatchFrame { slot, frame }| Accepted {
            position: Position { slot, ..end },
            frame,
        });
        self.cache(end.index, accepted.collect(), replies, state.omitted(end.index).to_vec());
    }

    fn cache(
        &mut self,
        index: Index,
        accepted: Vec<Accepted>,
        replies: Vec<Bytes>,
        omitted: Vec<u32>,
    ) {
        let frames = accepted.iter().map(|accepted| cost(&accepted.frame));
        let reply_bytes = replies.iter().map(|reply| size_of::<Bytes>() + reply.len());
        let bytes =
            BATCH_BYTES + size_of_val(&omitted[..]) + frames.chain(reply_bytes).sum::<usize>();
        self.recent_bytes += bytes;
        self.recent.push_back(Cached { index, accepted, replies, omitted, bytes });
        while self.recent_bytes > RECENT_BYTES_MAX && self.recent.len() > 1 {
            self.recent_bytes -= self.recent.pop_front().expect("the cache is not empty").bytes;
        }
    }

    /// Returns the replies to `frames`, if all of them are in the cache.
    pub(crate) fn replies(&self, frames: &[Accepted]) -> Option<Vec<Bytes>> {
        let first = self.recent.front()?.index;
        let reply = |Accepted { position, .. }: &Accepted| {
            let offset = usize::try_from(position.index.checked_sub(first)?).ok()?;
            let batch = self.recent.get(offset)?;
            let found = batch.accepted.binary_search_by_key(&position.slot, |it| it.position.slot);
            Some(batch.replies[found.ok()?].clone())
        };
        frames.iter().map(reply).collect()
    }

    /// Clears the cache when a snapshot replaces batches that were never applied locally.
    pub(crate) fn gap(&mut self) {
        let subscribers = self.subscribers.values_mut();
        for subscriber in subscribers.filter(|it| it.state == SubscriberState::AwaitingSnapshot) {
            subscriber.state = SubscriberState::Ready;
        }
        planted!(SubscriptionGap, return);
        self.recent.clear();
        self.recent_bytes = 0;
    }

    /// Gives each ready subscriber its next chunk, or starts a read for it.
    pub(crate) fn serve(
        &mut self,
        retained: &Retained<'_>,
        chunks: &mut Vec<Chunk>,
        fetches: &mut Vec<Fetch>,
    ) {
        // A subscriber is ready again at once after a chunk without frames.
        while !self.subscribers.is_empty() {
            let before = (chunks.len(), fetches.len());
            self.serve_once(retained, chunks, fetches);
            if (chunks.len(), fetches.len()) == before {
                break;
            }
        }
    }

    /// Serves each subscriber that is ready for more frames. If its next batch is in memory, it
    /// gets a chunk in `chunks`. Otherwise a disk read is requested in `fetches`.
    fn serve_once(
        &mut self,
        retained: &Retained<'_>,
        chunks: &mut Vec<Chunk>,
        fetches: &mut Vec<Fetch>,
    ) {
        let Position { epoch, index: applied, .. } = retained.state.position();
        let first_recent = self.recent.front().map(|batch| batch.index);
        let (group, recent) = (self.group, &self.recent);
        for (id, subscriber) in &mut self.subscribers {
            // The subscription has started after the cursor that was asked for, because the batches
            // in between had no accepted frames. Report the new cursor with an empty chunk.
            if subscriber.state == SubscriberState::Advanced {
                subscriber.state = SubscriberState::Ready;
                let reached = retained.state.position_at(subscriber.cursor);
                chunks.push(Chunk { subscription: *id, frames: Vec::new(), reached });
            }
            // Skip a subscriber that is busy, or has all applied frames.
            if !matches!(subscriber.state, SubscriberState::Ready | SubscriberState::Behind)
                || subscriber.cursor >= (applied, u32::MAX)
            {
                continue;
            }
            // The cursor is a batch index and a slot, and the slot `u32::MAX` means that the whole
            // batch is delivered. Otherwise read the batch again; its delivered frames are filtered
            // out later.
            let from = if subscriber.cursor.1 == u32::MAX {
                subscriber.cursor.0 + 1
            } else {
                subscriber.cursor.0.max(1)
            };
            let Some(first) = first_recent.filter(|first| *first <= from) else {
                // The batch is not in memory. Read the frames that the checkpoint keeps if the log
                // has been trimmed past it, and read the log otherwise.
                let was = std::mem::replace(&mut subscriber.state, SubscriberState::Fetching);
                if was == SubscriberState::Behind
                    || from < retained.log.first() && retained.has_kept()
                {
                    let (index, slot) = subscriber.cursor;
                    let (reader, range) = (FetchFor::Kept(*id, slot), index..applied + 1);
                    fetches.push(Fetch { reader, range, bytes_max: FETCH_BYTES });
                    continue;
                }
                let until = first_recent.map_or(applied + 1, |first| first.min(applied + 1));
                let reader = FetchFor::Subscription(*id);
                fetches.push(Fetch { reader, range: from..until, bytes_max: FETCH_BYTES });
                continue;
            };
            subscriber.state = SubscriberState::Ready;
            let skip = usize::try_from(from - first).expect("recent batches are in memory");
            let batches =
                recent.iter().skip(skip).map(|it| (it.index, &it.accepted[..], &it.omitted[..]));
            chunks.extend(subscriber.take(*id, group, epoch, batches));
        }
    }

    /// Handles the result of a disk read for subscriber `id`. Pushes its next chunk to `chunks`,
    /// or adds it to `ended` if its frames are gone.
    ///
    /// # Errors
    ///
    /// An entry cannot be decoded. The caller must stop the group.
    pub(crate) fn fetched(
        &mut self,
        id: SubscriptionId,
        fetched: Fetched,
        retained: &Retained<'_>,
        chunks: &mut Vec<Chunk>,
        ended: &mut Vec<(SubscriptionId, SubscriptionEndReason)>,
    ) -> Result<(), UnreadableEntry> {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return Ok(()) };
        assert_eq!(subscriber.state, SubscriberState::Fetching, "a fetch is in progress");
        subscriber.state = SubscriberState::Ready;
        let Position { epoch, index: applied, .. } = retained.state.position();
        // An entry that was trimmed during the read is unusable: the record of which of its frames
        // are hidden from subscribers is gone.
        let is_retained = |(entry, _): &(Entry, _)| entry.index >= retained.log.first();
        let mut end = None;
        match fetched {
            Fetched::Entries(entries) if entries.first().is_none_or(is_retained) => {
                let batches = retained.batches(entries)?;
                let batches = batches
                    .iter()
                    .map(|(index, batch)| (*index, &batch[..], retained.state.omitted(*index)));
                chunks.extend(subscriber.take(id, self.group, epoch, batches));
            }
            // The log starts beyond the state, so it has been reset for a snapshot.
            Fetched::Trimmed(first) if first > applied + 1 => {
                subscriber.state = SubscriberState::AwaitingSnapshot;
            }
            // The log lacks the frames, but the checkpoint may keep them. Read it next.
            Fetched::Entries(_) | Fetched::Trimmed(_) if retained.has_kept() => {
                subscriber.state = SubscriberState::Behind;
            }
            Fetched::Entries(_) | Fetched::Trimmed(_) => end = Some(retained.end_as_compacted()),
            // The read has found a snapshot that is already on disk, but not yet restored into the
            // state.
            Fetched::Kept(Ok(read)) if read.checkpoint > applied => {
                subscriber.state = SubscriberState::AwaitingSnapshot;
            }
            Fetched::Kept(Ok(KeptRead { next: Some((frames, reached)), .. }))
                if reached > subscriber.cursor =>
            {
                chunks.push(subscriber.take_kept(id, frames, reached, retained.state));
            }
            Fetched::Kept(Ok(_)) if retained.awaits_snapshot() => {
                subscriber.state = SubscriberState::AwaitingSnapshot;
            }
            // A newer checkpoint was stored during the read, so the subscriber tries again.
            Fetched::Kept(Ok(read)) if read.checkpoint < retained.checkpoint => {}
            Fetched::Kept(Ok(_)) => end = Some(retained.end_as_compacted()),
            Fetched::Kept(Err(error)) => {
                let cause = format!(
                    "the frames in the checkpoint cannot be read: {error}; subscribe on another \
                     node, and see the status of this one"
                );
                end = Some(SubscriptionEndReason::Faulted { cause });
            }
        }
        if let Some(reason) = end {
            self.remove(id);
            ended.push((id, reason));
        }
        Ok(())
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
        batches: impl Iterator<Item = (Index, &'a [Accepted], &'a [u32])>,
    ) -> Option<Chunk> {
        let mut frames = Vec::new();
        let before = self.cursor;
        for (index, batch, omitted) in batches {
            // Never split a batch. A single batch always fits in a chunk.
            if frames.len() + batch.len() > CHUNK_FRAMES_MAX && !frames.is_empty() {
                break;
            }
            let wanted = batch.iter().filter(|accepted| {
                (index, accepted.position.slot) > before
                    && self.scope.holds(group, &accepted.frame.shard)
                    && !is_void(omitted, accepted.position.slot)
            });
            frames.extend(wanted.cloned());
            self.cursor = (index, u32::MAX);
        }
        if self.cursor == before {
            return None;
        }
        if !frames.is_empty() {
            self.state = SubscriberState::Handling;
        }
        let reached = Position { group, epoch, index: self.cursor.0, slot: u32::MAX };
        Some(Chunk { subscription: id, frames, reached })
    }

    /// Returns the subscriber's next chunk of frames, when the log no longer has them.
    ///
    /// `kept` has the frames that were read from the checkpoint instead, up to the index and slot
    /// `reached`. The chunk has only those in the subscribed namespaces. The cursor advances to
    /// `reached`.
    fn take_kept(
        &mut self,
        id: SubscriptionId,
        kept: Vec<KeptFrame>,
        reached: Place,
        state: &GroupState,
    ) -> Chunk {
        let accepted =
            |(index, slot, frame)| Accepted { position: state.position_at((index, slot)), frame };
        let is_wanted = |it: &Accepted| self.scope.holds(it.position.group, &it.frame.shard);
        let frames = Vec::from_iter(kept.into_iter().map(accepted).filter(is_wanted));
        self.cursor = reached;
        planted!(LogResumesEarly, self.cursor = (reached.0, 0));
        // An empty chunk needs no handling, so the subscriber stays ready.
        if !frames.is_empty() {
            self.state = SubscriberState::Handling;
        }
        Chunk { subscription: id, frames, reached: state.position_at(reached) }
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
            subscriptions.cache(index, Vec::new(), Vec::new(), Vec::new());
        }
        let kept = subscriptions.recent.len();
        assert!((1000..100_000).contains(&kept), "{kept}");
    }
}
