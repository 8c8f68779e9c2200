//! Leaves out the steps that the members have agreed to skip.

use quorate_replicator::RestoreError;
use quorate_replicator::application::{Application, Step};
use quorate_storage::{CheckpointMeta, Index};

use super::origin::Origin;
use super::skip::Skip;
use super::{FIRST_EPOCH, GroupState};
use crate::checkpoints::recovered::RecoveredCheckpoint;

impl GroupState {
    pub(crate) fn application(&mut self) -> Option<&mut dyn Application> {
        self.machine.application()
    }

    /// After a panic at `index`, returns the step that panicked, and a description.
    pub(crate) fn take_culprit(&mut self, index: Index) -> Option<(Skip, String)> {
        let culprit = self.application()?.take_culprit()?;
        let slot = if let Step::Frame(slot) = culprit.step { slot } else { u32::MAX };
        Some((
            Skip { position: self.position_of(index, slot), step: culprit.step },
            culprit.description,
        ))
    }

    /// Passes the skipped deadlines of a batch to the machine, and returns its skipped slots.
    #[cold]
    pub(super) fn begin_skips(&mut self, index: Index) -> Vec<u32> {
        let mut slots = Vec::new();
        for skip in self.skipped_steps.iter().filter(|skip| skip.position.index == index) {
            match &skip.step {
                Step::Frame(slot) => slots.push(*slot),
                Step::Value(name) => {
                    self.machine.application().into_iter().for_each(|it| it.skip(name))
                }
            }
        }
        slots
    }

    /// Keeps the pairs of the empty machine, if a skip could need them.
    pub(crate) fn keep_origin(&mut self) {
        if self.application().is_some() && !self.has_database() {
            self.origin = Origin::new(self.machine.begin_checkpoint());
        }
    }

    /// Restores the state before the first batch.
    pub(crate) fn restore_origin(&mut self) -> Result<(), RestoreError> {
        let first = Self::new(self.group, FIRST_EPOCH, self.stand_in(), self.sessions.limits());
        let meta =
            CheckpointMeta { position: first.metadata().into(), ..RecoveredCheckpoint::NOTHING };
        self.restore(RecoveredCheckpoint::listed(meta, self.origin.sorted(), Vec::new()).stored())?;
        self.origin.is_unstored = true;
        Ok(())
    }
}
