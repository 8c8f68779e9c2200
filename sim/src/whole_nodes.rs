//! Whole nodes under a steady load, and the checks that hold at all times.

pub(crate) mod ledger;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use fastrand::Rng;
use quorate_driver_local::{Local, LocalConfig};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver};
use quorate_driver_raft::{RaftConfig, RaftDriver};
use quorate_engine::Note;
use quorate_host::{HostConfig, Hosted, LogConfig, Notes, Retain};
use quorate_replicator::{
    ClusterId, Driver as _, Env, GroupId, GroupStatus, Health, NodeId, Replicator, Session,
    ShardKey, Transport as _,
};
use quorate_shard::{Kv, Shards};
use quorate_state::{Activator, State};
use quorate_storage::{Keep, SimDisk};
use quorate_transport_memory::{LinkFaults, MemoryHub, MemoryTransport};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::ledger::{Command, Ledger, Program};
use crate::coverage::Coverage;
use crate::lockstep::{ProcessClock, validators};
use crate::node::CLUSTER;
use crate::simulation::Driver;
use crate::violation::{Checked, violation};

pub(crate) const GROUP: GroupId = GroupId::new(0);

/// How long the cluster may take for anything that must happen.
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

pub(crate) struct Node {
    pub(crate) replicator: Arc<dyn Replicator>,
    pub(crate) ledger: State<Ledger>,
    transport: Arc<MemoryTransport>,
    _activator: Activator,
}

pub(crate) struct Cluster<'a> {
    pub(crate) driver: Driver,
    pub(crate) rng: Rng,
    pub(crate) ids: Vec<NodeId>,
    pub(crate) running: BTreeMap<NodeId, Node>,
    /// The nodes with a faulty program or state. No other may stop.
    pub(crate) may_stop: BTreeSet<NodeId>,
    pub(crate) acknowledged: BTreeSet<u64>,
    pub(crate) last_entry: u64,
    pub(crate) cases: Coverage,
    writes: JoinSet<Option<u64>>,
    disks: BTreeMap<NodeId, SimDisk>,
    seed: u64,
    founders: Vec<NodeId>,
    pub(crate) hub: MemoryHub,
    pub(crate) host: HostConfig,
    quorum: Option<QuorumDriver>,
    pub(crate) began: Instant,
    trace: &'a mut dyn FnMut(&str),
}

impl<'a> Cluster<'a> {
    pub(crate) fn draw(driver: Driver, seed: u64, trace: &'a mut dyn FnMut(&str)) -> Self {
        let mut rng = Rng::with_seed(seed);
        let size = match driver {
            Driver::Local => 1,
            Driver::Raft => [2, 3, 3, 3, 5][rng.usize(..5)],
            Driver::Quorum => 4,
        };
        let ids: Vec<_> = (1..=size).map(NodeId::new).collect();
        let mut host = HostConfig::default();
        (host.cluster, host.is_disk_simulated) = (Some(ClusterId::new(CLUSTER)), true);
        (host.log, host.checkpoint_cache_bytes) = (LogConfig::small(), 64 << 10);
        (host.log.segment_bytes, host.checkpoint.log_bytes) = (128 << 10, 8192 << rng.u32(..6));
        host.checkpoint.interval = Duration::from_secs(1 << rng.u32(1..4));
        host.retain = Retain { bytes: 0, age: Duration::ZERO };
        let (hub, delay) =
            (MemoryHub::new(seed), Duration::from_millis(1)..=Duration::from_millis(5));
        let faults = LinkFaults::none().delay(delay).loss(if rng.bool() { 0.0 } else { 0.02 });
        hub.set_faults(&faults).expect("the faults are valid");
        Self {
            disks: BTreeMap::new(),
            seed,
            quorum: (driver == Driver::Quorum).then(|| validators(&ids)),
            founders: ids.clone(),
            running: BTreeMap::new(),
            may_stop: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            last_entry: 0,
            cases: Coverage::default(),
            writes: JoinSet::new(),
            began: Instant::now(),
            driver,
            rng,
            ids,
            hub,
            host,
            trace,
        }
    }

    pub(crate) fn record(&mut self, case: &'static str) {
        self.cases.count(case);
        (self.trace)(&format!("{:?}: {case}", self.began.elapsed()));
    }

    /// Starts a node, after cutting its power if it runs.
    pub(crate) async fn start(&mut self, id: NodeId, program: Program) -> Checked {
        self.crash(id).await;
        (self.trace)(&format!("{id} starts as {program:?}"));
        let clock =
            ProcessClock { began: Instant::now(), calendar: UNIX_EPOCH + self.began.elapsed() };
        let (mut env, transport) = (Env::new(id, "sim", Arc::new(clock), 0), self.hub.connect(id));
        (env.members, env.transport) = (self.founders.clone(), Some(Arc::clone(&transport) as _));
        let (mut host, mut raft) = (self.host.clone(), RaftConfig::default());
        host.disk =
            Some(Arc::new(self.disks.entry(id).or_insert_with(|| SimDisk::new(self.seed)).clone()));
        (raft.election_timeout, raft.heartbeat_interval) =
            (Duration::from_millis(200), Duration::from_millis(50));
        let (machine, shards) = program.register(Shards::builder()).build();
        let machine = Box::new(machine);
        let opened = match (self.quorum.clone(), self.driver) {
            (Some(it), _) => {
                Hosted::new(it, host).open(QuorumConfig::default(), env, machine).await
            }
            (_, Driver::Raft) => Hosted::new(RaftDriver, host).open(raft, env, machine).await,
            _ => Hosted::new(Local, host).open(LocalConfig::default(), env, machine).await,
        };
        let replicator =
            opened.or_else(|error| violation(format!("{id} cannot start: {error}")))?;
        let session = Session::new(Arc::clone(&replicator)).expect("the system has random numbers");
        let kv = Kv::new(Arc::new(session), &shards);
        let ledger = State::new(kv.clone(), &ShardKey::new("acme", "books").expect("it is valid"));
        self.running.insert(
            id,
            Node { replicator, ledger, transport, _activator: Activator::start(kv, drop) },
        );
        Ok(())
    }

    pub(crate) async fn crash(&mut self, id: NodeId) {
        let Some(node) = self.running.remove(&id) else { return };
        self.cases.count("power cuts");
        (self.trace)(&format!("{id} loses power; it was {}", node.replicator.health()));
        let kept = self.disks[&id].fork(Keep::Random);
        // The node winds down on a dead disk and network, so it cannot accept anything more.
        self.disks.insert(id, kept).into_iter().for_each(|dead| dead.cut_at(dead.ops()));
        node.transport.close().await;
        let _ = node.replicator.close().await;
    }

    /// Stops all nodes, and returns what the run has covered.
    pub(crate) async fn end(mut self, outcome: Checked) -> Checked<Coverage> {
        for id in self.ids.clone() {
            self.crash(id).await;
        }
        outcome.map(|()| self.cases.with([("writes", self.acknowledged.len() as u64)]))
    }

    pub(crate) fn any_running(&mut self) -> NodeId {
        *self.rng.choice(self.running.keys()).expect("a node is running")
    }

    pub(crate) fn notes(&self, id: NodeId) -> Notes {
        Notes::open(Arc::new(self.disks[&id].clone())).expect("the node has started before")
    }

    pub(crate) fn note(&self, id: NodeId) -> Note {
        self.notes(id).read(GROUP).expect("a note is replaced atomically")
    }

    pub(crate) fn status(&self, id: NodeId) -> GroupStatus {
        self.running[&id].replicator.status().groups.remove(0)
    }

    pub(crate) fn has_stopped(&self, id: NodeId) -> bool {
        matches!(self.running[&id].replicator.health(), Health::Faulted { .. })
    }

    /// Proposes a command at any node.
    pub(crate) fn send(&mut self, command: Command, within: Duration) {
        let id = self.any_running();
        let ledger = self.running[&id].ledger.within(within);
        let entry = if let Command::Add(entry) = command { Some(entry) } else { None };
        self.writes.spawn(async move { ledger.propose(command).await.ok().and(entry) });
    }

    /// Adds an entry, and lets some time pass.
    async fn step(&mut self) -> Checked {
        self.last_entry += 1;
        self.send(Command::Add(self.last_entry), Duration::from_secs(2));
        sleep(Duration::from_millis(1 << self.rng.u32(..9))).await;
        while let Some(written) = self.writes.try_join_next() {
            self.acknowledged.extend(written.or_else(|error| violation(error.to_string()))?);
        }
        match self.running.keys().find(|id| !self.may_stop.contains(id) && self.has_stopped(**id)) {
            Some(id) => violation(format!(
                "{id} is correct, but is {}",
                self.running[id].replicator.health()
            )),
            None => Ok(()),
        }
    }

    pub(crate) async fn run_for(&mut self, ms: u64) -> Checked {
        let end = Instant::now() + Duration::from_millis(ms);
        self.until("time stands still", |_| Instant::now() >= end).await
    }

    pub(crate) async fn until(
        &mut self,
        failure: &str,
        is_done: impl Fn(&Self) -> bool,
    ) -> Checked {
        let end = Instant::now() + PATIENCE;
        while !is_done(self) {
            if Instant::now() >= end {
                let states = self.running.iter().map(|(id, node)| {
                    format!(
                        "; {id} has applied {}, and is {}",
                        self.status(*id).applied,
                        node.replicator.health()
                    )
                });
                return violation(format!("{failure}{}", states.collect::<String>()));
            }
            self.step().await?;
        }
        Ok(())
    }

    /// Waits until a new write is acknowledged.
    pub(crate) async fn serves(&mut self, failure: &str) -> Checked {
        let before = self.last_entry;
        self.until(failure, |it| it.acknowledged.last() > Some(&before)).await
    }

    /// Checks that each node has every acknowledged entry once, and no trace of a panic.
    pub(crate) async fn check_ledgers(&mut self) -> Checked {
        self.serves("the cluster takes no writes").await?;
        let is_ready = |node: &Node| node.replicator.health() == Health::Ready;
        self.until("a node is never ready", |it| it.running.values().all(is_ready)).await?;
        for (id, node) in &self.running {
            let ledger = node.ledger.within(PATIENCE).read(Ledger::clone).await;
            let ledger =
                ledger.or_else(|error| violation(format!("{id} serves no read: {error}")))?;
            if let Some(lost) = self.acknowledged.iter().find(|it| !ledger.entries.contains_key(it))
            {
                return violation(format!("{id} lacks the acknowledged entry {lost}"));
            }
            if ledger.is_half_changed || ledger.entries.values().any(|count| *count != 1) {
                return violation(format!("{id} serves a wrong value"));
            }
        }
        Ok(())
    }
}
