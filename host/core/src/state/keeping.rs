//! The part of applying a batch that [keeps](crate::kept) its frames for subscribers, and deletes
//! the kept frames that the program has released.
//!
//! *Kept frames* are accepted writes that checkpoints store for subscribers that lag behind the
//! log. A *release* is a frame that deletes them up to a position. A *slot* is a frame's number in
//! its batch.

use quorate_replicator::{BatchFrame, Frame, Position};
use quorate_storage::Index;

use super::GroupState;
use crate::kept::release::{ReleaseRefusal, released_by};
use crate::kept::{KeptFrames, Place};
use crate::legacy;

impl GroupState {
    /// Returns whether the state machine [asks to keep
    /// frames](quorate_replicator::StateMachine::keeps_frames). The group keeps them only from
    /// protocol version 7 on.
    pub(crate) const fn keeps_frames(&self) -> bool {
        self.keeps_frames
    }

    /// Returns the index and slot after which all frames are kept, or `None` if the group keeps
    /// none.
    pub(crate) fn kept_after(&self) -> Option<Place> {
        self.kept.as_ref().map(|kept| kept.marker.after)
    }

    pub(crate) fn kept_bytes(&self) -> u64 {
        self.kept.as_ref().map_or(0, |kept| kept.bytes())
    }

    /// Starts keeping frames, if the state machine asks for that and the current batch has raised
    /// the protocol version far enough.
    #[inline]
    pub(super) fn begin_keeping(&mut self) {
        if self.keeps_frames && self.kept.is_none() && !legacy::lacks_kept_frames(self.protocol) {
            self.kept = Some(Box::new(KeptFrames::new(self.accepted)));
        }
    }

    /// Returns whether `frame` is a release, and this group keeps frames to release.
    pub(super) fn is_release(&self, frame: &Frame) -> bool {
        self.kept.is_some() && released_by(frame).is_some()
    }

    /// Validates `frame` if it is a *release*: a request to delete the frames that the group keeps
    /// for subscribers, up to a position. Ordinary frames always pass.
    #[inline]
    pub(super) fn check_if_release(&self, frame: &Frame) -> Result<(), ReleaseRefusal> {
        let Some(position) = self.keeps_frames.then(|| released_by(frame)).flatten() else {
            return Ok(());
        };
        match self.kept {
            None => Err(ReleaseRefusal::NotKeeping),
            Some(_) => self.check_release(position),
        }
    }

    /// Checks that a release may name `position`: it is in this group, has been applied, and is not
    /// in a part of the history that a restore has discarded.
    pub(crate) fn check_release(&self, position: Position) -> Result<(), ReleaseRefusal> {
        let is_reached = position.group == self.group && position.index <= self.applied();
        let place = self.place_of(position).filter(|_| is_reached);
        place.map(drop).ok_or(ReleaseRefusal::Unknown(position))
    }

    /// Stores the accepted (`fresh`) frames of the batch just applied, so that subscribers can read
    /// them after the log is trimmed.
    ///
    /// A *release* is a frame that asks to delete the stored frames up to a position. It is
    /// executed instead of stored. Returns the slots (numbers in the batch) of the releases.
    ///
    /// It does not keep frames that the state machine has *voided*, that is, hidden from
    /// subscribers.
    #[inline]
    pub(super) fn keep(&mut self, index: Index, fresh: &[BatchFrame]) -> Vec<u32> {
        let mut releases = Vec::new();
        let Some(kept) = &mut self.kept else { return releases };
        for (number, BatchFrame { slot, frame }) in fresh.iter().enumerate() {
            match released_by(frame) {
                Some(position) => {
                    kept.release(position);
                    releases.push(*slot);
                }
                // `voids` has indexes into `fresh`, not slots.
                None if self.outcomes.voids().binary_search(&number).is_ok() => {}
                None => kept.push((index, *slot), frame),
            }
        }
        releases
    }
}
