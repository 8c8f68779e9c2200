//! Connects [`Integrity`] with the shell and with the rest of the core. This module decides nothing
//! itself.
//!
//! `Integrity` decides what a replica does when application code panics, or when its state differs
//! from that of its peers. The *core* is the replica without I/O. It asks the *shell* for I/O
//! through `Effects`.

use quorate_driver_api::Now;
use quorate_replicator::{AdminError, Position};
use quorate_storage::Index;

use super::HostCore;
use crate::calls::completion::Completion;
use crate::calls::responders::{Answer, Responder, Responders};
use crate::checkpoints::recovered::RecoveredCheckpoint;
use crate::database::Stamp;
use crate::effects::Effects;
use crate::integrity::{Action, BatchPanic, Event, Integrity, Note, Replica, Stopped};
use crate::job::rewind::{ReadLog, Rewind};
use crate::job::{MachineJob, Work};
use crate::state::GroupState;
use crate::state::skip::Skip;

impl<C: Responders> HostCore<C> {
    /// Restores the note, the file that records this group's panics and state differences.
    ///
    /// Call this before the first turn. The shell must then store each [`Effects::note`].
    pub fn enable_notes(&mut self, note: Note) {
        self.state.skipped_steps.clone_from(&note.skipped);
        self.notify(Event::Restarted(Box::new(note)));
        self.set_aside_if_halted();
    }

    /// Sets the id of the executable. Nodes with different ones do not compare their values.
    pub const fn set_build(&mut self, build: u64) {
        self.integrity.set_build(build);
    }

    /// Sets the step that this node's operator wants skipped.
    pub const fn set_approval(&mut self, position: Option<Position>) {
        self.integrity.set_approval(position);
    }

    /// For a replay without peers: leaves out these steps. The history then differs from the
    /// recorded one after the index `forked_at`.
    pub fn leave_out(&mut self, steps: Vec<Skip>, forked_at: Option<Index>) {
        (self.state.skipped_steps, self.state.forked_at) = (steps, forked_at);
    }

    /// Returns the step of the application whose panic has stopped the group.
    pub const fn culprit(&self) -> Option<&Skip> {
        self.integrity.culprit()
    }

    /// Rebuilds the state from the newest checkpoint and the log, which ends the halt.
    pub fn rewind(
        &mut self,
        now: Now,
        checkpoint: Option<RecoveredCheckpoint>,
        read: ReadLog,
        effects: &mut Effects<C>,
    ) {
        let is_halted = self.condition().is_halted();
        let Some(mut broken) = self.jobs.broken.take_if(|_| is_halted) else { return };
        broken.skipped_steps = self.integrity.skipped().to_vec();
        let target = (self.state.history_hash(), self.checkpoints.mark().clone());
        let rewind = Rewind { checkpoint, read, recent: self.log.recent_entries(), target };
        let job = MachineJob::new(broken, Work::Rewind(Box::new(rewind)));
        match self.jobs.are_run {
            true => self.jobs.next = Some(job),
            false => self.job_finished(now, job.run(Stamp::default(), &mut || true), effects),
        }
    }

    /// Reports that the running checkpoint was not stored, because it cannot be read back.
    pub fn checkpoint_rejected(&mut self, problem: String) {
        tracing::error!("{} keeps its last checkpoint and its log: {problem}", self.status.group);
        self.checkpoints.schedule.abandon();
        let error = AdminError::Refused { reason: problem.clone() };
        self.checkpoints.end(&error, &mut self.responders.completed);
        self.notify(Event::CheckpointRejected(problem));
    }

    /// Answers once a majority has confirmed the history up to the last applied batch.
    pub fn request_confirmation(
        &mut self,
        deadline: Now,
        responder: C::Admin,
        effects: &mut Effects<C>,
    ) {
        if let Some(refusal) = self.integrity.refusal() {
            return effects.answers.push(Answer::Admin(responder, Err(refusal.admin_error())));
        }
        let responder = self.responders.insert(Responder::Admin(responder));
        self.notify(Event::ConfirmationRequested(responder, deadline));
    }

    /// See [`Admin::compare_state`](quorate_replicator::Admin::compare_state).
    pub fn request_comparison(
        &mut self,
        deadline: Now,
        responder: C::Admin,
        effects: &mut Effects<C>,
    ) {
        if let Err(error) = self.integrity.check_comparison(&self.status) {
            return effects.answers.push(Answer::Admin(responder, Err(error)));
        }
        let responder = self.responders.insert(Responder::Admin(responder));
        self.notify(Event::ComparisonRequested(responder, deadline));
    }

    /// Handles a panic in the batch at `index`, which has left the state `broken`.
    #[cold]
    pub(super) fn panicked(
        &mut self,
        mut broken: Box<GroupState>,
        index: Index,
        message: String,
        effects: &mut Effects<C>,
    ) {
        let (culprit, protocol) = (broken.take_culprit(index), broken.protocol());
        self.jobs.broken = Some(broken);
        self.react(Event::Panicked(BatchPanic { index, message, culprit, protocol }), effects);
    }

    /// Sets the state aside if the replica is halted, so that it applies nothing. A replica can
    /// halt without a new panic if it has promised its peers not to retry a step.
    pub(super) fn set_aside_if_halted(&mut self) {
        if self.condition().is_halted() {
            self.jobs.broken = Some(self.state.lend());
        }
    }

    #[inline]
    const fn split(&mut self) -> (&mut Integrity, Replica<'_>) {
        let Self { integrity, state, status, engine, log, checkpoints, .. } = self;
        (integrity, Replica { state, status, engine, log, checkpoints })
    }

    /// Reports an event, and leaves its actions to the next turn.
    pub(super) fn notify(&mut self, event: Event) {
        let (integrity, replica) = self.split();
        integrity.handle(event, replica);
    }

    /// Reports an event, and performs its actions.
    #[cold]
    pub(super) fn react(&mut self, event: Event, effects: &mut Effects<C>) {
        self.notify(event);
        self.perform_actions(effects);
    }

    /// Like [`react`](Self::react), for the events of every turn.
    #[inline]
    pub(super) fn react_in_turn(
        &mut self,
        event: impl FnOnce(&mut Integrity, Now, Replica<'_>),
        now: Now,
        effects: &mut Effects<C>,
    ) {
        let (integrity, replica) = self.split();
        event(integrity, now, replica);
        if integrity.has_actions() {
            self.perform_actions(effects);
        }
    }

    /// Stores a note that has changed without another action, as by applying a batch.
    pub(super) fn store_changed_note(&mut self, effects: &mut Effects<C>) {
        let (integrity, replica) = self.split();
        if integrity.update_note(replica) {
            self.perform_actions(effects);
        }
    }

    /// Executes the actions that `Integrity` has queued, or passes them to the shell in `effects`.
    #[cold]
    fn perform_actions(&mut self, effects: &mut Effects<C>) {
        let (integrity, replica) = self.split();
        for action in integrity.take_actions(replica) {
            match action {
                // The note is the file that records the group's panics and state differences.
                Action::StoreNote(note) => effects.note = Some(note),
                Action::Send(sent) => effects.sends.push(sent),
                Action::Answer(responder, answer) => {
                    self.responders.completed.push(Completion::Admin(responder, answer));
                }
                Action::FailProposals(refusal) => self.fail_proposals(&refusal),
                Action::FailCalls(refusal) => self.fail_calls(&refusal),
                Action::Stop(stopped) => self.stop(&stopped, effects),
                Action::StoreCheckpoint(mut job) => {
                    // Attach the database's exported content, if any, and the check that the state
                    // is fit to store.
                    (job.export, job.review) = (self.jobs.export.take(), self.integrity.review());
                    effects.checkpoint = Some(*job);
                }
                Action::AbandonCheckpoint => {
                    self.jobs.export = None;
                    self.checkpoints.schedule.abandon();
                }
                Action::PostponeSnapshot => self.engine.postpone_snapshot(),
                // Check whether the operator has approved skipping the command that panics.
                Action::ReadApproval => effects.reads_approval = true,
                // Rebuild the state from disk.
                Action::Rewind => effects.rewinds = true,
            }
        }
    }

    fn fail_proposals(&mut self, refusal: &Stopped) {
        self.pool.end(|submitted| refusal.propose_error(submitted), &mut self.responders.completed);
        self.forwarder.end_stream();
    }

    pub(super) fn fail_calls(&mut self, refusal: &Stopped) {
        self.fail_proposals(refusal);
        self.reads.end(&refusal.read_error(), &mut self.responders.completed);
        self.checkpoints.end(&refusal.admin_error(), &mut self.responders.completed);
    }
}
