//! Lends the state machine to [jobs](crate::job), and takes their results.

use quorate_driver_api::{Deliver, Now};
use quorate_replicator::AdminError;
use quorate_replicator::application::{Read, RunningRead};
use quorate_storage::Index;

use super::HostCore;
use crate::calls::responders::{Answer, Responder, Responders};
use crate::checkpoints::recovered::RecoveredCheckpoint;
use crate::effects::Effects;
use crate::frames::pool::Pending;
use crate::integrity::{Event, STATE_LOST};
use crate::job::{Done, Fault, FinishedJob, MachineJob, Work};
use crate::state::apply::Unanswered;

/// The most batches that one job gets. Those for which it has no time go into the next one.
const JOB_BATCHES_MAX: usize = 256;

impl<C: Responders> HostCore<C> {
    /// Declares that the shell runs each [`Effects::job`]. Call this before the first turn.
    /// Without it, the state machine does all its work inside turns.
    pub fn enable_jobs(&mut self) {
        self.jobs.are_run = true;
        self.jobs.applies = self.state.may_block() || self.state.has_database();
        self.jobs.read_gate = self.state.application().and_then(|it| it.read_gate());
        self.checkpoints.exports = self.state.has_database().then(Box::default);
    }

    /// Lets `run` move the application's queries to other threads. Jobs must be enabled.
    pub fn run_reads_with(&self, run: fn(Read) -> RunningRead) {
        self.jobs.read_gate.iter().for_each(|gate| gate.run_with(run));
    }

    pub(super) fn next_job(&mut self) -> Option<MachineJob> {
        let mut job = self.jobs.next.take_if(|_| !self.integrity.condition().is_stopped())?;
        job.reservation = self.jobs.reservation.take();
        Some(job)
    }

    /// Returns whether a job has the state machine, so that [`admits`](Self::admits) checks only
    /// the limits.
    pub const fn is_in_job(&self) -> bool {
        self.state.is_lent() && self.jobs.broken.is_none()
    }

    /// Returns whether a job would first wait for a read of the application.
    pub fn is_being_read(&self) -> bool {
        self.jobs.read_gate.as_ref().is_some_and(|gate| gate.has_readers())
    }

    /// Returns whether the state is lost, so that the group needs a snapshot even at the index of
    /// its newest checkpoint.
    pub const fn awaits_snapshot(&self) -> bool {
        self.condition().before_stop().awaits_snapshot()
    }

    /// Takes the state machine back. A turn must follow.
    pub fn job_finished(&mut self, now: Now, job: FinishedJob, effects: &mut Effects<C>) {
        let FinishedJob { state, done, fault } = job;
        match done.filter(|_| !self.is_stopped()) {
            Some(Done::Applied(batches)) => {
                self.state.take_back(*state);
                batches.into_iter().for_each(|batch| self.applied_in_job(now, batch));
            }
            Some(Done::Checkpoint(taken, export)) => {
                self.state.take_back(*state);
                match export.transpose() {
                    Ok(export) => self.jobs.export = export,
                    Err(cause) => self.export_failed(now, cause.to_string()),
                }
                self.store_checkpoint(now, taken, effects);
            }
            Some(Done::Restored) => {
                // The log starts over.
                self.state.trim(Index::MAX);
                self.state.take_back(*state);
                self.restored(now);
            }
            Some(Done::Rewound) => {
                self.state.take_back(*state);
                self.react(Event::Rewound, effects);
            }
            None => self.jobs.broken = Some(state),
        }
        match fault.filter(|_| !self.is_stopped()) {
            Some(Fault::BatchPanic(index, message)) => {
                let broken = self.jobs.broken.take().unwrap_or_else(|| self.state.lend());
                self.panicked(broken, index, message, effects);
            }
            Some(Fault::NotApplied(error)) => self.react(error.into(), effects),
            Some(Fault::Other(kind, cause)) => self.react(Event::Failed(kind, cause), effects),
            None => {}
        }
        if !self.is_stopped() {
            let agreed = self.agreed_protocol();
            let Self { pool, admission, state, responders, .. } = self;
            let check = |frames: &[Pending], was_short| {
                admission.check_against(frames.iter().map(Pending::frame), was_short, state, agreed)
            };
            pool.check_deferred(check, &mut responders.completed);
        }
    }

    fn applied_in_job(&mut self, now: Now, batch: Unanswered) {
        let delivery = self.engine.next_delivery(self.log.durable());
        let Some(Deliver::Batch { entry, mark, proof }) = delivery else {
            unreachable!("the batches of a job stay in the queue")
        };
        let mut batch = batch.answer(&entry, &mut self.pool, &mut self.responders.completed);
        let input = self.follow(now, &entry, mark, &mut batch);
        self.engine.queue(input);
        self.log.applied(entry, proof);
        self.jobs.has_applied = true;
    }

    /// Like [`installed`](Self::installed), but in a job if the machine may block. Stops the group
    /// if the state cannot be restored.
    pub fn restore(
        &mut self,
        now: Now,
        mut snapshot: Box<RecoveredCheckpoint>,
        effects: &mut Effects<C>,
    ) {
        if self.jobs.applies {
            self.jobs.lend(&mut self.state, Work::Restore(snapshot));
        } else if let Err(error) = self.installed(now, snapshot.stored()) {
            self.fail(error.to_string(), effects);
        }
    }

    /// Reports that the running checkpoint lacks its export. It must still be stored.
    pub fn export_failed(&mut self, now: Now, cause: String) {
        let group = self.status.group;
        tracing::warn!("the database of {group} could not write a snapshot: {cause}");
        if let Some(exports) = &mut self.checkpoints.exports {
            exports.fail(now, cause, &mut self.responders.completed);
        }
    }

    /// Answers once the newest checkpoint holds the whole state, or nothing has been applied.
    pub fn request_export(&mut self, responder: C::Admin, effects: &mut Effects<C>) {
        let must_wait = self.checkpoints.lacks_export();
        let exports = self.checkpoints.exports.as_mut().filter(|_| must_wait);
        let answer = match (self.integrity.refusal(), exports) {
            (Some(stopped), _) => Err(stopped.admin_error()),
            _ if self.integrity.condition().awaits_snapshot() => {
                Err(AdminError::Refused { reason: STATE_LOST.into() })
            }
            (None, Some(exports)) if self.state.applied() > 0 => {
                return exports.add_backup(self.responders.insert(Responder::Admin(responder)));
            }
            (None, _) => Ok(()),
        };
        effects.answers.push(Answer::Admin(responder, answer));
    }

    /// Returns whether the next delivery is left to a job.
    #[inline]
    pub(super) fn is_next_for_job(&self) -> bool {
        (self.jobs.applies || self.jobs.takes_next_batch)
            && !self.condition().awaits_snapshot()
            && self.engine.next_batches(self.log.durable()).next().is_some()
    }

    /// Starts a job if batches wait. This comes last in a turn, so that frames, reads and
    /// candidates get to see the state between any two jobs.
    pub(super) fn lend_for_batches(&mut self, now: Now) {
        let is_throttled = self.checkpoints.schedule.throttled_until(now).is_some();
        if self.can_advance() && self.is_next_for_job() && !is_throttled {
            let count = if self.jobs.reservation.is_some() { 1 } else { JOB_BATCHES_MAX };
            let batches = self.engine.next_batches(self.log.durable()).take(count);
            let last = self.integrity.comparison_target().filter(|it| *it > self.state.applied());
            let batches = batches.take_while(|(entry, _)| last.is_none_or(|it| entry.index <= it));
            let batches = batches.map(|(entry, mark)| (entry.clone(), mark.clone())).collect();
            let work = Work::Apply(batches, self.checkpoints.schedule.boundaries());
            self.jobs.lend(&mut self.state, work);
        }
        self.jobs.takes_next_batch = false;
    }
}
