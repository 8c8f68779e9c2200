//! A single-node run: a workload with faults, followed by healing and the final checks.
//!
//! ```text
//!   seed ---> scenario: clients, time, faults
//!                |                    ^
//!                v                    | answers, accepted frames
//!   Node: HostCore - Log - CheckpointStore - ShardMachine
//!                |                              Oracle: checks the invariants
//!                v
//!             SimDisk: power cuts, torn sectors, EIO, ENOSPC
//! ```

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use quorate_driver_api::ProtocolVersion;
use quorate_driver_local::LocalConfig;
use quorate_host::SwitchError;
use quorate_host_core::SubscriptionId;
use quorate_replicator::{
    Consistency, Cursor, Frame, FrameId, GroupId, OpenError, Position, ReadError, SubscribeError,
    limits,
};
use quorate_storage::{Fault, Keep, LogConfig, SimDisk};

use crate::client::{Client, refuses_all};
use crate::copies::Copies;
use crate::coverage::Coverage;
use crate::load::Load;
use crate::node::{Node, NodeEvent, Settings, StartParams};
use crate::oracle::{Observer, Oracle};
use crate::short_run::{LIST_MAX, ShortRun};
use crate::state_dump::dump_state;
use crate::switching::{Drivers, Kind, NODE, active_driver};
use crate::violation::{Checked, Violation, violation};
use crate::workload::Workload;

/// Statistics of one or more single-node runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Distinct accepted frames.
    pub frames: u64,
    /// Answers that clients got.
    pub answers: u64,
    /// Power cuts.
    pub power_cuts: u64,
    /// Restarts without a power cut.
    pub restarts: u64,
    /// Disk operations that were made to fail.
    pub disk_faults: u64,
    /// Driver switches.
    pub switches: u64,
    /// Checkpoints stored.
    pub checkpoints: u64,
    /// Disk operations.
    pub disk_ops: u64,
    /// Frames whose outcome stayed unknown because their session ended.
    pub orphans: u64,
    /// What happened to locks, event streams or a replicated type.
    pub service: Coverage,
    /// A hash of all events, identical for runs of the same seed.
    pub events: u64,
}

impl Report {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Self) {
        self.frames += other.frames;
        self.answers += other.answers;
        self.power_cuts += other.power_cuts;
        self.restarts += other.restarts;
        self.disk_faults += other.disk_faults;
        self.switches += other.switches;
        self.checkpoints += other.checkpoints;
        self.disk_ops += other.disk_ops;
        self.orphans += other.orphans;
        self.service.add(&other.service);
        self.events ^= other.events;
    }
}

/// The length and faults of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// The number of steps before healing.
    pub(crate) steps: u32,
    /// Whether to inject random faults.
    pub(crate) faults: bool,
    /// The disk operation at which to cut the power, and how much unsynced data survives.
    pub(crate) cut: Option<(u64, Keep)>,
}

impl Plan {
    /// A run with random faults.
    pub(crate) const WITH_FAULTS: Self = Self { steps: 1500, faults: true, cut: None };
}

/// A node that is upgraded during its run starts this often with the first protocol version.
const OLD_STARTS: u32 = 8;

/// The approximate number of disk operations in a driver switch.
const SWITCH_OPS: u64 = 120;

/// The smallest log segment size that a real node accepts.
const SEGMENT_BYTES: u64 =
    (2 * (limits::MESSAGE_BYTES_MAX as u64 + (64 << 10))).next_multiple_of(512);

/// The number of steps in which a healed node must answer all requests.
const HEALED_STEPS: u32 = 20_000;

/// Simulates one seed on a single node. `trace` receives a log of events.
///
/// # Errors
///
/// Returns the first violation.
pub fn run(seed: u64, trace: &mut dyn FnMut(&str)) -> Result<Report, Violation> {
    run_with(Workload::Keys, seed, trace)
}

/// Like [`run`], with the given workload.
///
/// # Errors
///
/// Returns the first violation.
pub fn run_with(
    workload: Workload,
    seed: u64,
    trace: &mut dyn FnMut(&str),
) -> Result<Report, Violation> {
    run_plan(seed, Plan::WITH_FAULTS, Load::built_in(workload, seed), trace)
}

pub(crate) fn run_plan(
    seed: u64,
    plan: Plan,
    load: Load,
    trace: &mut dyn FnMut(&str),
) -> Result<Report, Violation> {
    let mut scenario = Scenario::new(seed, plan, load, trace);
    scenario.run_fault_phase()?;
    scenario.heal()?;
    scenario.final_checks()?;
    Ok(scenario.report)
}

/// Lets the state machine work until it has nothing left to do.
fn finish_jobs(node: &mut Node, now: Duration) {
    while node.has_machine_job() {
        node.step_machine(now);
    }
}

struct Scenario<'a> {
    rng: fastrand::Rng,
    plan: Plan,
    short: Option<ShortRun>,
    trace: &'a mut dyn FnMut(&str),
    now: Duration,
    disk: SimDisk,
    settings: Settings,
    drivers: Drivers,
    /// The driver that currently owns the data directory.
    kind: Kind,
    /// Whether this run switches drivers.
    switches: bool,
    /// The remaining starts with the first protocol version.
    old_starts: u32,
    node: Option<Node>,
    /// The log contents when the last process ended.
    copies: Copies,
    clients: Vec<Client>,
    /// The client and frames of each call pending in the current process.
    calls: HashMap<u64, (usize, Vec<FrameId>)>,
    queries: HashMap<u64, (usize, FrameId)>,
    /// Late duplicates of answered frames.
    duplicates: HashMap<u64, Vec<FrameId>>,
    /// Proposals that reuse the id of an answered frame.
    impostors: HashMap<u64, FrameId>,
    next_call: u64,
    /// The subscriber's progress, tracked as a real subscriber would track it.
    cursor: Cursor,
    observer: Observer,
    subscription: Option<SubscriptionId>,
    /// Whether the subscriber must subscribe again.
    is_ahead: bool,
    /// The lowest position that the pending read may return.
    read_floor: Option<Position>,
    oracle: Oracle,
    report: Report,
    hasher: DefaultHasher,
    /// False once everything is healed.
    faults_on: bool,
    /// How often the node stopped after everything was healed.
    late_faults: u64,
}

impl<'a> Scenario<'a> {
    fn new(seed: u64, plan: Plan, load: Load, trace: &'a mut dyn FnMut(&str)) -> Self {
        let runs_jobs = load.runs_jobs();
        let Load { workload, register, checker, short } = load;
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut settings = Settings {
            checkpoint_bytes: [2 << 10, 16 << 10, 1 << 40][rng.usize(..3)],
            retain_bytes: [0, 8 << 10, 1 << 40][rng.usize(..3)],
            // The oracle needs a subscriber that sees every frame.
            reclaims: false,
            session_idle_ms: [300, 5_000, 600_000][rng.usize(..3)],
            unsettled_max: [6, 1024][rng.usize(..2)],
            reply_bytes_max: limits::SESSION_REPLY_BYTES_MAX,
            frames_in_flight_max: [64, 1 << 16][rng.usize(..2)],
            log: LogConfig::small(),
            forward: true,
            runs_jobs,
            register,
            workload,
        };
        let mut local = LocalConfig::default();
        local.batches_in_flight = 1 + rng.u32(..3);
        // One seed in 16 switches drivers. This bypasses the RNG, so other seeds are unaffected.
        // A switch copies a database to real files.
        let may_switch = plan.faults && short.is_none() && workload != Workload::Database;
        let switches = may_switch && seed % 16 == 15;
        if switches {
            // A driver switch opens the directory with the production limits.
            (settings.session_idle_ms, settings.unsettled_max) =
                (limits::SESSION_IDLE_MS, limits::SESSION_UNSETTLED_MAX);
            settings.log.segment_bytes = SEGMENT_BYTES;
            settings.log.spares = 1;
        }
        // Locks and events store more from protocol version 3 on.
        let upgrades = workload != Workload::Keys && short.is_none() && !switches && seed % 3 == 1;
        // A list that exceeds the session limit is refused whole, so only large sessions use lists.
        let mut list_max = if settings.unsettled_max > 100 { [1, 16][rng.usize(..2)] } else { 1 };
        if short.is_some() {
            ShortRun::tune(&mut settings);
            list_max = LIST_MAX;
        }
        let clients = (0..1 + rng.u8(..5))
            .map(|number| Client::new(number, list_max, false).counting(seed))
            .collect();
        let disk = SimDisk::new(rng.u64(..));
        if let Some((op, _)) = plan.cut {
            disk.cut_at(op);
        }
        Self {
            disk,
            rng,
            plan,
            short,
            trace,
            now: Duration::ZERO,
            settings,
            drivers: Drivers::new(local),
            kind: Kind::Local,
            switches,
            old_starts: if upgrades { OLD_STARTS } else { 0 },
            node: None,
            copies: Copies::default(),
            clients,
            calls: HashMap::new(),
            queries: HashMap::new(),
            duplicates: HashMap::new(),
            impostors: HashMap::new(),
            next_call: 1,
            cursor: Cursor::beginning(),
            observer: Observer::new(),
            subscription: None,
            is_ahead: false,
            read_floor: None,
            oracle: Oracle::new(checker, seed),
            report: Report::default(),
            hasher: DefaultHasher::new(),
            faults_on: true,
            late_faults: 0,
        }
    }

    /// Runs the fault phase.
    fn run_fault_phase(&mut self) -> Checked {
        for _ in 0..self.plan.steps {
            if let Some(short) = &mut self.short {
                if short.is_over(&self.oracle.checker) {
                    break;
                }
                self.now += short.pause(&self.oracle.checker);
            }
            if self.node.is_none() {
                self.start()?;
                continue;
            }
            let first = if self.plan.faults { 0 } else { 21 };
            let what = self.rng.u16(first..1000);
            if self.switches && (60..64).contains(&what) {
                self.switch()?;
                continue;
            }
            match what {
                0..5 => self.arm_power_cut(),
                5..9 => self.cut_power()?,
                9..13 => self.kill()?,
                13..17 => self.arm_disk_fault(),
                17..19 => self.close()?,
                19..21 => self.change_capacity(),
                21..60 => self.pass_time(),
                60..100 => self.query_decision(),
                100..130 => self.read(),
                130..310 => self.propose(),
                310..320 => self.propose_impostor(),
                320..330 => self.propose_duplicate(),
                330..700 => self.with_node(Node::step_log),
                700..730 => self.store_checkpoint(),
                730..800 => self.with_node(Node::step_fetch),
                _ => self.with_node(Node::step_machine),
            }
            self.check_output()?;
        }
        Ok(())
    }

    /// Stops injecting faults, and checks that every request is answered.
    fn heal(&mut self) -> Checked {
        self.log_event("healing");
        self.faults_on = false;
        self.disk.set_capacity(None);
        self.disk.cut_at(u64::MAX);
        if self.plan.faults {
            // An armed power cut may already have fired.
            self.cut_power()?;
        }
        if self.kind != Kind::Local {
            // The final checks need a driver that applies its whole log right at startup.
            self.switch_to(Kind::Local)?;
        }
        for step in 0..HEALED_STEPS {
            if self.node.is_none() {
                self.start()?;
                continue;
            }
            let done = self.clients.iter().all(Client::is_done);
            if !done && step % 4 == 0 {
                self.propose_open();
            }
            self.with_node(Node::step_log);
            self.with_node(Node::step_fetch);
            self.with_node(finish_jobs);
            self.store_checkpoint();
            if step % 16 == 0 {
                self.now += Duration::from_millis(5);
            }
            self.check_output()?;
            let applied = self.node.as_ref().map(|node| node.status().applied);
            let quiet = self.node.as_ref().is_some_and(Node::is_quiet);
            if done && quiet && applied == Some(self.given()) {
                return Ok(());
            }
        }
        violation(format!(
            "requests are still unanswered after healing: {}",
            self.clients.iter().map(Client::waiting).collect::<Vec<_>>().join(", ")
        ))
    }

    /// Runs the final checks, including one more restart from disk.
    fn final_checks(&mut self) -> Checked {
        self.report.frames = self.oracle.finish()?;
        self.report.answers = self.clients.iter().map(|client| client.answered).sum();
        self.report.orphans = self.clients.iter().map(|client| client.orphans).sum();
        let node = self.node.as_ref().expect("the node is running");
        self.oracle.finish_service(node)?;
        self.report.service = self.oracle.checker.coverage();
        let (before, status) = (dump_state(node), node.status());
        self.cut_power()?;
        self.start()?;
        let node = self.node.as_ref().expect("the node is running");
        if node.status().history != status.history || dump_state(node) != before {
            return violation("the final restart changed the state");
        }
        self.read_again()?;
        self.report.disk_ops = self.disk.ops();
        let mut hasher = self.hasher.clone();
        (before, status.history, self.disk.ops()).hash(&mut hasher);
        self.report.events = hasher.finish();
        Ok(())
    }

    /// Checks that a late subscriber reads the same frames from the log, in the same order.
    fn read_again(&mut self) -> Checked {
        let Some(node) = &mut self.node else { return Ok(()) };
        if node.status().log_first > 1 {
            return Ok(());
        }
        node.node_events.clear();
        node.subscribe(&Cursor::beginning());
        node.turn(self.now);
        let (mut again, mut late) = (Vec::new(), None);
        while late.is_none() || !node.is_quiet() || !node.node_events.is_empty() {
            for event in std::mem::take(&mut node.node_events) {
                match event {
                    NodeEvent::Subscribed(Ok(id)) => late = Some(id),
                    NodeEvent::Accepted(frames, _) => {
                        again.extend(
                            frames.iter().map(|accepted| (accepted.position, accepted.frame.id)),
                        );
                        if let (Some(id), false) = (late, frames.is_empty()) {
                            node.handled(id);
                        }
                    }
                    _ => {}
                }
            }
            node.turn(self.now);
            node.step_fetch(self.now);
            node.step_log(self.now);
            node.step_checkpoint(self.now);
            finish_jobs(node, self.now);
        }
        if !again.into_iter().eq(self.oracle.order()) {
            return violation(
                "a late subscriber reads other frames from the log than were accepted",
            );
        }
        Ok(())
    }

    // ----- actions and faults

    fn start(&mut self) -> Checked {
        let is_old = self.faults_on && self.old_starts > 0;
        self.old_starts -= u32::from(is_old);
        let start_params = StartParams {
            disk: &self.disk,
            node: NODE,
            members: &[NODE],
            store: [2; 16],
            seed: 1,
            settings: &self.settings,
            checker: Some(&self.oracle.checker),
            forgets: (false, false),
            is_unflushed: false,
            protocols: if is_old {
                ProtocolVersion::V1..=ProtocolVersion::V1
            } else {
                ProtocolVersion::OLDEST_PROPOSED..=ProtocolVersion::newest_for(false)
            },
        };
        match self.drivers.open(self.kind, start_params, self.now) {
            Ok(mut node) => {
                node.turn(self.now);
                finish_jobs(&mut node, self.now);
                if let Some(index) = self.copies.lost_in(&node.copies) {
                    return violation(format!("index {index} was durable, but lost on restart"));
                }
                if node.began_behind_checkpoint {
                    return violation("the database has lost commits that a checkpoint covers");
                }
                self.oracle.check_state(&node)?;
                // With the local driver, every durable entry is decided and applied immediately.
                let has_database = self.settings.workload == Workload::Database;
                if self.kind == Kind::Local && !(has_database && node.faulted().is_some()) {
                    self.oracle.replayed(&node.status())?;
                }
                node.subscribe(&self.cursor);
                node.turn(self.now);
                self.node = Some(node);
                self.log_event("started");
                self.check_output()
            }
            Err(error) => {
                // Only an injected disk fault may prevent a node from starting.
                if self.faults_on {
                    self.log_event(&format!("not started: {error}"));
                    self.disk.set_capacity(None);
                    self.disk.cut_at(u64::MAX);
                    if matches!(error, OpenError::Corrupt { .. }) {
                        return violation(format!(
                            "an intact store is reported as corrupt: {error}"
                        ));
                    }
                    self.disk.reboot(Keep::Random);
                    self.report.power_cuts += 1;
                    Ok(())
                } else {
                    violation(format!("the node does not start: {error}"))
                }
            }
        }
    }

    fn end_process(&mut self) -> Checked {
        if let Some(node) = self.node.take() {
            self.oracle.check_state(&node)?;
            self.copies = node.end(&self.disk);
        }
        self.subscription = None;
        self.read_floor = None;
        for (call, (client_index, _)) in self.calls.drain() {
            self.clients[client_index].lost(call);
        }
        self.queries.clear();
        self.duplicates.clear();
        self.impostors.clear();
        Ok(())
    }

    fn kill(&mut self) -> Checked {
        self.log_event("killed");
        self.report.restarts += 1;
        self.end_process()
    }

    fn close(&mut self) -> Checked {
        self.log_event("closed");
        if let Some(mut node) = self.node.take() {
            self.oracle.check_state(&node)?;
            self.copies = std::mem::take(&mut node.copies);
            // A clean shutdown may fail on a faulty disk; the next start checks the remaining data.
            drop(node.close());
        }
        self.report.restarts += 1;
        self.end_process()
    }

    fn cut_power(&mut self) -> Checked {
        let random = [Keep::None, Keep::All, Keep::Random][self.rng.usize(..3)];
        let keep = self.plan.cut.map_or(random, |(_, keep)| keep);
        self.log_event(&format!("power cut, keeping {keep:?}"));
        self.report.power_cuts += 1;
        self.end_process()?;
        self.disk.reboot(keep);
        Ok(())
    }

    /// Stops the node and switches drivers, possibly with a power cut or disk error midway.
    fn switch(&mut self) -> Checked {
        let others = Kind::ALL.into_iter().filter(|kind| *kind != self.kind);
        let to = others.collect::<Vec<_>>()[self.rng.usize(..2)];
        if self.rng.bool() {
            self.close()?
        } else {
            self.kill()?
        }
        match self.rng.u8(..4) {
            0 => self.disk.cut_at(self.disk.ops() + self.rng.u64(..SWITCH_OPS)),
            1 => self.disk.fail_at(self.disk.ops() + self.rng.u64(..SWITCH_OPS), Fault::Eio),
            _ => {}
        }
        self.switch_to(to)
    }

    fn switch_to(&mut self, to: Kind) -> Checked {
        let from = self.kind;
        let checker = self.oracle.checker.fork();
        let switched = self.drivers.switch((from, to), &self.disk, &self.settings, &checker);
        checker.outcome()?;
        match switched {
            Ok(report) => {
                let group = &report.groups[0];
                self.log_event(&format!("switched from {from:?} to {to:?} at {}", group.position));
                self.report.switches += 1;
                self.kind = to;
            }
            // Only an injected disk fault may fail a switch, and no data may be lost.
            Err(error) => {
                self.log_event(&format!("cannot switch from {from:?} to {to:?}"));
                // The message contains a temporary path, so keep it out of the event hash.
                (self.trace)(&error.to_string());
                let failed = matches!(
                    error,
                    SwitchError::Open(_) | SwitchError::Write { .. } | SwitchError::InForce { .. }
                );
                let damaged = matches!(error, SwitchError::Open(OpenError::Corrupt { .. }));
                if !self.faults_on || !failed || damaged {
                    return violation(format!("cannot switch from {from:?} to {to:?}: {error}"));
                }
                self.disk.set_capacity(None);
                self.disk.cut_at(u64::MAX);
                self.disk.reboot(Keep::Random);
                self.report.power_cuts += 1;
                let Some(kind) = active_driver(&self.disk).filter(|kind| [from, to].contains(kind))
                else {
                    return violation(format!(
                        "a switch from {from:?} to {to:?} left neither driver active"
                    ));
                };
                self.kind = kind;
            }
        }
        if self.kind != from {
            // The new driver starts an empty log after the applied index.
            self.copies = Copies::default();
            self.oracle.checker = checker;
        }
        Ok(())
    }

    fn arm_power_cut(&mut self) {
        let at = self.disk.ops() + self.rng.u64(..60);
        self.disk.cut_at(at);
    }

    fn arm_disk_fault(&mut self) {
        let fault = [Fault::Eio, Fault::Short][self.rng.usize(..2)];
        let at = self.disk.ops() + self.rng.u64(..60);
        self.disk.fail_at(at, fault);
        self.report.disk_faults += 1;
    }

    fn change_capacity(&mut self) {
        let capacity = self.rng.bool().then(|| self.disk.used() + self.rng.u64(..64 << 10));
        self.log_event(&format!("disk capacity is {capacity:?}"));
        self.disk.set_capacity(capacity);
    }

    fn pass_time(&mut self) {
        let due = self.node.as_ref().and_then(|node| node.wake_at(self.now));
        let random = self.now + Duration::from_millis(self.rng.u64(..120));
        // A real shell wakes up by the core's deadline, apart from scheduling delay.
        self.now = due.map_or(random, |due| due.max(self.now).min(random));
        self.with_node(Node::turn);
    }

    fn propose(&mut self) {
        let client_index = self.rng.usize(..self.clients.len());
        self.propose_for(client_index);
    }

    /// Proposes a late duplicate of an answered frame, sometimes after a duplicate of the frame
    /// that opened its session. The frame must not be applied again.
    fn propose_duplicate(&mut self) {
        let frames = self.oracle.duplicates(&mut self.rng);
        if frames.is_empty() {
            return;
        }
        let call = self.next_call;
        self.next_call += 1;
        self.duplicates.insert(call, frames.iter().map(|frame| frame.id).collect());
        let deadline = self.now + Duration::from_millis(500);
        if let Some(node) = &mut self.node {
            node.propose(frames, deadline, call);
            node.turn(self.now);
        }
    }

    /// Proposes different content under the id of an accepted frame.
    fn propose_impostor(&mut self) {
        let Some(frame) = self.oracle.impostor(&mut self.rng) else { return };
        let call = self.next_call;
        self.next_call += 1;
        self.impostors.insert(call, frame.id);
        let deadline = self.now + Duration::from_millis(500);
        if let Some(node) = &mut self.node {
            node.propose(vec![frame], deadline, call);
            node.turn(self.now);
        }
    }

    /// Retries the unanswered requests of all clients, without creating new ones.
    fn propose_open(&mut self) {
        for client_index in 0..self.clients.len() {
            if !self.clients[client_index].is_done() {
                self.propose_for(client_index);
            }
        }
    }

    fn propose_for(&mut self, client_index: usize) {
        let call = self.next_call;
        let frames = if self.faults_on {
            self.clients[client_index].next(&mut self.rng, &self.oracle, call)
        } else {
            self.clients[client_index].retry(call)
        };
        let Some(frames): Option<Vec<Frame>> = frames else { return };
        self.next_call += 1;
        self.oracle.proposed(&frames);
        self.calls.insert(call, (client_index, frames.iter().map(|frame| frame.id).collect()));
        let deadline = self.now + Duration::from_millis(20 + self.rng.u64(..500));
        if let Some(node) = &mut self.node {
            node.propose(frames, deadline, call);
            node.turn(self.now);
        }
    }

    fn query_decision(&mut self) {
        let client_index = self.rng.usize(..self.clients.len());
        let Some(id) = self.clients[client_index].unresolved() else { return };
        let call = self.next_call;
        self.next_call += 1;
        self.queries.insert(call, (client_index, id));
        let deadline = self.now + Duration::from_secs(1);
        if let Some(node) = &mut self.node {
            node.decision(id, deadline, call);
            node.turn(self.now);
        }
    }

    fn read(&mut self) {
        if self.read_floor.is_some() {
            return;
        }
        self.read_floor = self.oracle.read_floor();
        let deadline = self.now + Duration::from_secs(1);
        if let (Some(node), true) = (&mut self.node, self.read_floor.is_some()) {
            node.read(self.now, Consistency::Linearizable, deadline, 0);
            node.turn(self.now);
        }
    }

    fn store_checkpoint(&mut self) {
        let given = self.given();
        // The oracle learns of accepted frames from the subscriber, so never trim log that it
        // needs.
        if let Some(node) = &mut self.node
            && given >= node.status().applied
            && node.step_checkpoint(self.now)
        {
            self.report.checkpoints += 1;
        }
    }

    /// Returns the index of the last batch that the subscriber has handled.
    fn given(&self) -> u64 {
        self.cursor.position(GroupId::new(0)).map_or(0, |position| position.index)
    }

    fn with_node(&mut self, step: impl Fn(&mut Node, Duration)) {
        if let Some(node) = &mut self.node {
            step(node, self.now);
        }
    }

    // ----- checks

    /// Checks the node's output, and stops the node if it has faulted.
    fn check_output(&mut self) -> Checked {
        let Some(node) = &mut self.node else { return Ok(()) };
        let status = node.status();
        let faulted = node.faulted().map(str::to_owned);
        let node_events = std::mem::take(&mut node.node_events);
        self.oracle.seen(&status)?;
        if faulted.is_none() {
            self.oracle.follow(node)?;
        }
        let mut handled = false;
        for event in node_events {
            match event {
                NodeEvent::Proposed(call, answer) => {
                    (call, format!("{answer:?}")).hash(&mut self.hasher);
                    if let (Some(id), Ok([decision])) =
                        (self.impostors.remove(&call), answer.as_deref())
                    {
                        self.oracle.impostor_answered(id, decision)?;
                    }
                    let (client_index, ids) = match self.calls.remove(&call) {
                        Some((client_index, ids)) => (Some(client_index), ids),
                        None => (None, self.duplicates.remove(&call).unwrap_or_default()),
                    };
                    match &answer {
                        Ok(decisions) => {
                            for (id, decision) in ids.into_iter().zip(decisions) {
                                self.oracle.answered(id, decision)?;
                            }
                        }
                        Err(error) if client_index.is_some() && refuses_all(error, ids.len()) => {
                            for id in ids {
                                self.oracle.refused(id)?;
                            }
                        }
                        Err(_) => {}
                    }
                    if let Some(client_index) = client_index {
                        self.clients[client_index].answered(call, &answer)?;
                    }
                }
                NodeEvent::Decided(call, answer) => match (self.queries.remove(&call), answer) {
                    (Some((client_index, id)), Ok(decision)) => {
                        self.oracle.answered(id, &decision)?;
                        self.clients[client_index].learned(id, &decision);
                    }
                    (Some((client_index, id)), Err(ReadError::Forgotten))
                        if self.clients[client_index].awaits(id) =>
                    {
                        self.oracle.ended(id, self.settings.session_idle_ms, status.log_time)?;
                    }
                    _ => {}
                },
                NodeEvent::Read(_, answer) => self.check_read(answer)?,
                NodeEvent::Subscribed(Ok(id)) => self.subscription = Some(id),
                // A driver switch discards the earlier log.
                NodeEvent::Subscribed(Err(SubscribeError::Compacted { oldest, .. }))
                    if self.switches =>
                {
                    let index = oldest.index.saturating_sub(1);
                    let from = Position { index, slot: u32::MAX, ..oldest };
                    self.cursor = Cursor::after([from]);
                    self.oracle.cut_off(&mut self.observer, from);
                    self.is_ahead = true;
                }
                // After a restart, these drivers need time to decide their entries again.
                NodeEvent::Subscribed(Err(SubscribeError::Ahead { .. }))
                    if self.kind != Kind::Local =>
                {
                    self.is_ahead = true;
                }
                // The first commit of a database can fail before the subscriber resumes.
                NodeEvent::Subscribed(Err(SubscribeError::Faulted { .. }))
                    if self.settings.workload == Workload::Database => {}
                NodeEvent::Subscribed(Err(error)) => {
                    return violation(format!("the subscriber cannot resume: {error}"));
                }
                NodeEvent::Accepted(frames, reached) => {
                    self.oracle.given(&mut self.observer, &frames, reached)?;
                    self.cursor.advance(reached);
                    handled |= !frames.is_empty();
                }
                NodeEvent::Over(_) | NodeEvent::Admin(..) => {}
            }
        }
        if std::mem::take(&mut self.is_ahead)
            && let Some(node) = &mut self.node
        {
            node.subscribe(&self.cursor);
        }
        if let (true, Some(id), Some(node)) = (handled, self.subscription, &mut self.node) {
            node.handled(id);
            node.turn(self.now);
        }
        if let Some(cause) = faulted {
            // Faults armed before healing can still fire. Any further failure is a bug in the node.
            self.late_faults += u64::from(!self.faults_on);
            if self.late_faults > self.report.disk_faults {
                return violation(format!("the node stopped on a healthy disk: {cause}"));
            }
            self.log_event(&format!("faulted: {cause}"));
            // A faulted node cannot continue. Restart it, with or without a power cut.
            if self.plan.cut.is_some() || self.rng.bool() {
                self.cut_power()?;
            } else {
                self.kill()?;
            }
        }
        Ok(())
    }

    fn check_read(&mut self, answer: Result<Position, ReadError>) -> Checked {
        let Some(floor) = self.read_floor.take() else { return Ok(()) };
        let (Ok(reached), Some(node)) = (answer, &self.node) else { return Ok(()) };
        self.oracle.read(Some(floor), reached, true)?;
        self.oracle.query(node, reached)
    }

    fn log_event(&mut self, what: &str) {
        what.hash(&mut self.hasher);
        (self.trace)(&format!(
            "{:>9.3} s  op {:>6}  {what}",
            self.now.as_secs_f64(),
            self.disk.ops()
        ));
    }
}
