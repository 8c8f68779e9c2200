//! Takes and records the [results](super::results) of steps, after each batch.

use super::GroupState;
use super::apply::ApplyError;
use super::results::{Recorder, Results};

impl GroupState {
    /// Checks the batch that was just applied against the past, and returns its results.
    #[inline]
    pub(crate) fn end_batch(&mut self) -> Result<Option<Box<Results>>, ApplyError> {
        let Some(past) = self.recorder.past.as_ref() else { return Ok(None) };
        let (index, history) = (self.history.index(), self.history.hash());
        let Some(application) = self.machine.application() else { return Ok(None) };
        let may_step = index > past.end || past.replayable.contains(&index);
        if !may_step && application.last_step() == index {
            let steps = application.steps_in(index..=index).unwrap_or_default();
            return Err(ApplyError::OtherBuild { steps });
        }
        match past.taken.clone().filter(|taken| taken.index == index) {
            Some(taken) if taken.history != history => {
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

    /// Returns the results, once the replay has ended, unless the shell has them.
    pub(crate) fn new_results(&mut self) -> Option<Box<Results>> {
        let (index, Recorder { past, checkpoint, recorded }) = (self.applied(), &mut self.recorder);
        let checkpoint = checkpoint.filter(|_| past.as_ref().is_some_and(|it| index >= it.end))?;
        let application = self.machine.application()?;
        let last_step = Some(application.last_step());
        (std::mem::replace(recorded, last_step) != last_step).then(|| {
            let (base, values) = application.results(checkpoint);
            Box::new(Results { index, base, history: self.history.hash(), values: values.into() })
        })
    }
}
