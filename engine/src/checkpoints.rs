//! Takes checkpoints of the group state when [`Compaction`] schedules them.

use bytes::Bytes;
use quorate_driver_api::{Input, Now};
use quorate_replicator::AdminError;
use quorate_storage::Index;

use crate::compaction::{Compaction, Running};
use crate::completion::{Completion, ResponderId};
use crate::effects::CheckpointJob;
use crate::local_metadata::LocalMetadata;
use crate::state::{Extent, GroupState, StateCheckpoint};

#[derive(Debug)]
pub(crate) struct Checkpoints {
    pub(crate) schedule: Compaction,
    /// The mark that was delivered with the last applied index.
    mark: Bytes,
    requests: Vec<Request>,
}

/// A call that waits until a stored checkpoint covers `index`.
#[derive(Debug)]
struct Request {
    responder: ResponderId,
    index: Index,
    deadline: Now,
}

impl Checkpoints {
    pub(crate) const fn new(schedule: Compaction, mark: Bytes) -> Self {
        Self { schedule, mark, requests: Vec::new() }
    }

    /// Returns the index of the newest checkpoint on disk, or 0 if there is none.
    pub(crate) const fn on_disk(&self) -> Index {
        if self.schedule.stores() { self.schedule.stored() } else { 0 }
    }

    /// Adds a call that waits until a stored checkpoint covers the index `applied`.
    pub(crate) fn request(&mut self, responder: ResponderId, applied: Index, deadline: Now) {
        self.schedule.request(applied);
        self.requests.push(Request { responder, index: applied, deadline });
    }

    /// Completes the calls whose checkpoint is stored, or whose time is up.
    #[inline]
    pub(crate) fn answer(&mut self, now: Now, completed: &mut Vec<Completion>) {
        let stored = self.on_disk();
        self.requests.retain(|&Request { responder, index, deadline }| {
            let answer = if index <= stored {
                Ok(())
            } else if deadline <= now {
                let reason = format!("no stored checkpoint covers index {index} yet");
                Err(AdminError::Unfinished { reason })
            } else {
                return true;
            };
            completed.push(Completion::Admin(responder, answer));
            false
        });
    }

    /// Returns the earliest deadline of a call.
    pub(crate) fn deadline(&self) -> Option<Now> {
        self.requests.iter().map(|request| request.deadline).min()
    }

    /// Fails all calls, because the group has stopped.
    pub(crate) fn end(&mut self, error: &AdminError, completed: &mut Vec<Completion>) {
        let failed = |request: Request| Completion::Admin(request.responder, Err(error.clone()));
        completed.extend(self.requests.drain(..).map(failed));
    }

    /// Records the batch that advanced `state` from the extent `before`.
    pub(crate) fn applied(&mut self, now: Now, mark: Bytes, before: Extent, state: &GroupState) {
        self.mark = mark;
        self.schedule.applied(state.applied(), before, state.extent(), now);
    }

    /// Records that a snapshot replaced all entries up to `index`.
    pub(crate) fn installed(&mut self, now: Now, index: Index, mark: Bytes) {
        self.mark = mark;
        self.schedule.installed(index, now);
    }

    /// Begins a checkpoint if one is due, and puts the work for the shell into `job`.
    ///
    /// A checkpoint that is not stored finishes at once. This returns its input for the engine.
    #[inline]
    pub(crate) fn begin_if_due(
        &mut self,
        now: Now,
        state: &mut GroupState,
        job: &mut Option<CheckpointJob>,
    ) -> Option<Input> {
        if self.schedule.is_due(state.applied(), now) { self.begin(now, state, job) } else { None }
    }

    #[cold]
    fn begin(
        &mut self,
        now: Now,
        state: &mut GroupState,
        job: &mut Option<CheckpointJob>,
    ) -> Option<Input> {
        let (index, history) = (state.applied(), state.history_hash().history);
        let StateCheckpoint { words, own, machine, host } = state.begin_checkpoint();
        let mark = self.mark.clone();
        self.schedule.begin(Running { index, mark: mark.clone(), state: history }, now);
        if !self.schedule.stores() {
            return Some(self.finish(now, index));
        }
        let own = LocalMetadata { state: own, log: self.schedule.pieces() }.encode();
        *job = Some(CheckpointJob { index, mark, state: history, words, own, machine, host });
        None
    }

    /// Records that the running checkpoint is stored, and returns the input for the engine.
    pub(crate) fn finish(&mut self, now: Now, index: Index) -> Input {
        let (Running { mark, state, .. }, trim_below) = self.schedule.finish(index, now);
        Input::Checkpointed { index, mark, state, trim_below }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{CheckpointPolicy, Retain};
    use crate::testing::state_at;

    #[test]
    fn request_is_answered_only_by_a_stored_checkpoint_or_at_its_deadline() {
        let (now, later, mut state) = (Now::ZERO, Now::from_secs(1), state_at(1));
        let policy = CheckpointPolicy::default();
        let schedule = Compaction::new(policy, Retain::default(), 0, Vec::new(), now);
        let (mut checkpoints, mut completed) = (Checkpoints::new(schedule, "".into()), Vec::new());
        checkpoints.request(ResponderId(0), 1, Now::MAX);
        checkpoints.request(ResponderId(1), 1, later);
        checkpoints.begin_if_due(now, &mut state, &mut None);
        checkpoints.answer(now, &mut completed);
        assert_eq!((completed.len(), checkpoints.deadline()), (0, Some(later)));

        checkpoints.answer(later, &mut completed);
        checkpoints.finish(later, 1);
        checkpoints.answer(later, &mut completed);
        assert!(matches!(
            completed[..],
            [
                Completion::Admin(ResponderId(1), Err(AdminError::Unfinished { .. })),
                Completion::Admin(ResponderId(0), Ok(())),
            ]
        ));
    }

    #[test]
    fn checkpoint_carries_the_last_mark_whether_it_is_stored_or_not() {
        for stored in [true, false] {
            let policy = CheckpointPolicy { stored, log_bytes: 1, ..CheckpointPolicy::default() };
            let (now, mut state, mut job) = (Now::ZERO, state_at(1), None);
            let schedule = Compaction::new(policy, Retain::default(), 0, Vec::new(), now);
            let mut checkpoints = Checkpoints::new(schedule, "old".into());
            checkpoints.applied(now, "new".into(), state_at(0).extent(), &state);
            let input = checkpoints.begin_if_due(now, &mut state, &mut job);
            assert_eq!(job.map(|job| job.mark), stored.then(|| "new".into()));
            let input = input.unwrap_or_else(|| checkpoints.finish(now, 1));
            assert!(matches!(input, Input::Checkpointed { index: 1, mark, .. } if mark == "new"));
            assert_eq!(checkpoints.on_disk(), u64::from(stored));
        }
    }
}
