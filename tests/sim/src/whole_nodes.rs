//! Whole nodes under a steady load, and the checks that hold at all times.
//!
//! Each group has one ledger. A node has one state machine, so the seed decides whether the ledgers
//! are values of a type with effects, or databases.

pub(crate) mod approvals;
mod client;
mod database;
mod effects;
pub(crate) mod healing;
pub(crate) mod ledger;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use quorate_certificate::FaultModel;
use quorate_driver_raft::forming::AddressBook;
use quorate_host::Notes;
use quorate_host_core::Note;
use quorate_replicator::{
    Backend, GroupId, GroupStatus, Health, NodeId, OpenError, Session, ShardKey, StateMachine,
};
use quorate_services::state::Activator;
use quorate_services::state::database::Machine;
use quorate_shard::limits::Limits;
use quorate_shard::{Kv, Shards};
use quorate_storage::Keep;
use quorate_transport_memory::LinkFaults;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::client::Client;
pub(crate) use self::client::PATIENCE;
use self::database::Volumes;
use self::effects::Effects;
use self::ledger::{Command, Program};
use crate::coverage::Coverage;
use crate::hosts::Hosts;
use crate::lockstep::validators;
use crate::simulation::Driver;
use crate::violation::{Checked, violation};

/// The nodes that may join the founders.
pub(crate) const SPARES: [NodeId; 2] = [NodeId::new(101), NodeId::new(102)];

pub(crate) struct Node {
    pub(crate) backend: Arc<dyn Backend>,
    /// The client of each group.
    clients: Vec<Client>,
    _activator: Activator,
}

pub(crate) struct Cluster<'a> {
    pub(crate) hosts: Hosts,
    pub(crate) has_databases: bool,
    /// The group that gets the mistakes, and most of the load.
    pub(crate) group: GroupId,
    pub(crate) rng: Rng,
    pub(crate) ids: Vec<NodeId>,
    pub(crate) running: BTreeMap<NodeId, Node>,
    /// The nodes with a faulty program or state in `group`. Nothing else may stop.
    pub(crate) may_stop: BTreeSet<NodeId>,
    /// The nodes whose files were damaged. No other node may find damage.
    pub(crate) damaged: BTreeSet<NodeId>,
    /// The node whose power is failing.
    pub(crate) doomed: Option<NodeId>,
    /// Whether the load pauses, except in waits for a write.
    pub(crate) is_idle: bool,
    /// The acknowledged entries, each with its group.
    pub(crate) acknowledged: BTreeMap<u64, GroupId>,
    pub(crate) last_entry: u64,
    cases: Coverage,
    writes: JoinSet<Option<(u64, GroupId)>>,
    /// How many out of eight commands are accompanied by a slow read.
    slow_read_rate: u8,
    slow_reads: JoinSet<bool>,
    effects: BTreeMap<GroupId, Effects>,
    pub(crate) volumes: BTreeMap<NodeId, Volumes>,
    book: AddressBook,
    pub(crate) limits: Limits,
    trace: &'a mut dyn FnMut(&str),
}

impl<'a> Cluster<'a> {
    /// Draws a cluster of a usual size, with one of these numbers of `groups`.
    pub(crate) fn draw(
        driver: Driver,
        groups: &[u32],
        seed: u64,
        trace: &'a mut dyn FnMut(&str),
    ) -> Self {
        let sizes: &[_] = if driver == Driver::Raft { &[2, 3, 3, 3, 5] } else { &[4] };
        Self::draw_among(driver, sizes, groups, seed, trace)
    }

    /// Draws a cluster with one of these `sizes`, unless its driver is `local`.
    pub(crate) fn draw_among(
        driver: Driver,
        sizes: &[u64],
        groups: &[u32],
        seed: u64,
        trace: &'a mut dyn FnMut(&str),
    ) -> Self {
        let mut rng = Rng::with_seed(seed);
        let size = match (driver, sizes) {
            (Driver::Local, _) => 1,
            (_, [size]) => *size,
            _ => sizes[rng.usize(..sizes.len())],
        };
        let ids: Vec<_> = (1..=size).map(NodeId::new).collect();
        let mut hosts = Hosts::on_disks(driver, &ids, seed);
        hosts.validators =
            (driver == Driver::Quorum).then(|| validators(&ids, &SPARES, FaultModel::Byzantine));
        let host = &mut hosts.config;
        (host.log.segment_bytes, host.checkpoint.log_bytes) = (128 << 10, 8192 << rng.u32(..6));
        host.checkpoint.interval = Duration::from_secs(1 << rng.u32(1..4));
        let delay = Duration::from_millis(1)..=Duration::from_millis(5);
        let faults = LinkFaults::none().delay(delay).loss(if rng.bool() { 0.0 } else { 0.02 });
        hosts.hub.set_faults(&faults).expect("the faults are valid");
        host.groups = groups[rng.usize(..groups.len())];
        let (has_databases, mut book) = (rng.u8(..3) == 0, AddressBook::default());
        for id in &ids {
            book.assume(*id, &format!("{id}:1"));
        }
        let cases = [("runs with several groups", u64::from(host.groups > 1))];
        let group = GroupId::new(rng.u32(..host.groups));
        trace(&format!("a cluster of {size} runs {} groups, mostly {group}", host.groups));
        Self {
            has_databases,
            group,
            book,
            doomed: None,
            is_idle: false,
            slow_read_rate: if has_databases { 0 } else { rng.u8(..5) },
            slow_reads: JoinSet::new(),
            effects: BTreeMap::new(),
            volumes: BTreeMap::new(),
            running: BTreeMap::new(),
            may_stop: BTreeSet::new(),
            damaged: BTreeSet::new(),
            acknowledged: BTreeMap::new(),
            last_entry: 0,
            cases: Coverage::default().with(cases),
            writes: JoinSet::new(),
            hosts,
            rng,
            ids,
            limits: Limits::default(),
            trace,
        }
    }

    pub(crate) fn record(&mut self, case: &'static str) {
        self.cases.count(case);
        self.log(case);
    }

    pub(crate) fn log(&mut self, event: &str) {
        (self.trace)(&format!("{:?}: {event}", self.hosts.elapsed()));
    }

    /// Starts a node, after cutting its power if it runs.
    pub(crate) async fn start(&mut self, id: NodeId, program: Program) -> Checked {
        let started = self.try_start(id, program).await;
        started.or_else(|error| violation(format!("{id} cannot start: {error}")))?;
        self.check_findings()
    }

    pub(crate) fn check_findings(&self) -> Checked {
        let intact = self.running.iter().filter(|(id, _)| !self.damaged.contains(id));
        let mut findings =
            intact.filter_map(|(id, it)| Some((id, it.backend.admin().metrics().damage.last?)));
        findings
            .next()
            .map_or(Ok(()), |(id, it)| violation(format!("{id} is intact, but says: {it}")))
    }

    pub(crate) async fn try_start(
        &mut self,
        id: NodeId,
        program: Program,
    ) -> Result<(), OpenError> {
        self.crash(id).await;
        self.log(&format!("{id} starts as {program:?}"));
        let volumes = self.volumes.entry(id).or_default().clone();
        let mut machine: Box<dyn StateMachine> = match self.has_databases {
            true => Box::new(Machine::new(move |directory| volumes.open(directory, program))),
            false => Box::new(program.register(Shards::builder().limits(self.limits)).build().0),
        };
        let readers = machine.own_disk().and_then(|it| it.readers());
        let shards = readers.as_ref().map_or_else(|| machine.access_rules(), |it| it.guards());
        let shards: Shards =
            shards.and_then(|it| it.downcast_ref()).cloned().expect("both machines have shards");
        let opened = self.hosts.start(id, machine).await;
        let backend = opened.inspect_err(|_| drop(self.volumes[&id].lose_power()))?;
        let session = Session::new(Arc::clone(&backend)).expect("the system has random numbers");
        let kv = Kv::new(Arc::new(session), &shards);
        let clients =
            self.groups().map(|it| Client::new(kv.clone(), it, readers.clone())).collect();
        let _activator = Activator::start(kv, drop);
        self.running.insert(id, Node { backend, clients, _activator });
        Ok(())
    }

    pub(crate) async fn start_all(&mut self, program: Program) -> Checked {
        for id in self.ids.clone() {
            self.start(id, program).await?;
        }
        Ok(())
    }

    /// Restarts a node after a power cut under load, which hits a database in the middle of a job.
    pub(crate) async fn interrupt(&mut self, id: NodeId) -> Checked {
        if self.has_databases {
            self.doomed = Some(id);
            self.volumes[&id].cut_after(self.rng.u32(..6), self.hosts.disks[&id].clone());
            self.until("a database is never called", |it| !it.volumes[&id].awaits_cut()).await?;
            self.doomed = None;
        } else {
            self.step().await?;
        }
        self.start(id, Program::Usual).await
    }

    /// Makes a stopped node get the state of `group` from its peers.
    pub(crate) fn give_up_state(&self, id: NodeId) {
        self.volumes[&id].remove(self.group);
        self.notes(id).give_up_state(self.group).expect("the disk works");
    }

    pub(crate) async fn crash(&mut self, id: NodeId) {
        let Some(node) = self.running.remove(&id) else { return };
        self.cases.count("power cuts");
        let applied = Vec::from_iter(node.backend.status().groups.iter().map(|it| it.applied));
        // The details can name hashes, which depend on the random ids of sessions.
        let health = node.backend.health().to_string();
        let health = health.split(':').next().unwrap_or_default();
        (self.trace)(&format!("{id} loses power at the indexes {applied:?}; it was {health}"));
        self.cases.add(&self.volumes[&id].lose_power());
        self.hosts.crash(id, Keep::Random).await;
    }

    /// Stops all nodes, and returns what the run has covered.
    pub(crate) async fn end(mut self, outcome: Checked) -> Checked<Coverage> {
        for id in self.ids.clone() {
            self.crash(id).await;
        }
        let application =
            if self.has_databases { "runs with databases" } else { "runs with types" };
        self.log(application);
        let totals = [
            (application, 1),
            ("writes", self.acknowledged.len() as u64),
            ("effects", self.effects.values().map(Effects::count).sum()),
            ("ms of virtual time", self.hosts.elapsed().as_millis() as u64),
        ];
        outcome.map(|()| self.cases.with(totals))
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        (0..self.hosts.config.groups).map(GroupId::new)
    }

    /// Returns the status of a replica whose members are not exactly the cluster's nodes, all as
    /// voters.
    fn group_with_other_members(&self) -> Option<GroupStatus> {
        let mut groups = self.running.values().flat_map(|it| it.backend.status().groups);
        groups.find(|it| it.members != self.ids || !it.learners.is_empty())
    }

    /// Pauses the load in one of three calls.
    pub(crate) fn draw_load(&mut self) {
        self.is_idle = self.rng.u8(..3) == 0;
        if self.is_idle {
            self.record("idle periods");
        }
    }

    /// Returns how many nodes can be down while the others decide.
    pub(crate) fn failures_tolerated(&self) -> usize {
        (self.ids.len() - 1) / if self.hosts.driver == Driver::Quorum { 3 } else { 2 }
    }

    pub(crate) fn any_running(&mut self) -> NodeId {
        *self.rng.choice(self.running.keys()).expect("a node is running")
    }

    /// Returns the client of a running node, and the namespace that it uses in `group`.
    pub(crate) fn kv(&self, id: NodeId, group: GroupId) -> (Kv, ShardKey) {
        let Client { kv, namespace, .. } =
            self.running[&id].clients[group.number() as usize].clone();
        (kv, namespace)
    }

    pub(crate) fn notes(&self, id: NodeId) -> Notes {
        Notes::open(Arc::new(self.hosts.disks[&id].clone())).expect("the node has started before")
    }

    pub(crate) fn note(&self, id: NodeId) -> Note {
        self.notes(id).read(self.group).expect("a note is replaced atomically")
    }

    pub(crate) fn status(&self, id: NodeId) -> GroupStatus {
        self.running[&id].backend.status().groups.swap_remove(self.group.number() as usize)
    }

    pub(crate) fn has_stopped(&self, id: NodeId) -> bool {
        self.has_stopped_in(id, self.group)
    }

    fn has_stopped_in(&self, id: NodeId, group: GroupId) -> bool {
        match self.running[&id].backend.health() {
            Health::Waiting { reason } => reason.starts_with(&format!("{group} has stopped")),
            health => matches!(health, Health::Faulted { .. }),
        }
    }

    /// Proposes a command at any node.
    pub(crate) fn send(&mut self, group: GroupId, command: Command, within: Duration) {
        let client = |node: &Node| node.clients[group.number() as usize].clone();
        for node in self.running.values().filter(|_| self.rng.u8(..8) < self.slow_read_rate) {
            self.slow_reads.spawn(client(node).read_slowly());
        }
        let id = self.any_running();
        let reply = client(&self.running[&id]).propose(command, within);
        let entry = if let Command::Add(entry) = command { Some((entry, group)) } else { None };
        self.writes.spawn(async move { reply.await.ok().and(entry) });
    }

    /// Proposes an entry at `id`. The future returns whether it is answered `within` that time.
    pub(crate) fn write_at(
        &mut self,
        id: NodeId,
        group: GroupId,
        within: Duration,
    ) -> impl Future<Output = bool> + use<> {
        self.last_entry += 1;
        let client = self.running[&id].clients[group.number() as usize].clone();
        let reply = client.propose(Command::Add(self.last_entry), within);
        async { reply.await.is_ok() }
    }

    /// Proposes an entry unless the load pauses, and returns while it is probably being decided.
    pub(crate) async fn begin_write(&mut self) {
        if !self.is_idle {
            self.last_entry += 1;
            self.send(self.group, Command::Add(self.last_entry), Duration::from_secs(2));
            sleep(Duration::from_millis(self.rng.u64(..20))).await;
        }
    }

    /// Adds an entry, and lets some time pass.
    async fn step(&mut self) -> Checked {
        self.last_entry += 1;
        let any = GroupId::new(self.rng.u32(..self.hosts.config.groups));
        let group = if self.rng.bool() { any } else { self.group };
        if !self.is_idle && !self.running.is_empty() {
            self.send(group, Command::Add(self.last_entry), Duration::from_secs(2));
        }
        sleep(Duration::from_millis(1 << self.rng.u32(..9))).await;
        while let Some(written) = self.writes.try_join_next() {
            self.acknowledged.extend(written.or_else(|error| violation(error.to_string()))?);
        }
        while let Some(has_held_up) = self.slow_reads.try_join_next() {
            if has_held_up.or_else(|error| violation(error.to_string()))? {
                self.cases.count("jobs behind slow reads");
            }
        }
        let may_stop = |id, group| {
            self.doomed == Some(id) || group == self.group && self.may_stop.contains(&id)
        };
        let is_wrong =
            |id| self.groups().any(|it| !may_stop(id, it) && self.has_stopped_in(id, it));
        match self.running.keys().find(|id| is_wrong(**id)) {
            Some(id) => {
                violation(format!("{id} is correct, but is {}", self.running[id].backend.health()))
            }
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
                        node.backend.health()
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
        self.serves_in(failure, self.group).await
    }

    pub(crate) async fn serves_in(&mut self, failure: &str, group: GroupId) -> Checked {
        let (next, was_idle) = (self.last_entry + 1, std::mem::take(&mut self.is_idle));
        self.until(failure, |it| it.acknowledged.range(next..).any(|(_, of)| *of == group)).await?;
        self.is_idle = was_idle;
        Ok(())
    }

    pub(crate) async fn until_ready(&mut self) -> Checked {
        let is_ready = |node: &Node| node.backend.health() == Health::Ready;
        self.until("a node is never ready", |it| it.running.values().all(is_ready)).await
    }

    /// Checks that each node has every acknowledged entry once, and no trace of a panic.
    pub(crate) async fn check_ledgers(&mut self) -> Checked {
        self.serves("the cluster takes no writes").await?;
        self.until_ready().await?;
        for group in BTreeSet::from_iter(self.acknowledged.values().copied()) {
            self.check_ledger(group).await?;
        }
        Ok(())
    }

    async fn check_ledger(&mut self, group: GroupId) -> Checked {
        let (handler, index) = (self.any_running(), group.number() as usize);
        let effects = self.effects.entry(group).or_default();
        for (id, node) in &self.running {
            let ledger = node.clients[index].read().await;
            let ledger =
                ledger.or_else(|error| violation(format!("{id} serves no read: {error}")))?;
            for (entry, of) in &self.acknowledged {
                match (*of == group, ledger.entries.contains_key(entry)) {
                    (true, false) => {
                        violation(format!("{id} lacks the acknowledged entry {entry}"))
                    }
                    (false, true) => violation(format!("{id} has an entry of {of} in {group}")),
                    _ => Ok(()),
                }?;
            }
            if ledger.is_half_changed || ledger.entries.values().any(|count| *count != 1) {
                return violation(format!("{id} serves a wrong value"));
            }
            if !ledger.emitted.is_empty() {
                effects.check(*id, &node.clients[index], &ledger.emitted).await?;
            }
        }
        if self.rng.bool() {
            effects.handle(&self.running[&handler].clients[index]).await;
        }
        Ok(())
    }
}
