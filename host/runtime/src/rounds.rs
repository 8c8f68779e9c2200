//! The event loop of a node. A *round* is one pass: it handles the waiting commands, gives each
//! affected group a *turn* to run its *core* (its logic, without I/O), and performs the effects.
//!
//! A round never waits for the network, and waits for the disk only to handle a mistake of the
//! application. The inbox decides which thread runs a round.

pub(crate) mod added_groups;
mod closing;
mod commands;
mod damaged_log;
mod disk_space;
mod effects;
pub(crate) mod evidence;
pub(crate) mod group_slot;
pub(crate) mod held_calls;
pub(crate) mod leaders;
mod leadership;
pub(crate) mod meter;
pub(crate) mod peer_reports;
mod peers;
pub(crate) mod schedule;
mod shutdown;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_host_core::{Backlog, Fetch, SharedLinks, catch_panic};
use quorate_replicator::{Clock, NodeId};
use quorate_storage::LogError;

use crate::disk::edits::Edits;
use crate::disk::files::{Files, LogSide};
use crate::disk::notes::Notes;
use crate::disk::room::Room;
use crate::fitness::Fitness;
use crate::peers::network::Network;
use crate::rounds::added_groups::AddedGroups;
use crate::rounds::evidence::EvidenceLog;
use crate::rounds::group_slot::GroupSlot;
use crate::rounds::held_calls::{Groups, HeldCalls};
use crate::rounds::leaders::Leaders;
use crate::rounds::meter::Meter;
use crate::rounds::peer_reports::PeerReports;
use crate::rounds::schedule::Schedule;
use crate::threads::appliers::Appliers;
use crate::threads::command::{Command, ForGroup};
use crate::threads::inbox::{Consumer, Round};
use crate::threads::parked::Parked;
use crate::threads::results_writer::ResultsWriter;
use crate::threads::runtime_time::RuntimeTime;
use crate::threads::shared::Shared;
use crate::threads::shutdown_error::ShutdownError;
use crate::threads::watchdog::Watchdog;
use crate::threads::workers::{CheckpointWork, CloseDeadline, FetchJob, Worker};

/// How often to check whether the log takes writes again.
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The cores of a node, and everything that their effects need.
#[derive(Debug)]
pub(crate) struct Rounds {
    pub(crate) node: NodeId,
    pub(crate) groups: Vec<GroupSlot>,
    pub(crate) added_groups: AddedGroups,
    pub(crate) shared: Arc<Shared>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Present if the clock follows the runtime.
    pub(crate) runtime_time: Option<RuntimeTime>,
    pub(crate) files: Files,
    pub(crate) notes: Notes,
    /// Checks received snapshots against this build's types. `None` without replicated types.
    pub(crate) edits: Option<Edits>,
    /// Records a single node's results before their callers get an answer. `None` without
    /// replicated types, or without a disk.
    pub(crate) results: Option<ResultsWriter>,
    /// None on a node that keeps no checkpoints.
    pub(crate) checkpoints: Option<Worker<CheckpointWork>>,
    pub(crate) close_deadline: CloseDeadline,
    pub(crate) fetches: Worker<FetchJob>,
    /// Reads of corrupt entries, each with the time of its next attempt, and its group.
    pub(crate) postponed: VecDeque<(Duration, usize, Fetch)>,
    pub(crate) appliers: Appliers,
    pub(crate) held: HeldCalls,
    pub(crate) parked: Parked,
    pub(crate) watchdog: Arc<Watchdog>,
    /// None on a node without peers.
    pub(crate) network: Option<Network>,
    pub(crate) peer_reports: PeerReports,
    /// Whether a group's members have changed in this round.
    pub(crate) has_new_members: bool,
    /// `None` unless the leaders are kept together.
    pub(crate) leaders: Option<Leaders>,
    pub(crate) schedule: Schedule,
    /// Writes that the log has not accepted yet.
    pub(crate) backlog: Backlog,
    pub(crate) fitness: Fitness,
    /// The groups that this node should not lead, as last reported to the cores.
    pub(crate) unfit_to_lead: BTreeSet<usize>,
    pub(crate) links: SharedLinks,
    /// `None` with durability in memory.
    pub(crate) room: Option<Room>,
    pub(crate) evidence: EvidenceLog,
    pub(crate) meter: Meter,
    /// The groups whose closing checkpoint is being taken in a job.
    pub(crate) closing_jobs: BTreeSet<usize>,
    /// Set by the last round: `Ok` if the node was closed, or the cause of a panic.
    pub(crate) ended: Option<Result<(), ShutdownError>>,
}

impl Consumer<Command> for Rounds {
    /// A panic in a round is a bug in the host. The node is then marked as faulted but still shuts
    /// down in order, so that no thread writes to the directory after it is unlocked.
    fn round(&mut self, commands: &mut Vec<Command>) -> Round {
        catch_panic(|| self.run(commands)).unwrap_or_else(|panic| {
            let cause = ShutdownError::EnginePanicked(panic);
            tracing::error!(target: "quorate::fault", "{} has stopped: {cause}", self.node);
            self.shared.status_cache().fault = Some(cause.to_string());
            self.ended = Some(Err(cause));
            Round::Last
        })
    }

    fn end(self: Box<Self>) {
        self.shut_down();
    }
}

impl Rounds {
    /// Runs one *round*, a pass of the event loop: handles `commands`, and then runs each group
    /// that has work. Returns how many answers it has produced and when the next round is due, or
    /// that the node has ended.
    fn run(&mut self, commands: &mut Vec<Command>) -> Round {
        let now = self.clock.now();
        // If the process was paused since the last round, tell the groups before they see the time.
        self.check_freeze(now);
        self.fitness.begin_round(now);
        for command in commands.drain(..) {
            self.handle(now, command);
        }
        // In a node that runs without worker threads, the round also finishes the state machines'
        // jobs and flushes the log.
        self.step_jobs(now);
        self.flush_stepped_log(now);
        // Retry the reads of log entries that were corrupt.
        if !self.postponed.is_empty() {
            self.retry_fetches(now);
        }
        self.check_disk_space(now);
        // React to full or slow disks, and then retry the `held` proposals, which wait for free
        // space or for a busy state machine.
        if self.fitness.is_due() {
            self.check_fitness();
        }
        if !self.held.is_empty() {
            let Self { groups, schedule, shared, .. } = self;
            self.held.advance(now, Groups { slots: groups, schedule, shared });
        }
        self.check_peers(now);
        self.schedule.wake_expired(now);
        let mut answers = 0;
        // A group that needs another turn gets it in the next round, after new commands.
        for _ in 0..self.schedule.due() {
            let group = self.schedule.pop().expect("only this loop takes groups");
            answers += self.turn(now, group);
            // The first group may just have agreed on another protocol version. Pass that on as the
            // upper limit for the groups that were added after the cluster's creation.
            if group == 0 {
                self.added_groups.follow_first(&mut self.groups, &mut self.schedule);
            }
        }
        self.update_members(now);
        // Wake the proposals that waited for a namespace to move between groups, if they may go on.
        self.parked.wake(now);
        match self.ended {
            Some(_) => Round::Last,
            None => Round::Done { answers, next_within: self.next_within(now) },
        }
    }

    /// Returns how long after `now` the next round is due if no command arrives.
    fn next_within(&mut self, now: Duration) -> Option<Duration> {
        if self.schedule.due() > 0 {
            if self.shared.inbox.is_lockstep() {
                self.shared.inbox.report(Command::Tick);
            }
            return Some(Duration::ZERO);
        }
        let network = self.network.as_ref().map(Network::wake_at);
        let flush = match &mut self.files.log {
            LogSide::Stepped(log) => log.schedule(now),
            _ => None,
        };
        let (reports, jobs) = (self.peer_reports.wake_at(), self.appliers.wake_at());
        let fetch = self.postponed.front().map(|(at, ..)| *at);
        let wake = [
            self.schedule.wake_at(),
            network,
            self.network.as_ref().and_then(Network::retry_at),
            self.network.as_ref().and_then(Network::overdue_at),
            flush,
            self.held.wake_at(),
            self.parked.deadline(),
            reports,
            jobs,
            fetch,
            self.fitness.wake_at(),
            self.room.as_ref().and_then(|room| room.wake_at(self.fitness.is_full())),
        ]
        .into_iter()
        .flatten()
        .min();
        let wake = match &self.runtime_time {
            Some(time) => {
                time.wake_at(wake, self.fitness.is_full());
                None
            }
            None => wake.map(|at| at.saturating_sub(now)),
        };
        // Real time passes for a real disk, also while a test has paused the clock.
        if self.fitness.is_full() || !self.backlog.is_empty() {
            return Some(wake.map_or(BACKLOG_POLL_INTERVAL, |it| it.min(BACKLOG_POLL_INTERVAL)));
        }
        wake
    }

    /// Runs a turn of the group, and returns how many calls it answered.
    fn turn(&mut self, now: Duration, group: usize) -> usize {
        let shares_links = self.groups.len() > 1 && self.network.is_some();
        let slot = &mut self.groups[group];
        slot.core.set_calendar(self.clock.calendar().into());
        let id = slot.core.position().group;
        let mut again = match shares_links {
            true => slot.core.turn_on(&mut self.links, now, &mut slot.effects),
            false => slot.core.turn(now, &mut slot.effects),
        };
        while let Some(due) = self.links.pop_due() {
            self.schedule.wake(due.number() as usize);
        }
        if std::mem::take(&mut slot.effects.reads_approval) {
            let approval = self.notes.approval(id);
            slot.core.set_approval(approval);
            again |= approval.is_some();
        }
        let note = slot.effects.note.take();
        // Lost entries in one group stop all groups, because they share the disk.
        let lost_entries = note.as_ref().and_then(|note| note.lost_entries.clone());
        if let Some(Err(error)) = note.map(|note| self.notes.write(id, &note)) {
            // Drop the answers and chunks: the stored note may still say that this node has never
            // completed their batch. A job of this turn still runs, but the stopped core discards
            // its result.
            slot.effects.answers.clear();
            slot.effects.chunks.clear();
            slot.core.fail(format!("{id}.note cannot be written: {error}"), &mut slot.effects);
        }
        let answers = slot.effects.answers.len();
        // Publish first, so that a caller never sees a status older than its answer.
        let mut status_cache = self.shared.status_cache();
        status_cache.publish(group, &slot.core);
        self.meter.turn(now, group, slot, &mut status_cache.metrics);
        drop(status_cache);
        if let Some(cause) =
            self.perform(now, group).err().map(|it| it.to_string()).or(lost_entries)
        {
            self.fail_all(&cause);
        } else if again {
            self.schedule.wake(group);
        }
        if !self.schedule.is_due(group) {
            let wake = self.groups[group].wake_at(now);
            self.schedule.set_timer(group, wake);
            // A node with only one group keeps its buffers, because it will reuse them.
            if wake.is_none() && self.groups.len() > 1 {
                self.groups[group].shrink();
                self.backlog.rest(group);
            }
        }
        answers
    }

    fn fail_all(&mut self, cause: &str) {
        // The log has failed, and pending writes would raise the same error at every turn.
        self.backlog = Backlog::new(self.groups.len());
        self.fitness.flushes.forget_writes();
        self.schedule.wake_all();
        for slot in &mut self.groups {
            slot.core.fail(cause, &mut slot.effects);
        }
    }

    fn step_jobs(&mut self, now: Duration) {
        while let Some((group, job)) =
            self.appliers.step(now, |group| self.groups[group].core.is_being_read())
        {
            self.handle(now, Command::Group(group, ForGroup::JobFinished(job)));
        }
    }

    fn flush_stepped_log(&mut self, now: Duration) {
        let LogSide::Stepped(log) = &mut self.files.log else { return };
        self.files.scrub.iter_mut().for_each(|scrub| scrub.step(now));
        match log.flush(now) {
            Ok(durable) => {
                for (group, seq) in durable {
                    let group = group.number() as usize;
                    self.handle(now, Command::Group(group, ForGroup::Durable(seq)));
                }
            }
            Err(error) => self.handle(now, Command::LogFailed(error)),
        }
    }

    fn make_log_readable(&mut self) -> Result<(), LogError> {
        self.files.log.make_readable()
    }

    /// Submits as much of the backlog as the log accepts.
    fn write(&mut self) -> Result<(), LogError> {
        let Self { backlog, files, .. } = self;
        backlog.give(|group, writes| files.log.try_submit(group, writes))
    }
}
