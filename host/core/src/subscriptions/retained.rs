//! The part of the history that subscribers can still read.
//!
//! That is the retained log and, if the state machine asks for them, the *kept* frames that the
//! checkpoint stores. A *slot* is a frame's number in its batch, and the slot `u32::MAX` stands for
//! the end of the batch.

use bytes::Bytes;
use quorate_driver_api::{BatchError, DecodedBatch};
use quorate_replicator::planted;
use quorate_replicator::{Accepted, Cursor, Position, SubscribeError};
use quorate_storage::{Body, Entry, Index};

use crate::kept::Place;
use crate::log::progress::LogProgress;
use crate::state::GroupState;
use crate::subscriptions::output::SubscriptionEndReason;

/// What subscribers can still read: the retained log, and the frames kept in the checkpoint.
#[derive(Debug)]
pub(crate) struct Retained<'a> {
    pub(crate) state: &'a GroupState,
    pub(crate) log: &'a LogProgress,
    /// The index of the newest stored checkpoint, or 0 if there is none.
    pub(crate) checkpoint: Index,
}

/// An entry of the log whose batch cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} of the log cannot be read: {source}")]
pub(crate) struct UnreadableEntry {
    index: Index,
    source: BatchError,
}

impl Retained<'_> {
    /// Returns the index and slot after which a subscription from `from` starts.
    ///
    /// Fails if the cursor is ahead of this node, or its next frames are gone.
    ///
    /// The state machine marks some frames as *void*, such as refused commands, to hide them from
    /// subscribers. An old checkpoint may lack these marks. With `needs_void_marks`, batches whose
    /// marks may be missing count as gone.
    pub(super) fn start(
        &self,
        from: &Cursor,
        needs_void_marks: bool,
    ) -> Result<(Index, u32), SubscribeError> {
        let reached = self.state.position();
        let cursor = match from.position(reached.group) {
            None if from.is_from_now() => (reached.index, u32::MAX),
            // Start before the first batch, whose index is 1.
            None | Some(Position { epoch: 0, index: 0, .. }) => (0, u32::MAX),
            Some(asked) if (asked.epoch, asked.index) > (reached.epoch, reached.index) => {
                return Err(SubscribeError::Ahead { asked, reached });
            }
            Some(asked) => self.state.place_of(asked).ok_or_else(|| self.compacted())?,
        };
        planted!(GivenAgain, cursor = (cursor.0.saturating_sub(1), cursor.1));
        // The slot `u32::MAX` stands for the end of a batch.
        let is_readable = |(index, slot): &(Index, u32)| {
            let first_wanted = if *slot == u32::MAX { index + 1 } else { *index };
            (first_wanted >= self.log.first() || first_wanted > reached.index)
                && (!needs_void_marks || self.state.knows_voids_from(first_wanted))
        };
        // A subscriber does not need the batches that had no accepted frames.
        let starts = [cursor, self.state.skip_frameless(cursor)];
        match starts.into_iter().find(is_readable) {
            Some(start) => Ok(start),
            // The log lacks the next frames, but the checkpoint keeps them.
            None if self.kept_after().is_some_and(|after| cursor >= after) => Ok(cursor),
            None => Err(self.compacted()),
        }
    }

    /// Returns the index and slot after which every frame is in the checkpoint or in the log.
    fn kept_after(&self) -> Option<Place> {
        self.state.kept_after().filter(|_| self.has_kept())
    }

    /// Returns whether to read the checkpoint for a subscriber whose next batch is trimmed from the
    /// log.
    ///
    /// Below protocol version 7 the checkpoint has no frames. It can still show that the trimmed
    /// batches had no frame that the subscriber lacks.
    pub(super) const fn has_kept(&self) -> bool {
        self.state.keeps_frames() && self.checkpoint > 0
    }

    /// Returns whether the log has been reset to a snapshot that the state has not restored yet.
    pub(super) const fn awaits_snapshot(&self) -> bool {
        self.log.is_installing() || self.log.first() > self.state.applied() + 1
    }

    /// Returns the reason for ending a subscription whose next frames are gone. It says where the
    /// subscriber can start again.
    pub(super) fn end_as_compacted(&self) -> SubscriptionEndReason {
        let (oldest, snapshot) = self.oldest();
        SubscriptionEndReason::Compacted { oldest, snapshot }
    }

    fn compacted(&self) -> SubscribeError {
        let (oldest, snapshot) = self.oldest();
        SubscribeError::Compacted { oldest, snapshot }
    }

    /// Returns where a subscriber can resume if its frames are gone: at the oldest frame that this
    /// node still has, or after loading the state of the newest checkpoint.
    ///
    /// The second position is `None` if there is no checkpoint, or if the group is stateless, so
    /// that its checkpoint has only frames.
    fn oldest(&self) -> (Position, Option<Position>) {
        let has_state = self.checkpoint > 0 && !self.state.keeps_frames();
        let snapshot = has_state.then(|| self.state.position_of(self.checkpoint, u32::MAX));
        let first = self.log.first().min(self.kept_after().map_or(Index::MAX, |it| it.0 + 1));
        planted!(SentOnTooFar, first = first.max(self.checkpoint));
        (self.state.position_at((first, 0)), snapshot)
    }

    /// Returns the accepted frames of each entry that was read from the log.
    pub(super) fn batches(
        &self,
        entries: Vec<(Entry, Bytes)>,
    ) -> Result<Vec<(Index, Vec<Accepted>)>, UnreadableEntry> {
        let decided = entries.into_iter().map(|(entry, _)| self.log.decided_entry(entry));
        decided.map(|entry| Ok((entry.index, self.accepted(&entry)?))).collect()
    }

    fn accepted(&self, entry: &Entry) -> Result<Vec<Accepted>, UnreadableEntry> {
        let Body::Frames(bytes) = &entry.body else { return Ok(Vec::new()) };
        let batch = DecodedBatch::decode(bytes)
            .map_err(|source| UnreadableEntry { index: entry.index, source })?;
        let omitted = self.state.omitted(entry.index);
        let frames =
            (0..).zip(batch.frames).filter(|(slot, _)| omitted.binary_search(slot).is_err());
        Ok(frames
            .map(|(slot, frame)| Accepted {
                position: self.state.position_of(entry.index, slot),
                frame,
            })
            .collect())
    }
}
