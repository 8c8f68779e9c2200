//! One node process. The work that the real host does on threads runs here in explicit steps.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{Admin, EngineDriver, Input, LogWrite, ProtocolVersion};
use quorate_host_core::{
    Answer, CheckpointJob, CheckpointPolicy, CoreConfig, Effects, FaultKind, Fetch, Fetched,
    GroupStores, HashedFrame, HostCore, MachineJob, MemberList, Packet, RecoveredCheckpoint,
    Responders, Retain, Sent, SessionLimits, Stamp, Start, Stores, StoresConfig,
    SubscriptionEndReason, SubscriptionId, holds_export, store_export, store_position,
};
use quorate_replicator::{
    Accepted, AdminError, Consistency, Cursor, Decision, Frame, FrameId, GroupId, GroupStatus,
    NodeId, OpenError, Position, ProposeError, ReadError, Scope, StateMachine, SubscribeError,
};
use quorate_shard::{ColdLimits, Shards, ShardsBuilder};
use quorate_storage::{
    CheckpointError, CheckpointStore, DataDir, DataMode, Disk, Entry, Health, Identity, Index, Log,
    LogConfig, LogError, LogReader, Pin, Recovered, SimDisk, Staged,
};

use crate::blocking_machine::BlockingMachine;
use crate::checker::{CheckedMachine, Checker};
use crate::copies::Copies;
use crate::counters::Counters;
use crate::workload::Workload;

/// The only group.
pub(crate) const GROUP: GroupId = GroupId::new(0);
/// The id of the cluster.
pub(crate) const CLUSTER: [u8; 16] = [1; 16];
const LOG_GROUP: GroupId = GroupId::new(0);

/// The maximum number of maintenance steps after a commit.
const MAINTAIN_STEPS: usize = 4;

/// The history that a node retains for the watcher: a few of the largest values.
const HISTORY_BYTES: u64 = 8 << 20;

/// Namespaces with a large value stay in memory, which keeps runs fast.
const COLD_NAMESPACE_BYTES_MAX: u64 = 64 << 10;

/// Identifies callers by the call numbers that the simulator assigns.
#[derive(Debug)]
pub(crate) enum CallNumbers {}

impl Responders for CallNumbers {
    type Propose = u64;
    type ProposeMany = u64;
    type Read = u64;
    type Decision = u64;
    type Subscribe = u64;
    type Admin = u64;
}

/// An answer or subscription event from a node.
#[derive(Debug)]
pub(crate) enum NodeEvent {
    Proposed(u64, Result<Vec<Decision>, ProposeError>),
    Read(u64, Result<Position, ReadError>),
    Decided(u64, Result<Decision, ReadError>),
    Subscribed(Result<SubscriptionId, SubscribeError>),
    Accepted(Vec<Accepted>, Position),
    Over(SubscriptionEndReason),
    Admin(u64, Result<(), AdminError>),
}

/// Adds the extensions or types of a workload to a state machine.
pub(crate) type Register = fn(ShardsBuilder) -> ShardsBuilder;

/// Limits that vary by seed, but are the same for all nodes and restarts within a run.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) checkpoint_bytes: u64,
    pub(crate) retain_bytes: u64,
    /// Whether a full disk trims retained log, which may cut off subscribers.
    pub(crate) reclaims: bool,
    pub(crate) session_idle_ms: u64,
    pub(crate) unsettled_max: usize,
    pub(crate) reply_bytes_max: usize,
    pub(crate) frames_in_flight_max: usize,
    pub(crate) log: LogConfig,
    /// Whether followers forward proposals.
    pub(crate) forward: bool,
    pub(crate) register: Register,
    pub(crate) workload: Workload,
    /// Whether jobs apply batches: all, or those that are drawn as slow.
    pub(crate) runs_jobs: bool,
}

impl Settings {
    /// Returns whether the session limits are the production ones, which operator commands need in
    /// order to work on the node's directory.
    pub(crate) fn has_usual_sessions(&self) -> bool {
        let usual = SessionLimits::default();
        (self.session_idle_ms, self.unsettled_max, self.reply_bytes_max)
            == (usual.idle_ms, usual.unsettled_max, usual.reply_bytes_max)
    }
}

/// The parameters for starting a node.
#[derive(Debug)]
pub(crate) struct StartParams<'a> {
    pub(crate) disk: &'a SimDisk,
    pub(crate) node: NodeId,
    /// The founding members.
    pub(crate) members: &'a [NodeId],
    /// The store id to use when the disk is empty.
    pub(crate) store: [u8; 16],
    pub(crate) seed: u64,
    pub(crate) settings: &'a Settings,
    /// The checker for the state machine's replies, or `None` for a Byzantine node.
    pub(crate) checker: Option<&'a Checker>,
    /// Whether to drop the journal, and whether to drop undecided candidates.
    pub(crate) forgets: (bool, bool),
    /// Whether to treat unflushed writes as durable.
    pub(crate) is_unflushed: bool,
    pub(crate) protocols: std::ops::RangeInclusive<ProtocolVersion>,
}

/// A checkpoint's mark, and the decided log entries with their proofs.
pub(crate) type History = (Option<Bytes>, Vec<(Entry, Bytes)>);

pub(crate) struct Node {
    core: HostCore<CallNumbers>,
    effects: Effects<CallNumbers>,
    log: Log,
    reader: LogReader,
    pub(crate) checkpoints: CheckpointStore,
    /// A checkpoint pinned by a long read, and the digest of its contents when it was pinned.
    pinned: Option<(Pin, u64)>,
    job: Option<CheckpointJob>,
    machine_job: Option<MachineJob>,
    workload: Workload,
    /// Draws how many batches a job has time for.
    rng: fastrand::Rng,
    /// The index of the checkpoint whose seal the engine has requested.
    seal: Option<Index>,
    fetches: VecDeque<Fetch>,
    /// Writes that wait because the log was full.
    backlog: VecDeque<Vec<LogWrite>>,
    /// Whether a block is written but not yet synced.
    written: bool,
    full: bool,
    reclaims: bool,
    is_unflushed: bool,
    /// Whether the node has stopped because its stored data is corrupt.
    found_corruption: bool,
    /// Whether the state at the start was older than the checkpoint by which the log is trimmed.
    pub(crate) began_behind_checkpoint: bool,
    /// Whether the last export of the database has failed.
    pub(crate) has_failed_export: bool,
    /// A received snapshot that awaits installation, with the id that its sender assigned.
    staged: Option<(u128, Staged)>,
    /// The index of the staged snapshot that the engine has asked to install.
    install: Option<Index>,
    /// A model of this node's log.
    pub(crate) copies: Copies,
    pub(crate) node_events: Vec<NodeEvent>,
    /// Packets for other nodes.
    pub(crate) outbox: Vec<Sent>,
    /// Checkpoints to be streamed.
    pub(crate) snapshots: Vec<(NodeId, Index, Bytes)>,
    /// The new membership, if it has changed.
    pub(crate) members: Option<MemberList>,
    pub(crate) shards: Shards,
    /// Dropped last: it holds the lock.
    directory: DataDir,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("core", &self.core).finish_non_exhaustive()
    }
}

/// Returns an empty state machine and a handle for reading its state.
pub(crate) fn machine(
    register: Register,
    checker: Option<&Checker>,
) -> (Box<dyn StateMachine>, Shards) {
    build_machine(Shards::builder(), register, checker)
}

/// Lets half of the node starts keep cold namespaces, so that the checkers compare both kinds.
fn builder_for(seed: u64) -> ShardsBuilder {
    if seed.is_multiple_of(2) {
        return Shards::builder();
    }
    let mut limits = ColdLimits::default();
    limits.namespace_bytes_max = COLD_NAMESPACE_BYTES_MAX;
    Shards::builder().cold(Mutex::new(Vec::new()), limits)
}

fn build_machine(
    builder: ShardsBuilder,
    register: Register,
    checker: Option<&Checker>,
) -> (Box<dyn StateMachine>, Shards) {
    let builder = builder.extension(Counters).history_bytes(HISTORY_BYTES);
    let (machine, shards) = register(builder).build();
    let machine: Box<dyn StateMachine> = Box::new(machine);
    match checker {
        Some(checker) => {
            let (checker, state) = (checker.clone(), shards.clone());
            (Box::new(CheckedMachine { machine, state, checker }), shards)
        }
        None => (machine, shards),
    }
}

impl Node {
    pub(crate) fn open<D: EngineDriver>(
        driver: &D,
        config: &D::Config,
        start_params: StartParams<'_>,
        now: Duration,
    ) -> Result<Self, OpenError> {
        let StartParams { disk, node, members, store, seed, settings, .. } = start_params;
        let stores_config = StoresConfig {
            store,
            mode: DataMode::Create,
            log: settings.log.clone(),
            checkpoint_cache_bytes: 64 << 10,
        };
        let (machine, shards) =
            build_machine(builder_for(seed), settings.register, start_params.checker);
        let mut machine = BlockingMachine::wrap(machine, settings.workload, disk, seed);
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let identity = Identity {
            cluster: CLUSTER,
            node: node.number(),
            driver: D::NAME.into(),
            groups: 1,
            machine: machine.name(),
        };
        let owners = match machine.own_disk() {
            Some(_) => std::slice::from_mut(&mut machine),
            None => &mut [],
        };
        let (stores, mut databases) =
            Stores::open_with_databases(disk, Path::new("sim"), &identity, stores_config, owners)?;
        let Stores { directory, log, mut groups } = stores;
        let stored = groups.remove(0);
        let checkpointed = stored.checkpoints.latest().map_or(0, |meta| meta.index);
        let mut checkpoint = match databases.pop() {
            Some(database) => {
                let stamp = Stamp::new(&directory, log.reader().durable_lsn());
                database.resume(
                    &mut *machine,
                    &stored.checkpoints,
                    stored.recovered.first,
                    stamp,
                )?
            }
            None => stored.checkpoint()?,
        };
        let GroupStores { checkpoints, mut recovered } = stored;
        forget(&mut recovered, start_params.forgets);
        let floor = checkpoints.latest().map_or(0, |meta| meta.index);
        let copies = Copies::recovered(floor, &recovered);
        let start = Start {
            members: members.to_vec(),
            incarnation: directory.store(),
            seed,
            machine,
            checkpoint: checkpoint.as_mut().map(RecoveredCheckpoint::stored),
            log: recovered,
        };
        // A checkpoint without metadata stands for a state that is lost.
        let resumed = start.checkpoint.as_ref().filter(|stored| !stored.words.is_empty());
        let began_behind_checkpoint = resumed.map_or(0, |stored| stored.index) < checkpointed;
        let mut core_config = CoreConfig::new(GROUP, node);
        core_config.checkpoint = CheckpointPolicy {
            log_bytes: settings.checkpoint_bytes,
            interval: Duration::from_secs(5),
            stored: true,
        };
        core_config.checkpoint_log_bytes_max = 8 * settings.checkpoint_bytes;
        core_config.retain = Retain { bytes: settings.retain_bytes, age: Duration::ZERO };
        (core_config.protocol_min, core_config.protocol_max) =
            start_params.protocols.clone().into_inner();
        core_config.forward = settings.forward;
        core_config.frames_in_flight_max = settings.frames_in_flight_max;
        core_config.sessions.idle_ms = settings.session_idle_ms;
        core_config.sessions.unsettled_max = settings.unsettled_max;
        core_config.sessions.reply_bytes_max = settings.reply_bytes_max;
        let mut core = HostCore::open(core_config, driver, config, start, now)?;
        if settings.runs_jobs {
            core.enable_jobs();
        }
        let reader = log.reader();
        Ok(Self {
            core,
            effects: Effects::default(),
            log,
            reader,
            checkpoints,
            pinned: None,
            job: None,
            machine_job: None,
            workload: settings.workload,
            rng: fastrand::Rng::with_seed(seed),
            seal: None,
            fetches: VecDeque::new(),
            backlog: VecDeque::new(),
            written: false,
            full: false,
            reclaims: settings.reclaims,
            is_unflushed: start_params.is_unflushed,
            found_corruption: false,
            began_behind_checkpoint,
            has_failed_export: false,
            staged: None,
            install: None,
            copies,
            node_events: Vec::new(),
            outbox: Vec::new(),
            snapshots: Vec::new(),
            members: None,
            shards,
            directory,
        })
    }

    // ----- requests

    /// Proposes one frame, or several as a list.
    pub(crate) fn propose(&mut self, mut frames: Vec<Frame>, deadline: Duration, call: u64) {
        if frames.len() == 1 {
            let frame = HashedFrame::lazy(frames.remove(0));
            self.core.propose(frame, deadline, call, &mut self.effects);
        } else {
            let frames = frames.into_iter().map(HashedFrame::lazy).collect();
            self.core.propose_many(frames, deadline, call, &mut self.effects);
        }
    }

    pub(crate) fn read(
        &mut self,
        now: Duration,
        level: Consistency,
        deadline: Duration,
        call: u64,
    ) {
        self.core.read(now, level, deadline, call, &mut self.effects);
    }

    pub(crate) fn decision(&mut self, id: FrameId, deadline: Duration, call: u64) {
        self.core.decision(id, deadline, call, &mut self.effects);
    }

    pub(crate) fn subscribe(&mut self, from: &Cursor) {
        self.core.subscribe(Scope::All, from, 0, &mut self.effects);
    }

    pub(crate) fn handled(&mut self, id: SubscriptionId) {
        self.core.handled(id);
    }

    pub(crate) fn admin(&mut self, admin: Admin, deadline: Duration, call: u64) {
        self.core.admin(admin, deadline, call, &mut self.effects);
    }

    pub(crate) fn packet(&mut self, now: Duration, from: NodeId, packet: Packet) {
        // The real host applies the same filter to incoming packets.
        if let Packet::Forward(forward) = &packet
            && self.core.inspector().is_some_and(|it| !it.admits_batch(&forward.batch))
        {
            return;
        }
        self.core.packet(now, from, packet, &mut self.effects);
    }

    pub(crate) fn input(&mut self, input: Input) {
        self.core.input(input);
    }

    pub(crate) fn peer_gone(&mut self, node: NodeId) {
        self.core.peer_gone(node);
    }

    // ----- turns

    /// Sets the wall clock, which is correct on all nodes, to the time of the simulation.
    pub(crate) fn set_calendar(&mut self, now: Duration) {
        self.core.set_calendar((std::time::UNIX_EPOCH + now).into());
    }

    /// Runs turns until further progress needs the disk.
    pub(crate) fn turn(&mut self, now: Duration) {
        loop {
            let again = self.core.turn(now, &mut self.effects);
            self.perform();
            if !again {
                break;
            }
        }
        self.shards.cool(0).expect("a file in memory is never full");
        // A wake-up time that has already passed would make the real engine thread spin.
        let wake = self.core.wake_at(now);
        assert!(
            wake.is_none_or(|at| at > now),
            "the wake-up time {wake:?} must be after the turn at {now:?}"
        );
        let full = self.log.health() == Health::Full || !self.backlog.is_empty();
        if full != self.full {
            self.full = full;
            self.core.set_storage_full(full);
            self.core.set_unfit(full);
            if full && self.reclaims {
                self.core.reclaim_log();
            }
        }
    }

    fn perform(&mut self) {
        let effects = std::mem::take(&mut self.effects);
        if !effects.writes.is_empty() {
            self.copies.written(&effects.writes);
            self.backlog.push_back(effects.writes);
            self.feed();
        }
        for answer in effects.answers {
            self.node_events.push(match answer {
                Answer::Propose(call, answer) => {
                    NodeEvent::Proposed(call, answer.map(|decision| vec![decision]))
                }
                Answer::ProposeMany(call, answer) => NodeEvent::Proposed(call, answer),
                Answer::Read(call, answer) => NodeEvent::Read(call, answer),
                Answer::Decision(call, answer) => NodeEvent::Decided(call, answer),
                Answer::Subscribe(_, answer) => NodeEvent::Subscribed(answer),
                Answer::Admin(call, answer) => NodeEvent::Admin(call, answer),
            });
        }
        for chunk in effects.chunks {
            self.node_events.push(NodeEvent::Accepted(chunk.frames, chunk.reached));
        }
        self.node_events.extend(effects.over.into_iter().map(|(_, over)| NodeEvent::Over(over)));
        self.fetches.extend(effects.fetches);
        if let Some(job) = effects.checkpoint {
            self.job = Some(job);
        }
        if let Some(job) = effects.job {
            self.machine_job = Some(job);
        }
        self.seal = effects.seal.or(self.seal);
        if let Some(index) = effects.install {
            self.install = Some(index);
        }
        if let Some(index) = effects.discard {
            self.staged.take_if(|(_, staged)| staged.meta().index == index);
        }
        self.outbox.extend(effects.sends);
        self.snapshots.extend(effects.snapshots);
        if effects.members.is_some() {
            self.members = effects.members;
        }
    }

    /// Submits the backlog to the log.
    fn feed(&mut self) {
        while let Some(writes) = self.backlog.front() {
            let writes = writes.iter().map(|w| (w.seq, w.flush, w.record.clone())).collect();
            match self.log.submit(LOG_GROUP, writes) {
                Ok(()) => {
                    let writes = self.backlog.pop_front();
                    let last = writes.and_then(|writes| Some(writes.last()?.seq));
                    if let (Some(last), true) = (last, self.is_unflushed) {
                        self.core.durable(last);
                    }
                }
                Err(LogError::Full) => return,
                Err(error) => return self.fail_log(&error),
            }
        }
    }

    fn stop(&mut self, cause: impl ToString, is_corruption: bool) {
        self.found_corruption |= is_corruption && self.core.faulted().is_none();
        self.core.fail(cause.to_string(), &mut self.effects);
    }

    fn fail_log(&mut self, error: &LogError) {
        self.stop(error, matches!(error, LogError::Corrupt { .. }));
    }

    fn fail_checkpoint(&mut self, error: &CheckpointError) {
        self.stop(error, matches!(error, CheckpointError::Damaged { .. }));
    }

    // ----- the thread of the state machine

    pub(crate) const fn has_machine_job(&self) -> bool {
        self.machine_job.is_some()
    }

    /// Runs the pending job of the state machine, if there is one, and then a turn.
    pub(crate) fn step_machine(&mut self, now: Duration) {
        if let Some(job) = self.machine_job.take() {
            let stamp = Stamp::new(&self.directory, self.watermark());
            let finished = job.run(stamp, &mut || self.rng.u8(..8) > 0);
            self.core.job_finished(now, finished, &mut self.effects);
        }
        self.turn(now);
    }

    /// Returns whether the node has lost its database, and has no snapshot yet.
    pub(crate) const fn awaits_snapshot(&self) -> bool {
        self.core.awaits_snapshot()
    }

    // ----- the log

    /// Writes a block if one is due. Returns `true` if a block now awaits a sync.
    pub(crate) fn begin_commit(&mut self) -> bool {
        self.feed();
        if !self.written && self.log.wants_commit() {
            match self.log.commit_write() {
                Ok(written) => self.written = written,
                Err(LogError::Full) => {}
                Err(error) => self.fail_log(&error),
            }
        }
        self.written
    }

    /// Syncs the block that was written.
    pub(crate) fn end_commit(&mut self) {
        self.written = false;
        match self.log.commit_sync() {
            Ok(durable) => {
                for (_, seq) in durable {
                    self.copies.durable(seq);
                    self.core.durable(seq);
                }
            }
            Err(LogError::Full) => {}
            Err(error) => self.fail_log(&error),
        }
    }

    /// Runs a few steps of background log maintenance.
    pub(crate) fn maintain(&mut self) {
        for _ in 0..MAINTAIN_STEPS {
            match self.log.maintain() {
                Ok(true) => {}
                Ok(false) | Err(LogError::Full) => return,
                Err(error) => return self.fail_log(&error),
            }
        }
    }

    /// Runs one step of log work: a write, a sync or maintenance.
    pub(crate) fn step_log(&mut self, now: Duration) {
        if self.written {
            self.end_commit();
        } else if !self.begin_commit() {
            match self.log.maintain() {
                Ok(_) | Err(LogError::Full) => {}
                Err(error) => self.fail_log(&error),
            }
        }
        self.turn(now);
    }

    /// Returns whether the log is out of space.
    pub(crate) fn is_full(&self) -> bool {
        self.full
    }

    // ----- checkpoints and snapshots

    pub(crate) fn has_job(&self) -> bool {
        self.job.is_some() || self.seal.is_some()
    }

    /// Computes a requested seal, then stores the pending checkpoint. Returns `true` if a
    /// checkpoint was stored.
    pub(crate) fn step_checkpoint(&mut self, now: Duration) -> bool {
        if let Some(index) = self.seal.take() {
            let pin = self.checkpoints.pin().map(|pin| pin.filter(|it| it.meta().index == index));
            match pin.and_then(|pin| pin.map(|pin| pin.seal()).transpose()) {
                Ok(seal) => self.core.input(Input::Sealed { index, seal }),
                Err(error) => self.fail_checkpoint(&error),
            }
            self.turn(now);
        }
        let Some(mut job) = self.job.take() else { return false };
        let export = job.export.take();
        let (index, write) = (job.index, job.into_write(self.reader.durable_lsn()));
        let stored = match export.map(|it| store_export(&self.checkpoints, &write, it, &|| false)) {
            Some(Ok(())) => {
                self.has_failed_export = false;
                Ok(())
            }
            Some(Err(cause)) => {
                self.has_failed_export = true;
                self.core.export_failed(now, cause.to_string());
                store_position(&self.checkpoints, &write)
            }
            None if self.workload == Workload::Database => {
                store_position(&self.checkpoints, &write)
            }
            None => self.checkpoints.write(write),
        };
        match stored {
            Ok(()) => self.core.checkpointed(now, index, &mut self.effects),
            Err(error) => self.fail_checkpoint(&error),
        }
        self.turn(now);
        self.core.faulted().is_none()
    }

    /// Rereads the pinned checkpoint, or pins the newest if none is pinned. Returns `false` if the
    /// pinned contents have changed.
    pub(crate) fn step_pin(&mut self) -> bool {
        match self.pinned.take() {
            Some((pin, before)) => digest(&pin).is_none_or(|now| now == before),
            None => {
                let pin = self.checkpoints.pin().ok().flatten();
                self.pinned = pin.and_then(|pin| digest(&pin).map(|digest| (pin, digest)));
                true
            }
        }
    }

    /// Returns whether the node can receive a snapshot at `index`. Only one can be staged at once.
    pub(crate) fn may_receive(&self, index: Index) -> bool {
        self.staged.is_none() && !self.covers(index) && self.core.faulted().is_none()
    }

    /// Returns whether the newest checkpoint makes a snapshot at `index` useless.
    fn covers(&self, index: Index) -> bool {
        let needed = index + u64::from(self.awaits_snapshot());
        self.checkpoints.latest().is_some_and(|meta| meta.index >= needed)
    }

    /// Pins the newest checkpoint, unless it is only the position of a database.
    pub(crate) fn pin_state(&self) -> Option<Pin> {
        let pin = self.checkpoints.pin().ok().flatten();
        pin.filter(|pin| self.workload != Workload::Database || holds_export(&pin.summary()))
    }

    /// Returns the sequence number of the last durable log block.
    pub(crate) fn watermark(&self) -> u64 {
        self.reader.durable_lsn()
    }

    /// Returns whether this snapshot is already staged, or the active checkpoint covers it.
    pub(crate) fn has_snapshot(&self, id: u128, index: Index) -> bool {
        self.staged.as_ref().is_some_and(|(staged, _)| *staged == id) || self.covers(index)
    }

    /// Records a snapshot that is fully received and durable.
    pub(crate) fn staged(&mut self, id: u128, staged: Staged) {
        self.staged = Some((id, staged));
    }

    /// Notifies the engine of a staged snapshot. Called each time the sender offers it.
    pub(crate) fn notify_staged(&mut self, now: Duration, from: NodeId, id: u128, head: Bytes) {
        let Some((_, staged)) = self.staged.as_ref().filter(|(staged, _)| *staged == id) else {
            return;
        };
        // A disk error here fails only the snapshot, not the node.
        let Ok(seal) = staged.seal() else { return };
        let (index, mark) = (staged.meta().index, staged.meta().mark.clone());
        self.core.input(Input::SnapshotStaged { from, index, mark, seal: Some(seal), head });
        self.turn(now);
    }

    pub(crate) fn wants_install(&self) -> bool {
        self.install.is_some()
    }

    /// Finishes any pending checkpoint, then installs the staged snapshot.
    pub(crate) fn step_install(&mut self, now: Duration) {
        self.step_checkpoint(now);
        let (Some(index), None) = (self.install.take(), self.core.faulted()) else { return };
        let (_, staged) = self.staged.take().expect("the snapshot to install is staged");
        assert_eq!(staged.meta().index, index, "the staged snapshot has the requested index");
        let pinned = self.checkpoints.install(staged).and_then(|_| self.checkpoints.pin());
        match pinned {
            Ok(pin) if self.workload.has_jobs() => {
                let snapshot = RecoveredCheckpoint::new(pin.expect("it was installed"));
                self.core.restore(now, Box::new(snapshot), &mut self.effects);
            }
            Ok(pin) => {
                let mut recovered = RecoveredCheckpoint::new(pin.expect("it was installed"));
                if let Err(error) = self.core.installed(now, recovered.stored()) {
                    // The error is only text. If the disk can read the data, they are corrupt.
                    match self.checkpoints.pin().and_then(|pin| pin.map(|it| it.seal()).transpose())
                    {
                        Ok(_) => self.stop(error, true),
                        Err(unreadable) => self.fail_checkpoint(&unreadable),
                    }
                }
            }
            Err(error) => self.fail_checkpoint(&error),
        }
        self.turn(now);
    }

    // ----- readers

    pub(crate) fn has_fetch(&self) -> bool {
        !self.fetches.is_empty()
    }

    /// Serves the oldest pending log read.
    pub(crate) fn step_fetch(&mut self, now: Duration) {
        let Some(fetch) = self.fetches.pop_front() else { return };
        let fetched = match self.reader.read(LOG_GROUP, fetch.range, fetch.bytes_max) {
            // The real host treats this as corruption: engines request only entries that exist.
            Ok(entries) if entries.is_empty() => {
                return self.stop("the requested log entries do not exist", false);
            }
            Ok(entries) => Fetched::Entries(entries),
            Err(LogError::Trimmed { first }) => Fetched::Trimmed(first),
            Err(error) => return self.fail_log(&error),
        };
        self.core.fetched(fetch.reader, fetched, &mut self.effects);
        self.turn(now);
    }

    /// Returns all log entries, each with its proof if it has one.
    pub(crate) fn entries(&self) -> Result<Vec<(Entry, Bytes)>, LogError> {
        let read = |first| self.reader.read(LOG_GROUP, first..Index::MAX, usize::MAX);
        match read(1) {
            Err(LogError::Trimmed { first }) => read(first),
            read => read,
        }
    }

    /// Returns the input for an audit: the checkpoint's mark, and the decided entries with proofs.
    pub(crate) fn history(&self) -> Result<History, LogError> {
        let mark = self.checkpoints.latest().map(|meta| meta.mark);
        let log = self.entries()?.into_iter().take_while(|(_, proof)| !proof.is_empty());
        Ok((mark, log.collect()))
    }

    // ----- status

    /// Returns whether no disk I/O is pending.
    pub(crate) fn is_quiet(&self) -> bool {
        let has_job = self.job.is_some() || self.has_machine_job();
        !self.written && !self.log.wants_commit() && self.fetches.is_empty() && !has_job
    }

    pub(crate) fn wake_at(&self, now: Duration) -> Option<Duration> {
        self.core.wake_at(now)
    }

    pub(crate) fn faulted(&self) -> Option<&str> {
        self.core.faulted()
    }

    /// Returns whether the fault of the node is one that no disk or network may cause.
    pub(crate) fn has_bug(&self) -> bool {
        matches!(self.core.fault_kind(), Some(FaultKind::Panic | FaultKind::Diverged))
    }

    pub(crate) const fn found_corruption(&self) -> bool {
        self.found_corruption
    }

    pub(crate) fn status(&self) -> GroupStatus {
        self.core.status()
    }

    /// Kills the node without any cleanup on disk. Returns the model of its log.
    pub(crate) fn end(mut self, disk: &SimDisk) -> Copies {
        let copies = std::mem::take(&mut self.copies);
        untouched(disk, self);
        copies
    }

    /// Shuts the node down cleanly.
    pub(crate) fn close(mut self) -> Result<(), LogError> {
        self.core.close(&mut self.effects);
        self.log.close().map(drop)
    }
}

/// Drops the journal notes, the undecided candidates, or both from a recovered log.
fn forget(log: &mut Recovered, (notes, candidates): (bool, bool)) {
    if notes {
        log.notes.clear();
    }
    if candidates {
        let decided: BTreeSet<_> = log.decided.iter().map(|(index, ..)| *index).collect();
        log.entries.retain(|entry| decided.contains(&entry.index));
    }
}

/// Returns a digest of a checkpoint's state machine data, or `None` on a disk error.
fn digest(pin: &Pin) -> Option<u64> {
    const PAIRS_MAX: usize = 1000;
    const BYTES_MAX: usize = 1 << 20;
    let mut hasher = DefaultHasher::new();
    let mut last: Option<Bytes> = None;
    loop {
        let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let pairs = pin.read_machine(from, PAIRS_MAX, BYTES_MAX).ok()?;
        let Some((key, _)) = pairs.last() else { return Some(hasher.finish()) };
        last = Some(key.clone());
        pairs.hash(&mut hasher);
    }
}

/// Drops a value while preventing its destructor from changing the disk.
pub(crate) fn untouched<T>(disk: &SimDisk, it: T) {
    disk.set_read_only(true);
    drop(it);
    disk.set_read_only(false);
}
