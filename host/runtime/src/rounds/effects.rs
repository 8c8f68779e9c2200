//! The last step of a round: hands a core's effects to the network, the disk and the callers.

use std::time::{Duration, Instant};

use quorate_host_core::MachineJob;
use quorate_replicator::Event;

use super::Rounds;
use crate::rounds::group_slot::GroupSlot;
use crate::threads::workers::CheckpointWork;

/// How long a job may wait for a query while the node stays ready. Clients leave a node that is not
/// ready, and would run their query again at the next one.
const QUERY_GRACE: Duration = Duration::from_secs(60);

impl Rounds {
    /// Performs the core's effects. An error means that the log failed, which stops every group.
    pub(super) fn perform(
        &mut self,
        now: Duration,
        group: usize,
    ) -> Result<(), quorate_storage::LogError> {
        let slot = &mut self.groups[group];
        let (core, effects) = (&mut slot.core, &mut slot.effects);
        match &mut self.network {
            Some(network) => {
                if let Some(index) = effects.discard.take() {
                    network.discard_snapshot(group, index);
                }
                for sent in effects.sends.drain(..) {
                    network.send(group, &sent);
                }
                for (to, index, head) in effects.snapshots.drain(..) {
                    network.send_snapshot(group, to, index, head);
                }
            }
            // Dropping these effects silently would leave the engine waiting forever.
            None if !effects.sends.is_empty()
                || !effects.snapshots.is_empty()
                || effects.install.is_some() =>
            {
                let driver = core.driver();
                core.fail(
                    format!(
                        "driver {driver} needs to reach other nodes, but this node was opened \
                         without a transport; configure one"
                    ),
                    effects,
                );
            }
            None => {}
        }
        if let Some(job) = effects.job.take() {
            self.start_job(now, group, job);
        }
        let GroupSlot { core, effects, .. } = &mut self.groups[group];
        if let Some(time) = &mut self.runtime_time {
            time.started(group, effects);
        }
        if let Some(room) = &mut self.room {
            room.count(&effects.writes);
            self.fitness.flushes.issued(self.fitness.now, group, &effects.writes);
        }
        self.backlog.push(group, effects.writes.drain(..));
        for event in effects.events.drain(..) {
            if let Event::Faulted { group, cause } = &event {
                let node = self.node;
                tracing::error!(target: "quorate::fault", "{group} has stopped on {node}: {cause}");
            }
            if let (Event::Leader { leader, .. }, Some(leaders)) = (&event, &mut self.leaders) {
                leaders.changed(now, group, *leader);
            }
            self.shared.listeners.notify(&event);
        }
        for evidence in effects.evidence.drain(..) {
            self.evidence.report(group, core.inspector().as_deref(), &evidence);
        }
        let will_read = !effects.fetches.is_empty();
        let mut written = self.write();
        if will_read {
            written = written.and_then(|()| self.make_log_readable());
        }
        let slot = &mut self.groups[group];
        if let Some(members) = slot.effects.members.take() {
            (slot.members, self.has_new_members) = (members, true);
        }
        for fetch in slot.effects.fetches.drain(..) {
            self.fetches.submit((group, fetch));
        }
        // Store before installing: a checkpoint from this turn is older than the snapshot.
        if let (Some(job), Some(worker)) = (slot.effects.checkpoint.take(), &mut self.checkpoints) {
            if self.room.as_ref().is_some_and(|room| room.actions.revokes_pins) {
                worker.submit(CheckpointWork::RevokePins(group));
            }
            worker.submit(CheckpointWork::Store(group, job));
        }
        if let (true, Some(worker)) =
            (std::mem::take(&mut slot.effects.rewinds), &mut self.checkpoints)
        {
            worker.submit(CheckpointWork::Rewind(group));
        }
        if let (Some(index), Some(worker)) = (slot.effects.install.take(), &mut self.checkpoints) {
            self.fitness.begin_install(group);
            worker.submit(CheckpointWork::Install(group, index));
        }
        if let (Some(index), Some(worker)) = (slot.effects.seal.take(), &mut self.checkpoints) {
            worker.submit(CheckpointWork::Seal(group, index));
        }
        self.results.iter_mut().for_each(|results| results.take(group, slot));
        slot.answer(now);
        written
    }

    fn start_job(&mut self, now: Duration, group: usize, job: MachineJob) {
        if let Err(error) = self.appliers.submit(now, group, job) {
            let GroupSlot { core, effects, .. } = &mut self.groups[group];
            core.fail(format!("the thread of the state machine could not start: {error}"), effects);
            return self.schedule.wake(group);
        }
        // The health of a node in lockstep must not depend on real time.
        if !self.shared.inbox.is_lockstep() {
            let grace =
                if self.groups[group].core.is_being_read() { QUERY_GRACE } else { Duration::ZERO };
            self.shared.status_cache().jobs.insert(group, Instant::now() + grace);
        }
        self.meter.job_started(now, group);
        if let Some(time) = &mut self.runtime_time {
            time.job_started(group);
        }
    }
}
