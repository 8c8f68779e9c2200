//! Lends the state machine and the sessions to a job on another thread.
//!
//! The lender keeps the position, the history hash and the omitted slots. With them, it goes on
//! serving status, read barriers and subscribers as of the last batch before the job.

use std::fmt::Debug;
use std::sync::Arc;

use quorate_driver_api::{BatchDecoder, DecodedBatch};
use quorate_replicator::{
    Batch, CheckpointPairs, CheckpointReader, Outcomes, RestoreError, Router, StateMachine,
};
use quorate_storage::{Body, Entry};

use super::GroupState;
use crate::state::history::History;

impl GroupState {
    /// Returns whether a job has the machine and the sessions.
    ///
    /// Checks of frames pass meanwhile, and must be repeated. Lookups of frames must wait.
    pub(crate) const fn is_lent(&self) -> bool {
        self.lent_sessions.is_some()
    }

    /// See [`StateMachine::may_block`].
    pub(crate) fn may_block(&self) -> bool {
        self.machine.may_block()
    }

    /// See [`StateMachine::checkpoint_may_block`].
    pub(crate) fn checkpoint_may_block(&self) -> bool {
        self.machine.checkpoint_may_block()
    }

    /// Decodes the batch of `entry` before it is applied, so that [`reserve`](Self::reserve) can
    /// ask the state machine whether the batch is slow enough to need its own thread.
    ///
    /// Returns `None` if the state machine never has slow batches, or if the entry has no readable
    /// batch. An unreadable batch is reported later, when the entry is applied.
    #[inline]
    pub(crate) fn preview(
        &self,
        entry: &Entry,
        decoder: &mut BatchDecoder,
    ) -> Option<DecodedBatch> {
        let Body::Frames(bytes) = &entry.body else { return None };
        self.machine.has_slow_batches().then(|| decoder.decode(bytes))?.ok()
    }

    /// Returns `Some` if the batch may be so slow that it needs its own thread. The job that
    /// applies the batch holds the returned guard. See [`StateMachine::reserve`].
    pub(crate) fn reserve(&self, batch: &DecodedBatch) -> Option<Box<dyn Debug + Send>> {
        self.machine.reserve(&batch.frames, batch.head.log_time)
    }

    /// Returns the state for a job. It has only the omitted slots that the job adds.
    pub(crate) fn lend(&mut self) -> Box<Self> {
        assert!(!self.is_lent(), "one job at a time");
        let absent = self.stand_in();
        let lender = Self {
            protocol: self.protocol,
            began: self.began.clone(),
            timeline: self.timeline,
            history_id: self.history_id,
            log_time: self.log_time,
            bytes: self.bytes,
            witnessed: self.witnessed,
            history: History::new(self.applied(), self.history.hash()),
            accepted: self.accepted,
            keeps_frames: self.keeps_frames,
            kept: self.kept.as_ref().map(|kept| Box::new(kept.stand_in())),
            omissions: std::mem::take(&mut self.omissions),
            stale_omissions: self.stale_omissions.as_ref().map(|_| Vec::new()),
            lent_sessions: Some(self.sessions.len()),
            ..Self::new(self.group, self.epoch, absent, self.sessions.limits())
        };
        Box::new(std::mem::replace(self, lender))
    }

    pub(super) fn stand_in(&self) -> Box<dyn StateMachine> {
        Box::new(Absent(self.machine.router()))
    }

    /// Continues with the state that a job has left.
    pub(crate) fn take_back(&mut self, lent: Self) {
        let lender = std::mem::replace(self, lent);
        // `append` would take time for each of the lender's entries.
        let added = std::mem::replace(&mut self.omissions, lender.omissions);
        self.omissions.extend(added);
        if let Some(stale) = &mut self.stale_omissions {
            stale.extend(lender.stale_omissions.into_iter().flatten());
        }
    }
}

/// Stands in for a machine that is lent. It accepts every frame, and has no deadline.
#[derive(Debug)]
struct Absent(Option<Arc<dyn Router>>);

impl StateMachine for Absent {
    fn apply(&mut self, _: &Batch<'_>, _: &mut Outcomes) {
        unreachable!("a job has the machine")
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        unreachable!("a job has the machine")
    }

    fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        unreachable!("a job has the machine")
    }

    fn router(&self) -> Option<Arc<dyn Router>> {
        self.0.clone()
    }
}
