//! Takes checkpoints of the group state when [`Compaction`] schedules them.
//!
//! This code only prepares a checkpoint; the *shell*, which has the node's threads and files,
//! writes it. An *export* is a checkpoint with the whole content of an application's database.

pub(crate) mod checkpoint_job;
pub(crate) mod compaction;
pub(crate) mod exports;
pub(crate) mod local_metadata;
pub(crate) mod recovered;
pub(crate) mod space;
mod worth;

use bytes::Bytes;
use quorate_driver_api::{Input, Now};
use quorate_replicator::AdminError;
use quorate_storage::Index;

use crate::calls::completion::{Completion, ResponderId};
use crate::checkpoints::checkpoint_job::CheckpointJob;
use crate::checkpoints::compaction::{Compaction, Extent, Running};
use crate::checkpoints::exports::Exports;
use crate::state::{GroupState, StateCheckpoint};
use crate::time::deadline::sooner;

#[derive(Debug)]
pub(crate) struct Checkpoints {
    pub(crate) schedule: Compaction,
    /// The mark that was delivered with the last applied index.
    mark: Bytes,
    requests: Vec<Request>,
    /// No checkpoint begins until this index is applied. A single node sets it to the end of its
    /// log at startup, so that it stores no half-replayed state.
    pub(crate) held_until: Index,
    /// Present if the state is in a database, and jobs make the checkpoints.
    pub(crate) exports: Option<Box<Exports>>,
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
        Self { schedule, mark, requests: Vec::new(), held_until: 0, exports: None }
    }

    /// Returns the index of the newest checkpoint on disk, or 0 if there is none.
    pub(crate) const fn on_disk(&self) -> Index {
        if self.schedule.stores() { self.schedule.stored() } else { 0 }
    }

    pub(crate) const fn mark(&self) -> &Bytes {
        &self.mark
    }

    /// Makes a checkpoint of the whole state due at the index `applied`.
    pub(crate) fn want_whole(&mut self, applied: Index) {
        self.schedule.request(applied);
        self.exports.iter_mut().for_each(|exports| exports.want());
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
        self.exports.iter_mut().for_each(|exports| exports.end(error, completed));
    }

    /// Returns whether a backup must wait for an export. A running checkpoint may already have
    /// replaced the stored one.
    pub(crate) fn lacks_export(&self) -> bool {
        let is_running = self.schedule.running().is_some();
        self.exports.as_ref().is_some_and(|exports| exports.stored().is_none() || is_running)
    }

    /// Records the batch at `index`, which advanced the group's extent.
    pub(crate) fn applied(&mut self, now: Now, index: Index, mark: Bytes, extents: [Extent; 2]) {
        self.mark = mark;
        self.schedule.applied(index, extents[0], extents[1], now);
    }

    /// Records that a snapshot replaced all entries up to those of `state`.
    pub(crate) fn installed(&mut self, now: Now, state: &GroupState, mark: Bytes) {
        let index = state.applied();
        self.mark = mark;
        self.schedule.installed(index, state.extent().state_bytes, now);
        self.exports.iter_mut().for_each(|exports| exports.installed(now, index));
    }

    /// Records that the engine wants the seal at `index`.
    pub(crate) fn want_seal(&mut self, index: Index) {
        self.schedule.want(index);
        self.exports.iter_mut().for_each(|exports| exports.want());
    }

    /// Takes the latest seal request, unless a checkpoint is being stored. Returns its index, and
    /// whether the whole state is stored there.
    #[inline]
    pub(crate) fn take_seal(&mut self) -> Option<(Index, bool)> {
        let (index, exists) = self.schedule.take_wanted()?;
        let is_whole = self.exports.as_ref().is_none_or(|exports| exports.stored() == Some(index));
        Some((index, exists && is_whole))
    }

    /// Returns whether a checkpoint is due at the index `applied`.
    #[inline]
    pub(crate) fn is_due(&self, now: Now, applied: Index) -> bool {
        self.schedule.is_due(applied, now) && applied >= self.held_until
            || self.export_at(applied).is_some_and(|at| at <= now)
    }

    /// Returns when the next checkpoint or export is due if no batch follows the index `applied`.
    /// Scheduled checkpoints do not count until the startup replay has reached `held_until`.
    #[inline]
    pub(crate) fn wake_at(&self, applied: Index) -> Option<Now> {
        sooner(
            self.schedule.wake_at(applied).filter(|_| applied >= self.held_until),
            self.export_at(applied),
        )
    }

    /// Returns when an export must be made or removed. The index may be that of the last
    /// checkpoint.
    #[inline]
    fn export_at(&self, applied: Index) -> Option<Now> {
        let exports = self.exports.as_ref()?;
        if applied == 0 || self.schedule.running().is_some() {
            return None;
        }
        let lacks_seal = self.schedule.is_wanted(applied) && exports.stored() != Some(applied);
        if lacks_seal { Some(exports.paused_until()) } else { exports.wake_at() }
    }

    /// Begins a checkpoint of `state`. Returns whether it is an export.
    pub(crate) fn begin(&mut self, now: Now, state: &GroupState) -> bool {
        let (index, history) = (state.applied(), state.history_hash().history);
        self.schedule.begin(Running { index, mark: self.mark.clone(), state: history }, now);
        let is_sealed = self.schedule.is_wanted(index);
        self.exports.as_mut().is_some_and(|exports| exports.begin(now, is_sealed))
    }

    /// Combines `taken`, the captured state, with the metadata of the running checkpoint into a job
    /// for the shell to write.
    ///
    /// Returns `None` if no checkpoint is running, or if this node stores none. `state` must not
    /// have changed since the checkpoint began.
    pub(crate) fn job(&self, taken: StateCheckpoint, state: &GroupState) -> Option<CheckpointJob> {
        let running = self.schedule.running().filter(|_| self.schedule.stores())?;
        let (Running { index, mark, state: history }, StateCheckpoint { words, machine, host }) =
            (running.clone(), taken);
        // `words` is the metadata that all nodes share. `own` is that of this node alone. It
        // includes the sizes of the parts of the log (`pieces`), so that the node still knows how
        // much to trim after a restart.
        let own = state.local_metadata(self.schedule.pieces());
        Some(CheckpointJob {
            index,
            mark,
            state: history,
            words,
            own,
            machine,
            host,
            // The core fills these in when it passes the job to the shell.
            export: None,
            review: None,
        })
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
        let (now, later, state) = (Now::ZERO, Now::from_secs(1), state_at(1));
        let policy = CheckpointPolicy::default();
        let schedule = Compaction::new(policy, Retain::default(), 0, Vec::new(), now);
        let (mut checkpoints, mut completed) = (Checkpoints::new(schedule, "".into()), Vec::new());
        checkpoints.request(ResponderId(0), 1, Now::MAX);
        checkpoints.request(ResponderId(1), 1, later);
        assert!(checkpoints.is_due(now, 1));
        checkpoints.begin(now, &state);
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
    fn export_does_not_count_while_a_checkpoint_replaces_it() {
        let (now, policy) = (Now::ZERO, CheckpointPolicy::default());
        let schedule = Compaction::new(policy, Retain::default(), 0, Vec::new(), now);
        let mut checkpoints = Checkpoints::new(schedule, "".into());
        checkpoints.exports = Some(Box::default());
        checkpoints.installed(now, &state_at(1), "".into());
        assert!(!checkpoints.lacks_export());
        assert!(!checkpoints.begin(now, &state_at(1)));
        assert!(checkpoints.lacks_export());
    }

    #[test]
    fn checkpoint_carries_the_last_mark_whether_it_is_stored_or_not() {
        for stored in [true, false] {
            let policy = CheckpointPolicy { stored, log_bytes: 1, ..CheckpointPolicy::default() };
            let (now, mut state) = (Now::ZERO, state_at(1));
            let schedule = Compaction::new(policy, Retain::default(), 0, Vec::new(), now);
            let mut checkpoints = Checkpoints::new(schedule, "old".into());
            checkpoints.applied(now, 1, "new".into(), [state_at(0).extent(), state.extent()]);
            checkpoints.begin(now, &state);
            let job = checkpoints.job(state.begin_checkpoint(), &state);
            assert_eq!(job.map(|job| job.mark), stored.then(|| "new".into()));
            let input = checkpoints.finish(now, 1);
            assert!(matches!(input, Input::Checkpointed { index: 1, mark, .. } if mark == "new"));
            assert_eq!(checkpoints.on_disk(), u64::from(stored));
        }
    }
}
