//! Gives a state machine the timeline of a checkpoint, which only the host's metadata has.

use bytes::Bytes;
use quorate_replicator::{CheckpointReader, RestoreError, TimelineId};

pub(super) struct InTimeline<'a> {
    pub(super) pairs: &'a mut dyn CheckpointReader,
    pub(super) timeline: TimelineId,
}

impl CheckpointReader for InTimeline<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        self.pairs.next()
    }

    fn visit_pairs(
        &mut self,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Result<(), RestoreError>,
    ) -> Result<(), RestoreError> {
        self.pairs.visit_pairs(visit)
    }

    fn timeline(&self) -> TimelineId {
        self.timeline
    }
}
