//! The part of applying a batch that [keeps](crate::kept) its frames, and obeys its releases.

use quorate_replicator::{BatchFrame, Frame, Position};
use quorate_storage::Index;

use super::GroupState;
use crate::kept::release::{ReleaseRefusal, released_by};
use crate::kept::{KeptFrames, Place};
use crate::legacy;

impl GroupState {
    /// See [`StateMachine::keeps_frames`](quorate_replicator::StateMachine::keeps_frames). The
    /// group does so only from protocol version 7 on.
    pub(crate) const fn keeps_frames(&self) -> bool {
        self.keeps_frames
    }

    /// Returns the place after which all frames are kept, if any are.
    pub(crate) fn kept_after(&self) -> Option<Place> {
        self.kept.as_ref().map(|kept| kept.marker.after)
    }

    pub(crate) fn kept_bytes(&self) -> u64 {
        self.kept.as_ref().map_or(0, |kept| kept.bytes())
    }

    /// Begins to keep frames, if the batch that is being applied has raised the version.
    #[inline]
    pub(super) fn begin_keeping(&mut self) {
        if self.keeps_frames && self.kept.is_none() && !legacy::lacks_kept_frames(self.protocol) {
            self.kept = Some(Box::new(KeptFrames::new(self.accepted)));
        }
    }

    /// Returns whether `frame` is a release that this group obeys.
    pub(super) fn is_release(&self, frame: &Frame) -> bool {
        self.kept.is_some() && released_by(frame).is_some()
    }

    /// Checks a frame that may be a release. Every other frame passes.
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

    /// Checks that this history contains a position that is to be released.
    pub(crate) fn check_release(&self, position: Position) -> Result<(), ReleaseRefusal> {
        let is_reached = position.group == self.group && position.index <= self.applied();
        let place = self.place_of(position).filter(|_| is_reached);
        place.map(drop).ok_or(ReleaseRefusal::Unknown(position))
    }

    /// Keeps the frames that the machine has just answered. Returns the slots of the releases.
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
                None if self.outcomes.voids().binary_search(&number).is_ok() => {}
                None => kept.push((index, *slot), frame),
            }
        }
        releases
    }
}
