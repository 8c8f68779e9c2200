//! A cluster on one thread: nodes with disks and clocks, a network, clients and an operator.
//!
//! ```text
//!   clients, operator
//!          |
//!          v
//!   Machine: Node, SimDisk, clock <--- Network: delay, loss, partitions ---> Machine ...
//!          |          ^
//!          v          | faults
//!   Invariants,     Queue of events, one at a time
//!   Oracle
//! ```
//!
//! A run starts with a fault phase. The simulator then heals all nodes, or only a majority, and the
//! cluster must converge within ten election timeouts.

mod admin;
mod approvals;
mod calls;
mod change_proposals;
mod event;
mod faults;
mod forming;
mod healing;
mod hint_draws;
mod hints;
mod invariants;
mod machine;
mod network;
mod operator;
mod quiet;
mod quorum;
mod report;
mod sites;
mod small;
mod snapshots;
mod streams;
mod subject;
mod swarm;
mod turns;
mod upgrades;
mod watched;
mod watcher;
mod workload;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash};
use std::sync::Arc;
use std::time::Duration;

use quorate_driver_api::{Admin, Input};
use quorate_replicator::{NodeId, OpenError, Position};
use quorate_storage::{DataDir, Keep, Tag};

use crate::call_keys::CallKeys;
use crate::client::Client;
use crate::load::Load;
use crate::node::{Node, StartParams};
use crate::oracle::Oracle;
use crate::registers::Registers;
use crate::short_run::ShortRun;
use crate::violation::{Checked, Violation, violation};
use crate::workload::Workload;

use calls::{Caller, DecisionQuery, Probe, Read};
use change_proposals::ChangeProposals;
use event::{Event, Queue};
use invariants::Invariants;
use machine::Machine;
use network::Network;
use operator::Operator;
use quorum::votes::Votes;
pub use quorum::{Control, QuorumSubject, Scenario};
pub use report::{Changed, ClusterReport};
use sites::Forming;
pub(crate) use small::{SmallQuorum, SmallRaft};
use streams::Streams;
use subject::Crash;
pub use subject::{Group, RaftSubject, Subject};
use swarm::{MS, Swarm};
use watched::Opens;
use watcher::Watcher;

/// A machine's stored data is verified before one in this many starts.
const VERIFY_INTERVAL: u32 = 2;

/// Checkpoints are compared at indexes that are multiples of this.
const COMPARE_INTERVAL: u64 = 4;

/// Simulates one seed on a cluster of the given driver. `trace` receives a log of events.
///
/// # Errors
///
/// Returns the first violation.
pub fn run_cluster(
    subject: &dyn Subject,
    seed: u64,
    trace: Option<&mut dyn FnMut(&str)>,
) -> Result<ClusterReport, Violation> {
    run_cluster_with(subject, Workload::Keys, seed, trace)
}

/// Like [`run_cluster`], with the given workload.
///
/// # Errors
///
/// Returns the first violation.
pub fn run_cluster_with(
    subject: &dyn Subject,
    workload: Workload,
    seed: u64,
    trace: Option<&mut dyn FnMut(&str)>,
) -> Result<ClusterReport, Violation> {
    run_load(subject, Load::built_in(workload, seed), seed, trace)
}

pub(crate) fn run_load(
    subject: &dyn Subject,
    load: Load,
    seed: u64,
    trace: Option<&mut dyn FnMut(&str)>,
) -> Checked<ClusterReport> {
    let mut cluster = Cluster::new(subject, load, seed, trace);
    cluster.begin()?;
    cluster.run_fault_phase()?;
    cluster.heal()?;
    cluster.final_checks()?;
    cluster.check_false_hints()?;
    Ok(cluster.report)
}

/// Marks the Byzantine machines, and assigns each twin its second machine.
fn mark_byzantine(votes: &Votes, machines: &mut [Machine]) {
    let nodes = votes.nodes().len();
    for (twin, id) in votes.twins().into_iter().enumerate() {
        let machine = &mut machines[nodes + twin];
        (machine.id, machine.lies) = (id, Some(1));
    }
    for machine in machines.iter_mut().take(nodes) {
        machine.lies = votes.is_byzantine(machine.id).then_some(0);
    }
}

/// Splits the cluster in half, separating each pair of twins, and returns the links across.
fn between_halves(machines: &[Machine]) -> Vec<(usize, usize)> {
    let mut honest = 0..;
    let mut half = |machine: &Machine| machine.lies.or_else(|| Some(honest.next()? % 2));
    let halves: Vec<_> = machines.iter().map(&mut half).collect();
    let all = || 0..machines.len();
    let links = all().flat_map(|from| all().map(move |to| (from, to)));
    links.filter(|(from, to)| halves[*from] != halves[*to]).collect()
}

struct Cluster<'t> {
    rng: fastrand::Rng,
    trace: Option<&'t mut dyn FnMut(&str)>,
    opens: Box<dyn Opens>,
    /// Maps a tag to the entry's original term, if leaders count replicas only in their own term.
    term_of: Option<fn(Tag) -> Option<u64>>,
    /// The vote checker, for the quorum driver only.
    votes: Option<Votes>,
    crash: Option<Crash>,
    swarm: Swarm,
    short: Option<ShortRun>,
    upgrades: upgrades::Upgrades,
    death_hints: hint_draws::HintDraws,
    now: Duration,
    queue: Queue,
    machines: Vec<Machine>,
    network: Network,
    streams: Streams,
    operator: Operator,
    /// `None` unless the cluster forms and heals itself.
    forming: Option<Forming>,
    change_proposals: ChangeProposals,
    clients: Vec<Client>,
    /// The clients' signing keys, if frames are signed.
    call_keys: Option<Arc<CallKeys>>,
    /// The leader hint that each client last received.
    hints: HashMap<usize, NodeId>,
    /// The caller of each pending proposal.
    calls: HashMap<u64, Caller>,
    reads: HashMap<u64, Read>,
    queries: HashMap<u64, DecisionQuery>,
    /// The writes that test whether each healed node can commit.
    probes: BTreeMap<usize, Probe>,
    /// The healed nodes that have answered a linearizable read.
    served: BTreeSet<usize>,
    /// The machines that must converge after healing.
    healed: Vec<usize>,
    /// The newest acknowledged position over time.
    acknowledged: Vec<(Duration, Position)>,
    next_call: u64,
    oracle: Oracle,
    registers: Registers,
    watcher: Watcher,
    invariants: Invariants,
    report: ClusterReport,
    hasher: DefaultHasher,
    /// The sum of all clock jumps on honest nodes.
    jumped: Duration,
    /// False once everything is healed.
    faults_on: bool,
}

impl<'t> Cluster<'t> {
    fn new(
        subject: &dyn Subject,
        load: Load,
        seed: u64,
        trace: Option<&'t mut dyn FnMut(&str)>,
    ) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let Group { opens, swarm, votes, crash, term_of } = subject.draw(&mut rng);
        let runs_jobs = load.runs_jobs();
        let Load { workload, register, checker, short } = load;
        let mut swarm = if short.is_some() { swarm } else { swarm.sized(seed) };
        (swarm.settings.register, swarm.settings.workload) = (register, workload);
        swarm.settings.runs_jobs = runs_jobs;
        let forms = workload == Workload::Forming && votes.is_none();
        let forming = forms.then(|| Forming::draw(&mut swarm, &mut rng));
        let ids: Vec<_> = (1..).take(swarm.nodes).map(NodeId::new).collect();
        let founders = ids[..swarm.founders].to_vec();
        let machine = |id: &NodeId| Machine::new(*id, &mut rng, swarm.clock_ppm, &founders);
        let mut machines: Vec<_> = ids.iter().map(machine).collect();
        let mut operator = Operator::default();
        if let Some(votes) = &votes {
            operator.learns(0, votes.founders(), Vec::new());
            mark_byzantine(votes, &mut machines);
        }
        let link_faults = (swarm.calm.clone(), swarm.storm.clone());
        let mut network = Network::new(rng.u64(..), swarm.nodes, link_faults, swarm.keeps_contract);
        if votes.as_ref().is_some_and(Votes::is_split) {
            network.cut(&between_halves(&machines), true);
        }
        let call_keys = votes.as_ref().and_then(Votes::call_keys).map(Arc::new);
        let clients = (0..swarm.clients)
            .map(|number| Client::new(number, swarm.list_max, swarm.registers).counting(seed))
            .map(|client| client.writing_large(swarm.large).signing(call_keys.clone()))
            .collect();
        let honest = machines.iter().filter(|it| it.lies.is_none() && founders.contains(&it.id));
        // A type waits for the newest protocol version, so old nodes would waste a short run.
        let may_be_old = honest.map(|machine| machine.id).filter(|_| short.is_none());
        let oracle = Oracle::new(checker, seed);
        Self {
            watcher: Watcher::new(seed, oracle.checker.clone(), swarm.large),
            upgrades: upgrades::Upgrades::new(seed, may_be_old),
            death_hints: hint_draws::HintDraws::new(seed),
            opens,
            term_of,
            rng,
            trace,
            swarm,
            short,
            now: Duration::ZERO,
            queue: Queue::default(),
            machines,
            network,
            streams: Streams::default(),
            operator,
            forming,
            change_proposals: ChangeProposals::default(),
            votes,
            crash,
            clients,
            call_keys,
            hints: HashMap::new(),
            calls: HashMap::new(),
            reads: HashMap::new(),
            queries: HashMap::new(),
            probes: BTreeMap::new(),
            served: BTreeSet::new(),
            healed: Vec::new(),
            acknowledged: Vec::new(),
            next_call: 1,
            oracle,
            registers: Registers::default(),
            invariants: Invariants::default(),
            report: ClusterReport::default(),
            hasher: DefaultHasher::new(),
            jumped: Duration::ZERO,
            faults_on: true,
        }
    }

    /// Starts the founders and schedules the recurring events.
    fn begin(&mut self) -> Checked {
        self.log_event(|it| format!("{:?}", it.swarm));
        let nodes = self.votes.as_ref().map(|votes| votes.nodes().len());
        let twins = nodes.map_or(0..0, |nodes| nodes..self.machines.len());
        for machine_index in (0..self.swarm.founders).chain(twins) {
            self.start(machine_index)?;
        }
        self.begin_forming();
        for client in 0..self.clients.len() {
            self.plan(self.swarm.think, Event::Client(client));
        }
        if !self.swarm.kinds.is_empty() {
            // Delay the first fault: a cluster that never elects a leader tests little.
            self.plan(self.swarm.timeout, Event::Fault);
        }
        if let Some(every) = self.swarm.operator_interval {
            self.plan(every, Event::Operator);
        }
        Ok(())
    }

    /// Runs the fault phase.
    fn run_fault_phase(&mut self) -> Checked {
        while self.now < self.swarm.fault_phase
            && self.network.sent < self.swarm.messages_max
            && self.oracle.frames() < self.swarm.frames_max
        {
            if let Some(short) = &mut self.short {
                if short.is_over(&self.oracle.checker) {
                    break;
                }
                let pause = short.pause(&self.oracle.checker);
                self.now += pause;
                self.swarm.fault_phase += pause;
            }
            self.step()?;
        }
        Ok(())
    }

    /// Processes the next event.
    fn step(&mut self) -> Checked {
        self.watcher.step(&self.machines, self.now);
        let (at, event) = self.queue.pop().expect("the event queue is never empty");
        self.now = self.now.max(at);
        if let Some(machine_index) = event.machine_index() {
            let until = self.machines[machine_index].paused_until;
            if until > self.now {
                self.queue.push(until, event);
                return Ok(());
            }
        }
        (event.kind(), event.machine_index(), at).hash(&mut self.hasher);
        match event {
            Event::Packet { to, from, bytes } => self.arrived(to, from, &bytes),
            Event::Wake { machine_index, incarnation } => {
                let due = self.machines[machine_index].wake.is_some_and(|wake| wake <= self.now);
                if due && self.is_current(machine_index, incarnation) {
                    self.machines[machine_index].wake = None;
                    return self.after(machine_index);
                }
                Ok(())
            }
            Event::Alive { machine_index, incarnation } => {
                self.send_heartbeats(machine_index, incarnation)
            }
            Event::Synced { machine_index, incarnation } => self.synced(machine_index, incarnation),
            Event::LogRetry { machine_index, incarnation } => {
                if self.is_current(machine_index, incarnation) {
                    self.machines[machine_index].retrying = false;
                }
                self.with(machine_index, incarnation, |node, _| node.maintain())
            }
            Event::Stored { machine_index, incarnation } => {
                if self.is_current(machine_index, incarnation) {
                    self.machines[machine_index].storing = false;
                    self.report.checkpoints += 1;
                    self.check_pin(machine_index)?;
                }
                self.with(machine_index, incarnation, |node, now| {
                    node.step_checkpoint(now);
                })?;
                self.compare_checkpoint(machine_index)
            }
            Event::JobDone { machine_index, incarnation } => {
                if self.is_current(machine_index, incarnation) {
                    self.machines[machine_index].applying = false;
                }
                self.with(machine_index, incarnation, Node::step_machine)
            }
            Event::Fetched { machine_index, incarnation } => {
                if self.is_current(machine_index, incarnation) {
                    self.machines[machine_index].fetching = false;
                }
                self.with(machine_index, incarnation, Node::step_fetch)
            }
            Event::Installed { machine_index, incarnation } => {
                if self.is_current(machine_index, incarnation) {
                    self.machines[machine_index].installing = false;
                    self.report.installs += 1;
                }
                self.with(machine_index, incarnation, Node::step_install)
            }
            Event::Subscribe { machine_index, incarnation } => {
                let cursor = self.machines[machine_index].cursor.clone();
                let subscribed = self.machines[machine_index].subscription.is_some();
                self.with(machine_index, incarnation, |node, _| {
                    if !subscribed {
                        node.subscribe(&cursor);
                    }
                })
            }
            Event::Handled { machine_index, incarnation, id } => {
                self.with(machine_index, incarnation, |node, _| node.handled(id))
            }
            Event::Start { machine_index, incarnation } => {
                let machine = &self.machines[machine_index];
                if machine.incarnation == incarnation && !machine.is_up() && !machine.gone {
                    return self.start(machine_index);
                }
                Ok(())
            }
            Event::Stream(id) => self.stream(id),
            Event::StreamOver { machine_index, incarnation, to, arrived } => {
                self.with(machine_index, incarnation, |node, _| {
                    node.input(Input::SnapshotSent { to, arrived });
                })
            }
            Event::Client(client) => self.client_acts(client),
            Event::Hint { to, peer } => self.hint(to, peer),
            Event::Fault => {
                self.plan_false_hints();
                self.fault()
            }
            Event::Over(ongoing) => {
                self.fault_over(ongoing);
                Ok(())
            }
            Event::Roll(machine_index) => self.roll(machine_index),
            Event::Operator => self.operate(),
            Event::Campaign { machine_index, incarnation } => {
                let call = self.call();
                let within = self.swarm.timeout;
                self.with(machine_index, incarnation, |node, now| {
                    node.admin(Admin::Campaign, now + within, call)
                })
            }
            Event::QuickRestart { machine_index, incarnation } => {
                self.quick_restart(machine_index, incarnation)
            }
            Event::Introduce { machine_index, incarnation } => {
                self.introduce(machine_index, incarnation);
                Ok(())
            }
            Event::Introduced { machine_index, incarnation } => {
                self.introduced(machine_index, incarnation)
            }
            Event::EarlyWipe(machine_index) => self.wipe_early(machine_index),
            Event::Poll => Ok(()),
        }
    }

    // ----- scheduling

    fn plan(&mut self, after: Duration, event: Event) {
        self.queue.push(self.now + after, event);
    }

    /// Returns whether the node on this machine is Byzantine.
    fn is_byzantine(&self, machine_index: usize) -> bool {
        self.machines[machine_index].lies.is_some()
    }

    fn is_current(&self, machine_index: usize, incarnation: u32) -> bool {
        self.machines[machine_index].incarnation == incarnation
            && self.machines[machine_index].is_up()
    }

    /// Applies `act` to a node and runs its turn, unless the node has stopped since `incarnation`.
    fn with(
        &mut self,
        machine_index: usize,
        incarnation: u32,
        act: impl FnOnce(&mut Node, Duration),
    ) -> Checked {
        if !self.is_current(machine_index, incarnation) {
            return Ok(());
        }
        let now = self.machines[machine_index].local(self.now);
        act(self.machines[machine_index].node.as_mut().expect("the node is running"), now);
        self.after(machine_index)
    }

    fn draw(&mut self, min: Duration, max: Duration) -> Duration {
        let nanos = |duration: Duration| duration.as_nanos() as u64;
        Duration::from_nanos(self.rng.u64(nanos(min)..=nanos(max.max(min))))
    }

    /// Returns a random latency for a disk operation.
    fn disk_time(&mut self, machine_index: usize) -> Duration {
        let max = self.swarm.sync_max;
        if self.machines[machine_index].slow_until > self.now {
            let election = self.swarm.timeout;
            return self.draw(max, election * 2);
        }
        self.draw(Duration::from_micros(50), max)
    }

    /// Returns how long a job of the state machine takes. Some outlast an election timeout.
    fn job_time(&mut self) -> Duration {
        let is_stalled = self.faults_on && self.rng.u8(..50) == 0;
        let max = if is_stalled { self.swarm.timeout * 3 } else { self.swarm.sync_max };
        self.draw(Duration::from_micros(10), max)
    }

    /// Starts or continues a long read of a pinned checkpoint. Newer checkpoints and snapshots must
    /// not change its contents.
    fn check_pin(&mut self, machine_index: usize) -> Checked {
        let now = self.rng.u8(..4) == 0;
        let machine = &mut self.machines[machine_index];
        if machine.node.as_mut().is_none_or(|node| !now || node.step_pin()) || machine.corrupted {
            return Ok(());
        }
        violation(format!("a checkpoint that was pinned at {} has changed", machine.id))
    }

    /// Compares a node's newest checkpoint with those of the other nodes. This reads the whole
    /// checkpoint, so only some indexes are compared, the same on all nodes.
    fn compare_checkpoint(&mut self, machine_index: usize) -> Checked {
        let machine = &self.machines[machine_index];
        let pin = machine.node.as_ref().and_then(Node::pin_state);
        let pin = pin.filter(|pin| pin.meta().index.is_multiple_of(COMPARE_INTERVAL));
        match pin.and_then(|pin| Some((pin.meta().index, pin.seal().ok()?))) {
            // Disk corruption is detected when the checkpoint is restored.
            Some((index, seal)) if !self.is_byzantine(machine_index) && !machine.corrupted => {
                self.invariants.stored(machine.id, index, seal)
            }
            _ => Ok(()),
        }
    }

    // ----- starting and stopping nodes

    fn start(&mut self, machine_index: usize) -> Checked {
        if self.begins_as_newcomer(machine_index) {
            return Ok(());
        }
        self.verify(machine_index)?;
        let seed = self.rng.u64(..);
        let votes = self.votes.as_ref();
        let machine = &mut self.machines[machine_index];
        machine.incarnation += 1;
        let incarnation = machine.incarnation;
        let local = machine.local(self.now);
        machine.observations.lock().clear();
        let begin = StartParams {
            disk: &machine.disk,
            node: machine.id,
            members: votes.map_or(&machine.founders, Votes::founders),
            store: machine.store,
            seed,
            settings: &self.swarm.settings,
            checker: machine.lies.is_none().then_some(&self.oracle.checker),
            forgets: votes.map_or((false, false), |votes| votes.forgets(machine.id)),
            is_unflushed: votes.is_some_and(Votes::is_unflushed),
            protocols: self.upgrades.start(machine.id),
        };
        match self.opens.open(begin, &machine.observations, machine.lies, local) {
            Ok(node) => {
                let forgets =
                    votes.is_some_and(|votes| votes.forgets(machine.id) != (false, false));
                if let Some(index) = machine.copies.lost_in(&node.copies)
                    && !forgets
                {
                    let id = machine.id;
                    return violation(format!(
                        "index {index} was durable at {id}, but lost on restart"
                    ));
                }
                machine.node = Some(node);
                machine.corrupted = false;
                machine.failed_starts = 0;
                machine.last_status = invariants::LastStatus::default();
                machine.liveness = quorate_host_core::Liveness::new(local);
                machine.connect(self.votes.is_some());
                // A database may hold a commit that its process never learned of.
                self.applied(machine_index)?;
                self.machines[machine_index].delivered.clear();
                self.report.starts += 1;
                self.begin_process(machine_index);
                self.log_event(|it| format!("{} started", it.machines[machine_index].id));
                self.plan(Duration::ZERO, Event::Alive { machine_index, incarnation });
                if !self.is_byzantine(machine_index) {
                    self.plan(Duration::ZERO, Event::Subscribe { machine_index, incarnation });
                }
                self.after(machine_index)?;
                self.check_term_recovered(machine_index)?;
                match &self.machines[machine_index].node {
                    Some(node) if !self.is_byzantine(machine_index) => {
                        self.oracle.check_state(node)
                    }
                    _ => Ok(()),
                }
            }
            Err(error) => {
                self.log_event(|it| {
                    format!("{} did not start: {error}", it.machines[machine_index].id)
                });
                let lies = self.is_byzantine(machine_index);
                let machine = &mut self.machines[machine_index];
                let damage = matches!(error, OpenError::Corrupt { .. } | OpenError::Restore(_));
                if machine.corrupted && damage {
                    self.lose(machine_index);
                    return Ok(());
                }
                if lies && matches!(error, OpenError::Driver { .. }) {
                    // The journal holds its twin's messages, or ones it never sent. Start over.
                    machine.replace_disk(&mut self.rng);
                }
                machine.failed_starts += 1;
                let damaged = matches!(error, OpenError::Corrupt { .. } | OpenError::Driver { .. });
                // Only an injected disk fault may prevent a node from starting.
                if !lies && (damaged || !self.faults_on && machine.failed_starts > 3) {
                    return violation(format!("{} does not start: {error}", machine.id));
                }
                machine.disk.set_capacity(None);
                machine.disk.cut_at(u64::MAX);
                machine.disk.reboot(Keep::Random);
                let incarnation = machine.incarnation;
                self.plan(MS * 20, Event::Start { machine_index, incarnation });
                Ok(())
            }
        }
    }

    /// Checks that `verify` never reports intact data as corrupt, however the process ended.
    fn verify(&self, machine_index: usize) -> Checked {
        let machine = &self.machines[machine_index];
        let votes = self.votes.as_ref();
        let is_honest = machine.lies.is_none()
            && votes
                .is_none_or(|it| !it.is_unflushed() && it.forgets(machine.id) == (false, false));
        // The counter advances at each start and at each crash.
        let is_sampled = machine.incarnation / 2 % VERIFY_INTERVAL == VERIFY_INTERVAL - 1;
        let is_there = || DataDir::peek(&machine.disk).is_ok_and(|found| found.is_some());
        if !is_sampled
            || machine.corrupted
            || !is_honest
            || !self.swarm.settings.has_usual_sessions()
            // `verify` copies a database to real files.
            || self.swarm.settings.workload == Workload::Database
            || !is_there()
        {
            return Ok(());
        }
        let founders = votes.map_or(&machine.founders[..], Votes::founders);
        let (disk, register) = (machine.disk.fork(Keep::All), self.swarm.settings.register);
        match self.opens.verify(machine.id, founders, disk, register) {
            Err(error @ (OpenError::Corrupt { .. } | OpenError::Restore(_))) => violation(format!(
                "`verify` reports the intact data of {} as corrupt: {error}",
                machine.id
            )),
            _ => Ok(()),
        }
    }

    /// Checks that a restarted node remembers the last term in which it led.
    fn check_term_recovered(&self, machine_index: usize) -> Checked {
        let machine = &self.machines[machine_index];
        let term = machine.node.as_ref().map_or(u64::MAX, |node| node.status().term);
        if term < machine.led {
            let (id, led) = (machine.id, machine.led);
            return violation(format!("{id} led in term {led}, but restarted in term {term}"));
        }
        Ok(())
    }

    /// Kills a node. If `keep` is set, the machine also loses power.
    fn kill(&mut self, machine_index: usize, keep: Option<Keep>) -> Checked {
        if let Some(node) = &self.machines[machine_index].node
            && !self.is_byzantine(machine_index)
        {
            self.oracle.check_state(node)?;
        }
        // A machine without power sends no refusals for closed ports, so its peers get no hints.
        if keep.is_none() && self.machines[machine_index].is_up() {
            self.plan_hints(machine_index);
        }
        let machine = &mut self.machines[machine_index];
        machine.incarnation += 1;
        if let Some(keep) = keep {
            machine.disk.reboot(keep);
            machine.armed = false;
            self.report.power_cuts += 1;
        }
        if let Some(node) = machine.node.take() {
            machine.copies = node.end(&machine.disk);
        }
        machine.subscription = None;
        machine.wake = None;
        machine.paused_until = Duration::ZERO;
        (machine.syncing, machine.fetching, machine.applying) = (false, false, false);
        (machine.storing, machine.installing, machine.retrying) = (false, false, false);
        self.drop_streams(machine_index);
        for call in std::mem::take(&mut self.machines[machine_index].calls) {
            self.lost(call);
        }
        Ok(())
    }

    /// Counts an effect of a node on the network or its disk. Returns `true` if the effect
    /// triggered the planned power cut.
    fn effect(&mut self, machine_index: usize) -> Checked<bool> {
        if !self.faults_on {
            return Ok(false);
        }
        let machine = &mut self.machines[machine_index];
        machine.effects += 1;
        let effects = machine.effects;
        self.report.effects = self.report.effects.max(effects);
        if !self
            .crash
            .is_some_and(|crash| crash.machine_index == machine_index && crash.at == effects)
        {
            return Ok(false);
        }
        let keep = self.keep();
        self.log_event(|it| {
            format!("{} loses power, keeping {keep:?}", it.machines[machine_index].id)
        });
        self.kill(machine_index, Some(keep))?;
        self.restart_after(machine_index, MS * 5, MS * 100);
        Ok(true)
    }

    fn keep(&mut self) -> Keep {
        [Keep::None, Keep::All, Keep::Random][self.rng.usize(..3)]
    }

    fn restart_after(&mut self, machine_index: usize, min: Duration, max: Duration) {
        let incarnation = self.machines[machine_index].incarnation;
        let after = self.draw(min, max);
        self.plan(after, Event::Start { machine_index, incarnation });
    }

    /// Writes a trace line, if tracing is enabled.
    fn log_event(&mut self, what: impl FnOnce(&Self) -> String) {
        if let Some(trace) = self.trace.take() {
            trace(&format!("{:>9.3} s  {}", self.now.as_secs_f64(), what(self)));
            self.trace = Some(trace);
        }
    }
}
