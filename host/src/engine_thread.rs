//! The engine thread, which owns the cores. It drains the inbox, runs a turn of each affected core,
//! and performs the resulting effects.
//!
//! The thread visits only groups that received a command or whose timer expired, so idle groups
//! cost no time.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use quorate_engine::engine::Input;
use quorate_engine::{
    Answer, Backlog, Effects, HostCore, MemberList, Packet, SubscriptionId, catch_panic,
};
use quorate_replicator::{Clock, NodeId, ProposeError};

use crate::command::{Command, ForGroup, SpreadPart};
use crate::evidence::EvidenceLog;
use crate::files::Files;
use crate::network::Network;
use crate::reclaim::Reclaimer;
use crate::runtime_time::RuntimeTime;
use crate::shared::Shared;
use crate::snapshots::SnapshotReport;
use crate::waiters::{Recipient, Subscriber, SubscriptionEvent, Waiters};
use crate::workers::{CheckpointWork, FetchJob, Worker};

/// How often to check whether a full disk has free space again.
const DISK_FULL_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The engine thread's state for one group.
#[derive(Debug)]
pub(crate) struct GroupSlot {
    pub(crate) core: HostCore<Waiters>,
    effects: Effects<Waiters>,
    subscribers: HashMap<SubscriptionId, Recipient>,
    members: MemberList,
    /// When the group needs its next turn if no command arrives.
    wake: Option<Duration>,
    /// Whether the group is scheduled for a turn.
    is_due: bool,
}

impl GroupSlot {
    pub(crate) fn new(core: HostCore<Waiters>) -> Self {
        Self {
            core,
            effects: Effects::default(),
            subscribers: HashMap::new(),
            members: MemberList::default(),
            wake: None,
            is_due: false,
        }
    }

    /// Releases the buffers of an idle group.
    fn shrink(&mut self) {
        self.core.rest();
        self.effects = Effects::default();
        self.subscribers.shrink_to_fit();
    }
}

/// The state of the engine thread.
#[derive(Debug)]
pub(crate) struct EngineThread {
    pub(crate) groups: Vec<GroupSlot>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Present if the clock follows the runtime.
    pub(crate) runtime_time: Option<RuntimeTime>,
    pub(crate) files: Files,
    /// None on a node that keeps no checkpoints.
    pub(crate) checkpoints: Option<Worker<CheckpointWork>>,
    pub(crate) fetches: Worker<FetchJob>,
    /// None on a node without peers.
    pub(crate) network: Option<Network>,
    /// The groups that are scheduled for a turn.
    pub(crate) due: Vec<usize>,
    /// The timers of the groups.
    pub(crate) wakes: BTreeSet<(Duration, usize)>,
    /// Writes that the log has not accepted yet.
    pub(crate) backlog: Backlog,
    /// Whether the disk is full, as last reported to the cores.
    pub(crate) full: bool,
    /// `None` if retained log must stay even on a full disk.
    pub(crate) reclaimer: Option<Reclaimer>,
    pub(crate) evidence: EvidenceLog,
}

impl EngineThread {
    /// Runs until the node closes.
    ///
    /// A panic on this thread is a bug in the host. The node is then marked as faulted but still
    /// shuts down in order, so that no thread writes to the directory after it is unlocked.
    pub(crate) fn run(mut self) {
        let served = catch_panic(|| self.serve())
            .map_err(|panic| format!("the engine thread panicked: {panic}; this is a bug"));
        if let Err(cause) = &served {
            self.shared.status_cache().fault = Some(cause.clone());
        }
        self.end(served);
    }

    fn serve(&mut self) {
        let mut commands = Vec::new();
        let mut closing = false;
        (0..self.groups.len()).for_each(|group| self.wake(group));
        while !closing {
            let now = self.clock.now();
            for command in commands.drain(..) {
                closing |= matches!(command, Command::Close);
                self.handle(now, command);
            }
            self.check_disk_space();
            self.check_peers(now);
            while let Some((_, group)) = self.wakes.first().filter(|(at, _)| *at <= now).copied() {
                self.wake(group);
            }
            if closing {
                self.shared.status_cache().closing = true;
            }
            for group in std::mem::take(&mut self.due) {
                self.turn(now, group);
            }
            if closing {
                break;
            }
            self.shared.inbox.take(&mut commands, self.wait());
        }
    }

    /// Returns how long the thread may sleep if no command arrives.
    fn wait(&self) -> Option<Duration> {
        if !self.due.is_empty() {
            return Some(Duration::ZERO);
        }
        let wake = self.wakes.first().map(|(at, _)| *at);
        let network = self.network.as_ref().map(Network::wake_at);
        let wake = [wake, network].into_iter().flatten().min();
        let wake = match &self.runtime_time {
            Some(time) => {
                time.wake_at(wake, self.full);
                None
            }
            None => wake.map(|at| at.saturating_sub(self.clock.now())),
        };
        // Poll, because nothing wakes this thread when space becomes available.
        if self.full || !self.backlog.is_empty() {
            return Some(
                wake.map_or(DISK_FULL_POLL_INTERVAL, |wake| wake.min(DISK_FULL_POLL_INTERVAL)),
            );
        }
        wake
    }

    /// Schedules a turn for the group.
    fn wake(&mut self, group: usize) {
        let slot = &mut self.groups[group];
        if let Some(at) = slot.wake.take() {
            self.wakes.remove(&(at, group));
        }
        if !std::mem::replace(&mut slot.is_due, true) {
            self.due.push(group);
        }
    }

    fn wake_all(&mut self) {
        (0..self.groups.len()).for_each(|group| self.wake(group));
    }

    fn turn(&mut self, now: Duration, group: usize) {
        let slot = &mut self.groups[group];
        slot.is_due = false;
        let again = slot.core.turn(now, &mut slot.effects);
        self.publish(group);
        let failed = self.perform(now, group);
        if let Err(cause) = failed {
            self.fail_all(&cause);
        } else if again {
            self.wake(group);
        }
        let has_many = self.groups.len() > 1;
        let slot = &mut self.groups[group];
        if !slot.is_due {
            slot.wake = slot.core.wake_at(now);
            match slot.wake {
                Some(at) => {
                    self.wakes.insert((at, group));
                }
                // A node with only one group keeps its buffers, because it will reuse them.
                None if has_many => {
                    slot.shrink();
                    self.backlog.rest(group);
                }
                None => {}
            }
        }
    }

    fn handle(&mut self, now: Duration, command: Command) {
        if let Some(time) = &mut self.runtime_time {
            time.finished(&command);
        }
        match command {
            Command::Group(group, command) => {
                self.wake(group);
                self.handle_for_group(now, group, command);
            }
            Command::ProposeSpread(parts, deadline) => self.propose_spread(parts, deadline),
            Command::Packet(from, group, packet, permit) => {
                if let Some(network) = &mut self.network
                    && network.heard(from, now)
                {
                    self.report_peer(from, true);
                }
                if let Packet::Alive(members) = packet {
                    // A liveness packet must not wake the group.
                    if let Some(network) = &mut self.network {
                        network.receive_members(now, from, members);
                    }
                } else {
                    self.wake(group);
                    let slot = &mut self.groups[group];
                    slot.core.packet(now, from, packet, &mut slot.effects);
                }
                drop(permit);
            }
            Command::LogFailed(cause) => self.fail_all(&cause),
            Command::Tick => {}
            Command::Close => {
                self.wake_all();
                for slot in &mut self.groups {
                    slot.core.close(&mut slot.effects);
                }
            }
        }
    }

    fn handle_for_group(&mut self, now: Duration, group: usize, command: ForGroup) {
        let GroupSlot { core, effects, subscribers, .. } = &mut self.groups[group];
        match command {
            ForGroup::Propose(frame, deadline, responder) => {
                core.propose(frame, deadline, responder, effects);
            }
            ForGroup::ProposeMany(frames, deadline, responder) => {
                core.propose_many(frames, deadline, responder, effects);
            }
            ForGroup::Read(level, deadline, responder) => {
                core.read(now, level, deadline, responder, effects);
            }
            ForGroup::Decision(id, deadline, responder) => {
                core.decision(id, deadline, responder, effects);
            }
            ForGroup::Subscribe(scope, from, responder) => {
                // A dropped subscriber is otherwise noticed only at its next event, which may never
                // come.
                for (id, _) in subscribers.extract_if(|_, recipient| recipient.events.is_closed()) {
                    core.unsubscribe(id);
                }
                core.subscribe(scope, &from, responder, effects);
            }
            ForGroup::Admin(admin, deadline, responder) => {
                core.admin(admin, deadline, responder, effects);
            }
            // A send fails only if the caller has stopped waiting.
            ForGroup::Decided(index, responder) => drop(responder.send(Ok(core.decided(index)))),
            ForGroup::MemberBatches(after, responder) => {
                drop(responder.send(Ok(core.member_batches(after))));
            }
            ForGroup::Handled(id) => core.handled(id),
            ForGroup::Unsubscribe(id) => {
                subscribers.remove(&id);
                core.unsubscribe(id);
            }
            ForGroup::Durable(seq) => core.durable(seq),
            ForGroup::Checkpointed(index, Ok(())) => core.checkpointed(now, index, effects),
            ForGroup::Checkpointed(index, Err(cause)) => {
                core.fail(
                    format!("the checkpoint at index {index} could not be stored: {cause}"),
                    effects,
                );
            }
            ForGroup::Sealed(index, Ok(seal)) => core.input(Input::Sealed { index, seal }),
            ForGroup::Sealed(index, Err(cause))
            | ForGroup::Snapshot(SnapshotReport::Unreadable { index, cause }) => {
                core.fail(
                    format!("the checkpoint at index {index} cannot be read: {cause}"),
                    effects,
                );
            }
            ForGroup::Fetched(reader, Ok(fetched)) => core.fetched(reader, fetched, effects),
            ForGroup::Fetched(_, Err(cause)) => core.fail(cause, effects),
            ForGroup::Snapshot(report) => {
                if self.network.as_ref().is_some_and(|network| network.is_current(group, &report))
                    && let Some(input) = report.into_input()
                {
                    core.input(input);
                }
            }
            ForGroup::Installed(Ok(mut stored)) => {
                if let Err(error) = core.installed(now, stored.stored()) {
                    core.fail(error.to_string(), effects);
                }
            }
            ForGroup::Installed(Err(cause)) => {
                core.fail(format!("a snapshot could not be installed: {cause}"), effects);
            }
        }
    }

    /// Proposes frames to several groups. Either all of them are admitted or none.
    fn propose_spread(&mut self, parts: Vec<SpreadPart>, deadline: Duration) {
        let refused =
            parts.iter().find_map(|part| self.groups[part.group].core.admits(&part.frames).err());
        for SpreadPart { group, frames, responder } in parts {
            if let Some(error) = &refused {
                let _ = responder.send(Err(ProposeError::clone(error)));
                continue;
            }
            self.wake(group);
            let GroupSlot { core, effects, .. } = &mut self.groups[group];
            core.propose_many(frames, deadline, responder, effects);
        }
    }

    fn fail_all(&mut self, cause: &str) {
        // The log has failed, and pending writes would raise the same error at every turn.
        self.backlog = Backlog::new(self.groups.len());
        self.wake_all();
        for slot in &mut self.groups {
            slot.core.fail(cause, &mut slot.effects);
        }
    }

    /// Reports changes of disk space to the cores, reclaims log if needed, and retries the backlog.
    fn check_disk_space(&mut self) {
        let full = self.backlog.is_disk_full() || self.files.log.is_full();
        if full != self.full {
            self.full = full;
            self.shared.status_cache().full = full;
            self.wake_all();
            for slot in &mut self.groups {
                slot.core.storage_full(full, &mut slot.effects);
            }
        }
        if let Some(reclaimer) = &mut self.reclaimer
            && reclaimer.attempt(self.files.log.take_low_space(), full)
        {
            self.wake_all();
            for slot in &mut self.groups {
                slot.core.reclaim_log();
            }
        }
        if let Err(cause) = self.write() {
            self.fail_all(&cause);
        }
    }

    /// Sends liveness packets, and reports peers that have gone silent to the cores.
    fn check_peers(&mut self, now: Duration) {
        let Some(network) = &mut self.network else { return };
        let stopped = (0..).zip(&self.groups).filter(|(_, slot)| slot.core.faulted().is_some());
        for gone in network.tick(now, stopped.map(|(group, _)| group)) {
            self.report_peer(gone, false);
        }
    }

    fn report_peer(&mut self, node: NodeId, alive: bool) {
        self.wake_all();
        for slot in &mut self.groups {
            slot.core.input(Input::Peer { node, alive });
        }
    }

    /// Publishes the core's status. This must precede its answers, so that a caller never sees a
    /// status older than its answer.
    fn publish(&self, group: usize) {
        let core = &self.groups[group].core;
        self.shared.status_cache().publish(group, core.status(), core.is_ready(), core.faulted());
    }

    /// Performs the core's effects. An error means that the log failed, which stops every group.
    fn perform(&mut self, now: Duration, group: usize) -> Result<(), String> {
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
        if let Some(time) = &mut self.runtime_time {
            time.started(group, effects);
        }
        self.backlog.push(group, effects.writes.drain(..));
        for event in effects.events.drain(..) {
            self.shared.listeners.notify(&event);
        }
        for evidence in effects.evidence.drain(..) {
            self.evidence.report(group, core.inspector().as_deref(), &evidence);
        }
        let written = self.write();
        let slot = &mut self.groups[group];
        if let Some(members) = slot.effects.members.take() {
            slot.members = members;
            self.update_members(now);
        }
        let slot = &mut self.groups[group];
        for fetch in slot.effects.fetches.drain(..) {
            self.fetches.submit((group, fetch));
        }
        // Store before installing: a checkpoint from this turn is older than the snapshot.
        if let (Some(job), Some(worker)) = (slot.effects.checkpoint.take(), &self.checkpoints) {
            worker.submit(CheckpointWork::Store(group, job));
        }
        if let (Some(index), Some(worker)) = (slot.effects.install.take(), &self.checkpoints) {
            worker.submit(CheckpointWork::Install(group, index));
        }
        if let (Some(index), Some(worker)) = (slot.effects.seal.take(), &self.checkpoints) {
            worker.submit(CheckpointWork::Seal(group, index));
        }
        for answer in slot.effects.answers.drain(..) {
            send_answer(&mut slot.core, &mut slot.subscribers, answer);
        }
        for chunk in slot.effects.chunks.drain(..) {
            let id = chunk.subscription;
            notify(&mut slot.core, &mut slot.subscribers, id, SubscriptionEvent::Chunk(chunk));
        }
        for (id, over) in slot.effects.over.drain(..) {
            notify(&mut slot.core, &mut slot.subscribers, id, SubscriptionEvent::Over(over));
            slot.subscribers.remove(&id);
        }
        written
    }

    /// Passes the members of all groups to the transport.
    fn update_members(&mut self, now: Duration) {
        let Some(network) = &mut self.network else { return };
        network.members(now, MemberList::merge(self.groups.iter().map(|slot| &slot.members)));
    }

    /// Submits as much of the backlog as the log accepts.
    fn write(&mut self) -> Result<(), String> {
        let Self { backlog, files, .. } = self;
        let given = backlog.give(|group, writes| files.log.try_submit(group, writes));
        given.map_err(|error| error.to_string())
    }

    /// Shuts the node down in order and publishes the outcome, including any earlier fault.
    fn end(self, served: Result<(), String>) {
        let Self { groups, shared, files, checkpoints, fetches, network, .. } = self;
        let fault = groups.iter().find_map(|slot| slot.core.faulted());
        let mut outcome = served.and_then(|()| fault.map_or(Ok(()), |cause| Err(cause.to_owned())));
        // Close the network first, so that no packet arrives and no transfer still uses the files.
        if let Some(network) = network {
            network.close();
        }
        // Shutdown must finish even if a state machine panics in `drop`.
        let mut joined = catch_panic(|| drop(groups)).is_ok();
        shared.inbox.close().into_iter().for_each(Command::reply_closed);
        joined &= fetches.join();
        joined &= checkpoints.is_none_or(Worker::join);
        let closed = files.close();
        outcome = outcome.and(closed);
        if !joined {
            outcome = outcome.and_then(|()| Err("a thread panicked; this is a bug".into()));
        }
        shared.listeners.end();
        shared.closed.send_replace(Some(outcome));
    }
}

fn send_answer(
    core: &mut HostCore<Waiters>,
    subscribers: &mut HashMap<SubscriptionId, Recipient>,
    answer: Answer<Waiters>,
) {
    // A send fails only if the caller has stopped waiting. The frame's decision still stands.
    match answer {
        Answer::Propose(responder, answer) => drop(responder.send(answer)),
        Answer::ProposeMany(responder, answer) => drop(responder.send(answer)),
        Answer::Read(responder, answer) => drop(responder.send(answer)),
        Answer::Decision(responder, answer) => drop(responder.send(answer)),
        Answer::Admin(responder, answer) => drop(responder.send(answer)),
        Answer::Subscribe(Subscriber { begun, recipient }, answer) => {
            let id = answer.as_ref().ok().copied();
            let wanted = begun.send(answer).is_ok();
            if let Some(id) = id {
                if wanted {
                    subscribers.insert(id, recipient);
                } else {
                    core.unsubscribe(id);
                }
            }
        }
    }
}

fn notify(
    core: &mut HostCore<Waiters>,
    subscribers: &mut HashMap<SubscriptionId, Recipient>,
    id: SubscriptionId,
    event: SubscriptionEvent,
) {
    let listens = subscribers.get(&id).is_some_and(|recipient| recipient.notify(event));
    if !listens {
        subscribers.remove(&id);
        core.unsubscribe(id);
    }
}
