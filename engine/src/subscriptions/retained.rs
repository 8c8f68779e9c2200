//! The part of the history that subscribers can still read.

use bytes::Bytes;
use quorate_driver_api::DecodedBatch;
use quorate_replicator::planted;
use quorate_replicator::{Accepted, Cursor, Position, SubscribeError};
use quorate_storage::{Body, Entry, Index};

use crate::log::progress::LogProgress;
use crate::state::GroupState;

/// A view of the retained log.
#[derive(Debug)]
pub(crate) struct Retained<'a> {
    pub(crate) state: &'a GroupState,
    pub(crate) log: &'a LogProgress,
    /// The index of the newest stored checkpoint, or 0 if there is none.
    pub(crate) checkpoint: Index,
}

impl Retained<'_> {
    /// Returns the index and slot after which a subscription from `from` starts.
    pub(super) fn start(
        &self,
        from: &Cursor,
        needs_void_marks: bool,
    ) -> Result<(Index, u32), SubscribeError> {
        let reached = self.state.position();
        let cursor = match from.position(reached.group) {
            None if from.is_from_now() => (reached.index, u32::MAX),
            None | Some(Position { epoch: 0, index: 0, .. }) => (0, u32::MAX),
            Some(asked) if (asked.epoch, asked.index) > (reached.epoch, reached.index) => {
                return Err(SubscribeError::Ahead { asked, reached });
            }
            Some(asked) if asked.epoch < reached.epoch => {
                self.state.resume_point(asked).ok_or_else(|| self.compacted())?
            }
            Some(asked) => (asked.index, asked.slot),
        };
        planted!(GivenAgain, cursor = (cursor.0.saturating_sub(1), cursor.1));
        let is_readable = |(index, slot): &(Index, u32)| {
            let first_wanted = if *slot == u32::MAX { index + 1 } else { *index };
            (first_wanted >= self.log.first() || first_wanted > reached.index)
                && (!needs_void_marks || self.state.knows_voids_from(first_wanted))
        };
        // A subscriber does not need the batches that had no accepted frames.
        let starts = [cursor, self.state.skip_frameless(cursor)];
        starts.into_iter().find(is_readable).ok_or_else(|| self.compacted())
    }

    fn compacted(&self) -> SubscribeError {
        let (oldest, snapshot) = self.oldest();
        SubscribeError::Compacted { oldest, snapshot }
    }

    /// Returns the oldest readable position, and the position of the newest checkpoint.
    pub(super) fn oldest(&self) -> (Position, Option<Position>) {
        let snapshot =
            (self.checkpoint > 0).then(|| self.state.position_of(self.checkpoint, u32::MAX));
        let first = self.log.first();
        planted!(SentOnTooFar, first = first.max(self.checkpoint));
        (self.state.position_of(first, 0), snapshot)
    }

    /// Returns the accepted frames of each entry that was read from the log.
    pub(super) fn batches(
        &self,
        entries: Vec<(Entry, Bytes)>,
    ) -> Result<Vec<(Index, Vec<Accepted>)>, String> {
        let decided = entries.into_iter().map(|(entry, _)| self.log.decided_entry(entry));
        decided.map(|entry| Ok((entry.index, self.accepted(&entry)?))).collect()
    }

    fn accepted(&self, entry: &Entry) -> Result<Vec<Accepted>, String> {
        let Body::Frames(bytes) = &entry.body else { return Ok(Vec::new()) };
        let batch = DecodedBatch::decode(bytes)
            .map_err(|error| format!("entry {} of the log cannot be read: {error}", entry.index))?;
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
