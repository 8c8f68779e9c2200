//! Nodes with a reliable network and instant disks, so that a test controls all faults and their
//! timing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::{
    Admin, Deliver, Demand, Engine, EngineDriver, EngineStatus, Input, Message, Now, Outgoing,
    Verdict,
};
use quorate_replicator::{AdminError, LogTime, Member, NodeId};
use quorate_storage::{Body, Entry, Index, Record, Seq, Tag};

use super::batch::batch;
use super::node::Node;

/// Sees what the nodes of a [`Group`] send and write, in the encoding of their driver.
pub trait Observer {
    /// Called before a message leaves its node. Removing a recipient drops its copy.
    fn sent(&mut self, _: &mut Outgoing) {}

    /// Called when a message arrives, also if its recipient is stopped.
    fn arrived(&mut self, _: &Message) {}

    fn written(&mut self, _: Record) {}
}

impl Observer for () {}

/// A node of a [`Group`], and what its host has seen across restarts.
#[derive(Debug)]
pub struct Host {
    pub node: Node,
    /// How often each batch was delivered.
    pub delivered: BTreeMap<Bytes, usize>,
    /// The members that the engine last reported.
    pub members: Vec<Member>,
    /// How far the host's clock is ahead of the group's clock.
    pub ahead: Duration,
    answers: BTreeMap<u64, Result<(), AdminError>>,
    /// The candidates that the host was asked to validate.
    validated: BTreeSet<Tag>,
}

/// The nodes 1 to n in virtual time. A fault of an engine, or a disagreement, is a violation.
#[derive(Debug)]
pub struct Group<D: EngineDriver, O = ()> {
    pub config: D::Config,
    pub observer: O,
    pub now: Now,
    pub hosts: Vec<Host>,
    /// The first entry that any node delivered at each index.
    pub decided: BTreeMap<Index, Tag>,
    /// Each node proposes the first of these batches that it has not delivered.
    pub offered: Vec<Bytes>,
    /// The latency of each message.
    pub delay: Duration,
    /// A node whose messages, in both directions, have this latency instead.
    pub far: Option<(u64, Duration)>,
    /// How many more messages may be delivered; `None` for no limit.
    pub message_budget: Option<usize>,
    /// Whether hosts report each candidate as slightly early on its first validation.
    pub reports_early: bool,
    /// A node that stamps all its batches with time zero.
    pub stalls_log_time: Option<u64>,
    driver: D,
    seed: u64,
    founders: Vec<NodeId>,
    /// Messages in flight, each with its arrival time, sender and recipient.
    messages: VecDeque<(Now, NodeId, u64, Message)>,
    /// A Byzantine node, and the batch that it proposes before all offered ones.
    forged: Option<(u64, Bytes)>,
    /// The last number that was used for a batch or a ticket.
    serial: u64,
    /// The log time of each proposed batch.
    stamps: BTreeMap<Tag, Now>,
}

impl<D: EngineDriver, O: Observer> Group<D, O> {
    /// Creates `nodes` stopped nodes, of which the first `founders` found the group.
    pub fn stopped(
        (case, seed): (&'static str, u64),
        driver: D,
        observer: O,
        founders: u64,
        nodes: u64,
    ) -> Self {
        let host = |number| Host {
            node: Node::new(number, case, seed),
            delivered: BTreeMap::new(),
            members: Vec::new(),
            ahead: Duration::ZERO,
            answers: BTreeMap::new(),
            validated: BTreeSet::new(),
        };
        Self {
            config: Default::default(),
            observer,
            now: Duration::from_secs(1),
            hosts: (1..=nodes).map(host).collect(),
            decided: BTreeMap::new(),
            offered: Vec::new(),
            delay: Duration::ZERO,
            far: None,
            message_budget: None,
            reports_early: false,
            stalls_log_time: None,
            driver,
            seed,
            founders: (1..=founders).map(NodeId::new).collect(),
            messages: VecDeque::new(),
            forged: None,
            serial: 0,
            stamps: BTreeMap::new(),
        }
    }

    pub fn host(&self, node: u64) -> &Host {
        &self.hosts[node as usize - 1]
    }

    pub fn host_mut(&mut self, node: u64) -> &mut Host {
        &mut self.hosts[node as usize - 1]
    }

    /// Returns the engine of a node that must be running.
    pub fn engine(&self, node: u64) -> &dyn Engine {
        &*self.host(node).node.running().engine
    }

    pub fn status(&self, node: u64) -> EngineStatus {
        self.engine(node).status()
    }

    fn numbers(&self) -> impl Iterator<Item = u64> + use<D, O> {
        1..=self.hosts.len() as u64
    }

    /// Starts a node from its disk.
    pub fn start(&mut self, node: u64) {
        let host = &mut self.hosts[node as usize - 1];
        host.node.start(self.now, (&self.driver, &self.config), &self.founders, self.seed + node);
        if host.node.checkpoints.is_empty() {
            host.delivered.clear();
        }
        self.report_clock(node);
        self.turn(node);
    }

    pub fn start_all(&mut self) {
        self.numbers().for_each(|node| self.start(node));
    }

    pub fn stop(&mut self, node: u64) {
        self.host_mut(node).node.crash(0);
    }

    /// Stops all nodes and drops the messages in flight.
    pub fn stop_all(&mut self) {
        self.messages.clear();
        self.numbers().for_each(|node| self.stop(node));
    }

    /// Restarts a node with an empty directory.
    pub fn lose_disk(&mut self, node: u64) {
        self.host_mut(node).node.lose_disk();
        self.start(node);
    }

    /// Sets how far the clock of a running host is ahead.
    pub fn set_clock(&mut self, node: u64, ahead: Duration) {
        self.host_mut(node).ahead = ahead;
        self.report_clock(node);
    }

    fn report_clock(&mut self, node: u64) {
        if self.engine(node).log_time_drift_max().is_some() {
            let clock = self.now + self.host(node).ahead;
            self.step(node, Input::Clock(LogTime::from_ms(clock.as_millis() as u64)));
        }
    }

    /// Notifies `node` and all other running nodes that they are connected.
    pub fn connect(&mut self, node: u64) {
        for other in self.numbers().filter(|other| *other != node) {
            if self.host(other).node.running.is_some() {
                self.step(other, Input::Peer { node: NodeId::new(node), alive: true });
                self.step(node, Input::Peer { node: NodeId::new(other), alive: true });
                self.turn(other);
            }
        }
        self.turn(node);
    }

    /// Offers a new batch, which every node tries to propose.
    pub fn offer(&mut self) {
        self.serial += 1;
        self.offer_batch(batch(format!("batch {}", self.serial)));
    }

    pub fn offer_batch(&mut self, batch: Bytes) {
        self.offered.push(batch);
        self.report_waiting();
    }

    /// Notifies all engines that a batch is waiting.
    pub fn report_waiting(&mut self) {
        for node in self.numbers() {
            self.step(node, Input::Waiting);
            self.turn(node);
        }
    }

    /// Makes the current proposer, as seen by node 1, propose only `batch` until it is delivered.
    pub fn forge(&mut self, batch: Bytes) {
        let proposer = self.engine(1).proposer().expect("there is a proposer");
        self.forged = Some((proposer.number(), batch));
    }

    /// Returns the number of nodes that delivered `batch`.
    pub fn delivered(&self, batch: &Bytes) -> usize {
        self.hosts.iter().filter(|host| host.delivered.contains_key(batch)).count()
    }

    /// Returns whether `node` has delivered all offered batches.
    pub fn has_delivered_all(&self, node: u64) -> bool {
        self.offered.iter().all(|batch| self.host(node).delivered.contains_key(batch))
    }

    /// Sends an arbitrary message from `from` to the nodes in `to`.
    pub fn inject(&mut self, from: u64, to: &[u64], message: &Message) {
        for to in to {
            let far = self.far.filter(|(node, _)| [from, *to].contains(node));
            let due = self.now + far.map_or(self.delay, |(_, delay)| delay);
            let place = match self.far {
                Some(_) => self.messages.partition_point(|(earlier, ..)| *earlier <= due),
                None => self.messages.len(),
            };
            self.messages.insert(place, (due, NodeId::new(from), *to, message.clone()));
        }
    }

    /// Makes an admin request at `node`, and returns its ticket.
    pub fn request(&mut self, node: u64, admin: Admin) -> u64 {
        self.serial += 1;
        self.step(node, Input::Admin { ticket: self.serial, admin });
        self.turn(node);
        self.serial
    }

    pub fn answer(&self, node: u64, ticket: u64) -> Option<&Result<(), AdminError>> {
        self.host(node).answers.get(&ticket)
    }

    /// Runs until `over` holds, for at most `time`. Returns whether `over` held.
    ///
    /// The clock stays at the last message or timer.
    pub fn run(&mut self, time: Duration, over: impl Fn(&Self) -> bool) -> bool {
        let until = self.now + time;
        while !over(self) {
            if self.message_budget == Some(0) {
                return false;
            }
            let timers = self.numbers().flat_map(|node| {
                let timers = self.host(node).node.running.iter().flat_map(|it| &it.timers);
                timers.map(move |(timer, due)| (*due, node, *timer))
            });
            let timer = timers.min().filter(|(due, ..)| *due <= until);
            let before = timer.map_or(until, |(due, ..)| due.max(self.now));
            let (due, node, input) = match self.messages.pop_front_if(|(due, ..)| *due <= before) {
                Some((due, from, to, message)) => {
                    self.message_budget = self.message_budget.map(|left| left - 1);
                    self.observer.arrived(&message);
                    (due, to, Input::Message { from, message })
                }
                None => {
                    let Some((due, node, timer)) = timer else { return false };
                    let running = self.host_mut(node).node.running.as_mut();
                    running.expect("it has a timer").timers.remove(&timer);
                    (due, node, Input::Timer(timer))
                }
            };
            self.now = self.now.max(due);
            self.step(node, input);
            self.turn(node);
        }
        true
    }

    /// Runs until `nodes` have delivered all offered batches.
    #[track_caller]
    pub fn settle(&mut self, nodes: &[u64]) {
        self.message_budget = None;
        let all = |group: &Self| nodes.iter().all(|node| group.has_delivered_all(*node));
        let done = self.run(Duration::from_secs(60), all);
        let states: Vec<_> = nodes.iter().map(|node| self.status(*node)).collect();
        assert!(done, "not all is delivered: {states:#?}");
    }

    fn step(&mut self, node: u64, input: Input) {
        self.hosts[node as usize - 1].node.step(self.now, input);
    }

    /// Serves an engine until it is idle.
    fn turn(&mut self, node: u64) {
        while self.hosts[node as usize - 1].node.settle(self.now) {
            let inputs = self.serve(node);
            let is_idle = inputs.is_empty();
            inputs.into_iter().for_each(|input| self.step(node, input));
            if !self.propose_next(node) && is_idle {
                return;
            }
        }
    }

    /// Executes an engine's output, and returns the replies of its host.
    fn serve(&mut self, node: u64) -> Vec<Input> {
        let host = &mut self.hosts[node as usize - 1];
        let mut out = host.node.drain();
        if let Some(cause) = out.fault {
            host.node.violation(format_args!("an engine does not fault: {cause}"));
        }
        out.writes.into_iter().for_each(|write| self.observer.written(write.record));
        host.answers.extend(out.admin);
        if let Some((_, members)) = out.members.pop() {
            host.members = members;
        }
        if let Some(reading) = out.clock {
            host.ahead = Duration::from_millis(reading.as_ms()).saturating_sub(self.now);
        }
        let mut inputs = Vec::from_iter(host.node.flush(Seq::MAX));
        while let Some((what, applied)) = host.node.apply() {
            inputs.push(applied);
            let Deliver::Batch { entry, .. } = what else { unreachable!("no snapshot is staged") };
            if *self.decided.entry(entry.index).or_insert(entry.tag) != entry.tag {
                host.node.violation(format_args!("nodes disagree at index {}", entry.index));
            }
            if let Body::Frames(batch) = entry.body {
                *host.delivered.entry(batch).or_default() += 1;
            }
        }
        let (sends, checks) = (host.node.take_sends(), host.node.take_checks());
        for mut send in sends {
            self.observer.sent(&mut send);
            let known = send.to.iter().map(|to| to.number());
            let to: Vec<_> = known.filter(|to| *to <= self.hosts.len() as u64).collect();
            self.inject(node, &to, &send.message);
        }
        for (ticket, entry) in checks {
            let verdict = entry.map_or(Verdict::Invalid, |entry| self.validate(node, &entry));
            inputs.push(Input::Checked { ticket, verdict });
        }
        for (ticket, range, _) in out.fetches {
            inputs.push(Input::Fetched { ticket, entries: self.host(node).node.log.fetch(range) });
        }
        inputs.extend(out.seal.map(|index| Input::Sealed { index, seal: None }));
        inputs
    }

    /// Returns a host's verdict on the candidate for its next index.
    fn validate(&mut self, node: u64, entry: &Entry) -> Verdict {
        if self.host_mut(node).validated.insert(entry.tag) && self.reports_early {
            return Verdict::Ahead(Duration::from_millis(1));
        }
        // A batch without frames has no log time.
        let stamp = self.stamps.get(&entry.tag).zip(self.engine(node).log_time_drift_max());
        let Some((stamp, drift)) = stamp else { return Verdict::Valid };
        let clock = self.now + self.host(node).ahead;
        match stamp.saturating_sub(clock + drift) {
            Duration::ZERO if *stamp + 2 * drift < clock => Verdict::Behind,
            Duration::ZERO => Verdict::Valid,
            early => Verdict::Ahead(early),
        }
    }

    /// Returns whether the engine has placed a batch.
    fn propose_next(&mut self, node: u64) -> bool {
        let (now, host) = (self.now, &mut self.hosts[node as usize - 1]);
        let forged = self.forged.iter().filter(|(byzantine, _)| *byzantine == node);
        let mut batches = forged.map(|(_, batch)| batch).chain(&self.offered);
        let Some(batch) = batches.find(|batch| !host.delivered.contains_key(*batch)) else {
            return false;
        };
        let placed = host.node.call(now, |engine, out| {
            let is_wanted = matches!(engine.demand(), Demand::Here { .. });
            is_wanted.then(|| engine.propose(now, Body::Frames(batch.clone()), out))
        });
        let Some(Ok(placed)) = placed.flatten() else { return false };
        let stamp = if self.stalls_log_time == Some(node) { Now::ZERO } else { now + host.ahead };
        self.stamps.entry(placed.tag).or_insert(stamp);
        true
    }
}
