//! After each batch, adopts the [results](super::results) of the previous build, or collects the
//! results of this build.
//!
//! *Results* are the values of replicated types that a single node records, so that a new build
//! cannot recompute them differently. A *step* is one call of the application's code, such as a
//! command. The *shell* is the part of the node that does the I/O.

use super::GroupState;
use super::apply::ApplyError;
use super::results::{Recorder, Results};

impl GroupState {
    /// Finishes a batch. On a node without peers, returns the *results* to save: the values that
    /// commands have changed since the last checkpoint.
    ///
    /// During the replay at startup, changed code could compute other values than clients have
    /// seen. This therefore replaces them with the results that the previous build saved. It fails
    /// if the batch has run application code (a *step*) whose values may differ and were not saved.
    #[inline]
    pub(crate) fn end_batch(&mut self) -> Result<Option<Box<Results>>, ApplyError> {
        let Some(past) = self.recorder.past.as_ref() else { return Ok(None) };
        let (index, history) = (self.history.index(), self.history.hash());
        let Some(application) = self.machine.application() else { return Ok(None) };
        // `past.end` is the end of the log at startup, so a later batch runs for the first time.
        // `replayable` has the batches that are safe to run again, such as those with saved
        // results.
        let may_step = index > past.end || past.replayable.contains(&index);
        if !may_step && application.last_step() == index {
            let steps = application.steps_in(index..=index).unwrap_or_default();
            return Err(ApplyError::OtherBuild { steps });
        }
        // `taken` has the saved results. Adopt them at the index at which they were saved. The
        // history hash must be the same as then, which shows that all replies so far are the same.
        match past.taken.clone().filter(|taken| taken.index == index) {
            Some(taken) if taken.history != history => {
                // Record the difference. That fails a normal start, whereas a recovery continues.
                let goes_on = self.depart(index, &taken.history);
                goes_on.then_some(()).ok_or(ApplyError::OtherHistory { index, at: index })?;
            }
            Some(taken) if !taken.values.is_empty() => {
                application.take_results(&taken.values).map_err(ApplyError::ResultsNotTaken)?;
            }
            _ => {}
        }
        Ok(self.new_results())
    }

    /// Returns the *results* to save: the values that commands have changed since the last
    /// checkpoint. A node without peers saves them, so that a restart with changed code gets the
    /// same values.
    ///
    /// Returns `None` if no application code has run since the last call, during the replay at
    /// startup, and on a node with peers.
    pub(crate) fn new_results(&mut self) -> Option<Box<Results>> {
        let (index, Recorder { past, checkpoint, recorded }) = (self.applied(), &mut self.recorder);
        // `checkpoint` is `None` on a node with peers, and the replay lasts until `past.end`.
        let checkpoint = checkpoint.filter(|_| past.as_ref().is_some_and(|it| index >= it.end))?;
        let application = self.machine.application()?;
        let last_step = Some(application.last_step());
        (std::mem::replace(recorded, last_step) != last_step).then(|| {
            let (base, values) = application.results(checkpoint);
            Box::new(Results { index, base, history: self.history.hash(), values: values.into() })
        })
    }
}
