//! A deterministic cluster of engines with a reliable network and instant disks, so that each test
//! controls all faults and their timing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{
    Audit, AuditReport, ChangeProposal, Decided, FaultModel, Genesis, Scheme, SigningKey, Validator,
};
use quorate_driver_api::{
    Admin, BatchEncoder, BatchHead, Checkpointed, Deliver, Delivery, Demand, Engine, EngineDriver,
    EngineStatus, HistoryHash, Input, Inspector, Message, Now, Opening, Output, TimerId, Verdict,
};
use quorate_driver_quorum::simulation::{Ballot, Heard, hear};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver, Setup};
use quorate_replicator::{
    AdminError, Frame, FrameId, GroupId, LogTime, Member, MemberChange, NodeId, SessionId, ShardKey,
};
use quorate_storage::{Body, Entry, Index, Record, Recovered, Tag};

type Answer = Result<(), AdminError>;

/// One node, across restarts.
pub(crate) struct TestNode {
    id: NodeId,
    /// The id of the node's data directory.
    incarnation: [u8; 16],
    /// The founders in its configuration.
    pub(crate) founders: Vec<NodeId>,
    engine: Option<Box<dyn Engine>>,
    out: Output,
    log: Recovered,
    timers: BTreeMap<TimerId, Now>,
    deliveries: VecDeque<Delivery>,
    applied: Index,
    state: [u8; 32],
    /// How often each batch was delivered on this node.
    delivered: BTreeMap<Bytes, usize>,
    answers: BTreeMap<u64, Answer>,
    /// The members that the engine last reported to its host.
    pub(crate) members: Vec<Member>,
    /// How far the host's clock is ahead of the cluster's clock.
    pub(crate) ahead: Duration,
    /// The candidates that the host was asked to validate.
    validated: BTreeSet<Tag>,
    /// The checkpoint to restart from. `mark` belongs to the last applied batch.
    checkpoint: Option<Checkpointed>,
    mark: Bytes,
}

/// The test cluster.
pub(crate) struct Harness {
    driver: QuorumDriver,
    /// The configuration that nodes start with.
    pub(crate) config: QuorumConfig,
    pub(crate) genesis: Genesis,
    now: Now,
    pub(crate) nodes: Vec<TestNode>,
    /// Messages in flight, each with its arrival time, recipient and sender.
    messages: VecDeque<(Now, usize, NodeId, Message)>,
    /// The latency of each message.
    pub(crate) delay: Duration,
    /// All votes that were sent.
    pub(crate) votes: Vec<Ballot>,
    offered: Vec<Bytes>,
    /// The index of the Byzantine proposer, and the forged batch that it proposes.
    lie: Option<(usize, Bytes)>,
    tickets: u64,
    /// How many more messages may be delivered; `None` for no limit.
    pub(crate) message_budget: Option<usize>,
    /// Whether hosts report each candidate as slightly early on its first validation.
    pub(crate) reports_early: bool,
    /// A node that stamps all its batches with time zero.
    pub(crate) stalls_log_time: Option<u64>,
    /// A node that receives no approvals, and therefore proposes no validator change.
    pub(crate) drops_approvals: Option<u64>,
    /// The timestamp of each batch.
    stamps: BTreeMap<Tag, Now>,
}

/// How far a batch may be ahead of the validating node's clock.
const DRIFT: Duration = Duration::from_millis(500);

pub(crate) fn key(scheme: Scheme, number: u8) -> Arc<SigningKey> {
    let secret = if scheme == Scheme::Hybrid { 64 } else { 32 };
    let code = match scheme {
        Scheme::Ed25519 => 1,
        Scheme::MlDsa65 => 2,
        Scheme::Hybrid => 3,
    };
    Arc::new(SigningKey::from_bytes(&[vec![code], vec![number; secret]].concat()).unwrap())
}

pub(crate) fn batch_of(frames: &[Frame]) -> Bytes {
    let head =
        BatchHead { log_time: LogTime::ZERO, witness: HistoryHash { index: 0, history: [0; 32] } };
    BatchEncoder::default().encode(&head, frames.iter())
}

/// Returns a batch of one frame with the payload `text`.
pub(crate) fn batch(text: &str) -> Bytes {
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    batch_of(&[Frame::new(id, ShardKey::new("org", "ns").unwrap(), text.to_owned())])
}

/// Returns the key that `node` rotates to.
pub(crate) fn next_key(scheme: Scheme, node: u64) -> Arc<SigningKey> {
    key(scheme, node as u8 + 100)
}

impl Harness {
    /// Starts four validators and one learner. Each node has a next key of scheme `next`.
    pub(crate) fn new(next: Scheme) -> Self {
        Self::with(next, |genesis| genesis)
    }

    /// Like `new`, but applies `change` to the genesis.
    pub(crate) fn with(next: Scheme, change: impl Fn(Genesis) -> Genesis) -> Self {
        Self::of(4, 5, FaultModel::Byzantine, next, change)
    }

    /// Starts `nodes` nodes, of which the first `founders` are validators.
    pub(crate) fn of(
        founders: u64,
        nodes: u64,
        model: FaultModel,
        next: Scheme,
        change: impl Fn(Genesis) -> Genesis,
    ) -> Self {
        let old = |node: u64| key(Scheme::Ed25519, node as u8);
        let validator = |node: u64| Validator { node, power: 1, key: old(node).public().clone() };
        let validators = (1..=founders).map(validator).collect();
        let genesis = Genesis::new([7; 16], model, Scheme::Ed25519, 500, validators).unwrap();
        let genesis = change(genesis);
        let setup = |node: u64| {
            let mut setup = Setup::new(genesis.clone(), old(node));
            setup.next_key = Some(next_key(next, node));
            (NodeId::new(node), setup)
        };
        let test_node = |node: u64| TestNode {
            id: NodeId::new(node),
            incarnation: [node as u8; 16],
            founders: (1..=founders).map(NodeId::new).collect(),
            engine: None,
            out: Output::default(),
            log: Recovered { first: 1, ..Recovered::default() },
            timers: BTreeMap::new(),
            deliveries: VecDeque::new(),
            applied: 0,
            state: [0; 32],
            delivered: BTreeMap::new(),
            answers: BTreeMap::new(),
            members: Vec::new(),
            ahead: Duration::ZERO,
            validated: BTreeSet::new(),
            checkpoint: None,
            mark: Bytes::new(),
        };
        let mut harness = Self {
            driver: QuorumDriver::with_setups((1..=nodes).map(setup)),
            config: QuorumConfig::default(),
            genesis: genesis.clone(),
            now: Duration::from_secs(1),
            nodes: (1..=nodes).map(test_node).collect(),
            messages: VecDeque::new(),
            delay: Duration::ZERO,
            votes: Vec::new(),
            offered: Vec::new(),
            lie: None,
            tickets: 0,
            message_budget: None,
            reports_early: false,
            stalls_log_time: None,
            drops_approvals: None,
            stamps: BTreeMap::new(),
        };
        (1..=nodes).for_each(|node| harness.start(node));
        harness
    }

    pub(crate) const fn now(&self) -> Now {
        self.now
    }

    fn index_of(node: u64) -> usize {
        node as usize - 1
    }

    pub(crate) fn start(&mut self, node: u64) {
        let at = Self::index_of(node);
        let test_node = &mut self.nodes[at];
        let mut out = Output::default();
        let opening = Opening {
            group: GroupId::new(0),
            node: test_node.id,
            members: test_node.founders.clone(),
            incarnation: test_node.incarnation,
            seed: node,
            checkpoint: test_node.checkpoint.clone(),
            log: test_node.log.clone(),
        };
        let begins = test_node.checkpoint.as_ref().map_or((0, [0; 32]), |it| (it.index, it.state));
        let opened = self.driver.open(&self.config, opening, &mut out);
        let mut engine = opened.unwrap();
        engine.step(self.now, Input::Clock(log_time(self.now + test_node.ahead)), &mut out);
        test_node.engine = Some(engine);
        (test_node.out, test_node.applied, test_node.state) = (out, begins.0, begins.1);
        if begins.0 == 0 {
            test_node.delivered.clear();
        }
        self.turn(at);
    }

    /// Reports each host's clock to its engine.
    pub(crate) fn restart_clocks(&mut self) {
        for at in 0..self.nodes.len() {
            self.step(at, Input::Clock(log_time(self.now + self.nodes[at].ahead)));
        }
    }

    pub(crate) fn stop(&mut self, node: u64) {
        let test_node = &mut self.nodes[Self::index_of(node)];
        (test_node.engine, test_node.out) = (None, Output::default());
        test_node.timers.clear();
        test_node.deliveries.clear();
    }

    /// Notifies `node` and all other running nodes that they are connected.
    pub(crate) fn connect(&mut self, node: u64) {
        let position = Self::index_of(node);
        for at in (0..self.nodes.len()).filter(|at| *at != position) {
            let other = self.nodes[at].id;
            if self.nodes[at].engine.is_some() {
                self.step(at, Input::Peer { node: NodeId::new(node), alive: true });
                self.step(position, Input::Peer { node: other, alive: true });
                self.turn(at);
            }
        }
        self.turn(position);
    }

    /// Restarts a node with an empty directory.
    pub(crate) fn lose_disk(&mut self, node: u64) {
        self.stop(node);
        let test_node = &mut self.nodes[Self::index_of(node)];
        test_node.incarnation = test_node.incarnation.map(|byte| byte + 100);
        (test_node.log, test_node.checkpoint) =
            (Recovered { first: 1, ..Recovered::default() }, None);
        self.start(node);
    }

    /// Checkpoints a node's applied state, then simulates a power loss that drops the last decision
    /// record.
    pub(crate) fn checkpoint_without_decision(&mut self, node: u64) {
        self.stop(node);
        let test_node = &mut self.nodes[Self::index_of(node)];
        let (index, mark, state) = (test_node.applied, test_node.mark.clone(), test_node.state);
        test_node.checkpoint = Some(Checkpointed { index, mark, state });
        let lost = test_node.log.decided.pop().expect("something is decided");
        assert_eq!(lost.0, index);
        // Recovery does not return journal records that the checkpoint covers.
        test_node.log.notes.retain(|(at, _)| *at > index);
        self.start(node);
    }

    /// Stops all nodes and drops the messages in flight.
    pub(crate) fn stop_all(&mut self) {
        self.messages.clear();
        (1..=self.nodes.len() as u64).for_each(|node| self.stop(node));
    }

    /// Restarts all nodes and drops the messages in flight.
    pub(crate) fn lose_power(&mut self) {
        self.stop_all();
        (1..=self.nodes.len() as u64).for_each(|node| self.start(node));
    }

    /// Offers a new batch, which every node tries to propose.
    pub(crate) fn offer(&mut self) {
        self.offer_batch(batch(&format!("batch {}", self.offered.len())));
    }

    pub(crate) fn offer_batch(&mut self, batch: Bytes) {
        self.offered.push(batch);
        (0..self.nodes.len()).for_each(|at| {
            self.step(at, Input::Waiting);
            self.turn(at);
        });
    }

    /// Makes the current proposer, as seen by node 1, propose only `batch` until it is delivered.
    pub(crate) fn lie(&mut self, batch: Bytes) {
        let byzantine = self.status(1).proposer.expect("there is a proposer");
        self.lie = Some((Self::index_of(byzantine.number()), batch));
    }

    /// Returns the number of nodes that delivered `batch`.
    pub(crate) fn delivered(&self, batch: &Bytes) -> usize {
        self.nodes.iter().filter(|test_node| test_node.delivered.contains_key(batch)).count()
    }

    /// Returns the inspector that checks the frames from a node's callers and peers.
    pub(crate) fn inspector(&self, node: u64) -> Arc<dyn Inspector> {
        let engine = self.nodes[Self::index_of(node)].engine.as_ref().expect("it runs");
        engine.inspector().expect("the engine has an inspector")
    }

    /// Injects an arbitrary message from `from` to the nodes in `to`.
    pub(crate) fn inject(&mut self, from: u64, to: &[u64], message: &Message) {
        for to in to {
            let (at, to) = (self.now + self.delay, Self::index_of(*to));
            self.messages.push_back((at, to, NodeId::new(from), message.clone()));
        }
    }

    /// Returns the state record in a node's log.
    pub(crate) fn state(&self, node: u64) -> Option<Bytes> {
        self.nodes[Self::index_of(node)].log.state.clone()
    }

    /// Approves a change as the operator of `node`, and returns the ticket of the admin request.
    pub(crate) fn approve(&mut self, node: u64, change_proposal: &ChangeProposal) -> u64 {
        self.tickets += 1;
        let ticket = self.tickets;
        let change = MemberChange::Approve { change: change_proposal.encode(), new: Vec::new() };
        let at = Self::index_of(node);
        self.step(at, Input::Admin { ticket, admin: Admin::Change(change) });
        self.turn(at);
        ticket
    }

    pub(crate) fn answer(&self, node: u64, ticket: u64) -> Option<&Answer> {
        self.nodes[Self::index_of(node)].answers.get(&ticket)
    }

    pub(crate) fn status(&self, node: u64) -> EngineStatus {
        self.nodes[Self::index_of(node)].engine.as_ref().expect("it runs").status()
    }

    fn step(&mut self, at: usize, input: Input) {
        let test_node = &mut self.nodes[at];
        if let Some(engine) = &mut test_node.engine {
            engine.step(self.now, input, &mut test_node.out);
        }
    }

    fn turn(&mut self, at: usize) {
        loop {
            let now = self.now;
            let test_node = &mut self.nodes[at];
            let Some(engine) = &mut test_node.engine else { return };
            engine.settle(now, &mut test_node.out);
            assert_eq!(test_node.out.fault, None, "{}", test_node.id);
            let out = &mut test_node.out;
            let writes = std::mem::take(&mut out.writes);
            let durable = writes.last().map(|write| write.seq);
            writes.into_iter().for_each(|write| fold(&mut test_node.log, write.record));
            test_node.deliveries.extend(out.deliveries.drain(..));
            for (timer, after) in out.timers.drain(..) {
                match after {
                    Some(after) => test_node.timers.insert(timer, now + after),
                    None => test_node.timers.remove(&timer),
                };
            }
            if let Some((_, members)) = out.members.pop() {
                test_node.members = members;
            }
            out.members.clear();
            test_node.answers.extend(out.admin.drain(..));
            let (from, sends) = (test_node.id, std::mem::take(&mut out.sends));
            let checks = std::mem::take(&mut out.checks);
            if let Some(reading) = out.clock.take() {
                test_node.ahead = Duration::from_millis(reading.as_ms()).saturating_sub(now);
            }
            let fetches = std::mem::take(&mut out.fetches);
            for send in sends {
                let heard = hear(&self.genesis.chain(0), &send.message);
                let is_approval = matches!(heard, Some(Heard::Approvals));
                if let Some(Heard::Vote(vote)) = heard {
                    self.votes.push(vote);
                }
                for to in send.to {
                    if is_approval && self.drops_approvals == Some(to.number()) {
                        continue;
                    }
                    let (at, to) = (self.now + self.delay, Self::index_of(to.number()));
                    self.messages.push_back((at, to, from, send.message.clone()));
                }
            }
            let mut inputs: Vec<_> = durable.map(Input::Durable).into_iter().collect();
            for (ticket, entry) in checks {
                inputs.push(Input::Checked { ticket, verdict: self.validate(at, &entry) });
            }
            let log = &self.nodes[at].log;
            inputs.extend(fetches.into_iter().map(|(ticket, range, _)| {
                let found = decided(log).filter(|(entry, _)| range.contains(&entry.index));
                Input::Fetched { ticket, entries: found.collect() }
            }));
            inputs.extend(self.apply(at));
            let mut idle = inputs.is_empty();
            inputs.into_iter().for_each(|input| self.step(at, input));
            idle &= !self.propose_next(at);
            if idle {
                return;
            }
        }
    }

    /// Returns a host's verdict on a candidate.
    fn validate(&mut self, at: usize, entry: &Entry) -> Verdict {
        let test_node = &mut self.nodes[at];
        if test_node.validated.insert(entry.tag) && self.reports_early {
            return Verdict::Ahead(Duration::from_millis(1));
        }
        // A batch without frames has no timestamp.
        let Some(stamp) = self.stamps.get(&entry.tag) else { return Verdict::Valid };
        let clock = self.now + test_node.ahead;
        match stamp.saturating_sub(clock + DRIFT) {
            Duration::ZERO if *stamp + 2 * DRIFT < clock => Verdict::Behind,
            Duration::ZERO => Verdict::Valid,
            early => Verdict::Ahead(early),
        }
    }

    fn apply(&mut self, at: usize) -> Vec<Input> {
        let test_node = &mut self.nodes[at];
        let mut applied = Vec::new();
        for Delivery { what, .. } in test_node.deliveries.drain(..) {
            let Deliver::Batch { entry, mark, .. } = what else {
                panic!("unexpected snapshot transfer")
            };
            test_node.mark = mark;
            assert_eq!(entry.index, test_node.applied + 1);
            test_node.applied = entry.index;
            test_node.state =
                *blake3::hash(&[&test_node.state[..], &entry.tag.0].concat()).as_bytes();
            if let Body::Frames(batch) = &entry.body {
                *test_node.delivered.entry(batch.clone()).or_default() += 1;
            }
            applied.push(Input::Applied { index: entry.index, state: test_node.state });
        }
        applied
    }

    fn propose_next(&mut self, at: usize) -> bool {
        let now = self.now;
        let test_node = &mut self.nodes[at];
        let Some(engine) = &mut test_node.engine else { return false };
        let lie = self.lie.iter().filter(|(byzantine, _)| *byzantine == at).map(|(_, lie)| lie);
        let mut all = lie.chain(&self.offered);
        let open = all.find(|batch| !test_node.delivered.contains_key(*batch));
        let Some(batch) = open else { return false };
        if !matches!(engine.demand(), Demand::Here { .. }) {
            return false;
        }
        let placed = engine.propose(now, Body::Frames(batch.clone()), &mut test_node.out);
        let is_still = self.stalls_log_time == Some(test_node.id.number());
        let stamp = if is_still { Now::ZERO } else { now + test_node.ahead };
        placed.is_ok_and(|placed| {
            self.stamps.entry(placed.tag).or_insert(stamp);
            true
        })
    }

    /// Runs until `over` holds, for at most `time`. Returns whether `over` held.
    pub(crate) fn run(&mut self, time: Duration, over: impl Fn(&Self) -> bool) -> bool {
        let until = self.now + time;
        while !over(self) {
            if self.message_budget == Some(0) {
                return false;
            }
            let timers = self.nodes.iter().enumerate().flat_map(|(at, test_node)| {
                test_node.timers.iter().map(move |(timer, due)| (*due, at, *timer))
            });
            let timer = timers.min().filter(|(due, ..)| *due <= until);
            let before = timer.map_or(until, |(due, ..)| due.max(self.now));
            let arrived = self.messages.pop_front_if(|(due, ..)| *due <= before);
            if let Some((due, at, from, message)) = arrived {
                self.now = self.now.max(due);
                self.message_budget = self.message_budget.map(|left| left - 1);
                self.step(at, Input::Message { from, message });
                self.turn(at);
                continue;
            }
            let Some((due, at, timer)) = timer else { return false };
            self.now = self.now.max(due);
            self.nodes[at].timers.remove(&timer);
            self.step(at, Input::Timer(timer));
            self.turn(at);
        }
        true
    }

    /// Runs until `nodes` have delivered all offered batches.
    pub(crate) fn settle(&mut self, nodes: &[u64]) {
        self.message_budget = None;
        let all = |harness: &Self| {
            nodes.iter().all(|node| {
                let test_node = &harness.nodes[Self::index_of(*node)];
                harness.offered.iter().all(|batch| test_node.delivered.contains_key(batch))
            })
        };
        let done = self.run(Duration::from_secs(60), all);
        let states: Vec<_> = nodes.iter().map(|node| self.status(*node)).collect();
        assert!(done, "not all is delivered: {states:#?}");
    }

    /// Approves a change at `nodes`, with batches before and after it, and waits until the change
    /// takes effect on all of them.
    pub(crate) fn change(&mut self, change_proposal: &ChangeProposal, nodes: &[u64]) {
        self.offer();
        let asked: Vec<_> =
            nodes.iter().map(|node| (*node, self.approve(*node, change_proposal))).collect();
        self.offer();
        let answered = |harness: &Self| {
            asked.iter().all(|(node, ticket)| harness.answer(*node, *ticket).is_some())
        };
        let done = self.run(Duration::from_secs(60), answered);
        for (node, ticket) in asked {
            assert_eq!(self.answer(node, ticket), Some(&Ok(())), "n{node}: {done}");
        }
        self.offer();
        self.settle(nodes);
    }

    /// Audits a node's decided history, and checks that each batch was delivered once.
    pub(crate) fn audit(&self, node: u64) -> AuditReport {
        let test_node = &self.nodes[Self::index_of(node)];
        let mut audit = Audit::new(&self.genesis, 0);
        for (entry, certificate) in decided(&test_node.log) {
            let body = match &entry.body {
                Body::Empty => Bytes::new(),
                Body::Frames(bytes) | Body::Members(bytes) => bytes.clone(),
            };
            let header = &entry.head;
            audit.add(Decided { header, body: &body, certificate: &certificate }).unwrap();
        }
        for (batch, times) in &test_node.delivered {
            assert_eq!(*times, 1, "{batch:?}");
        }
        audit.finish().unwrap()
    }
}

fn log_time(now: Now) -> LogTime {
    LogTime::from_ms(now.as_millis().try_into().unwrap())
}

fn decided(log: &Recovered) -> impl Iterator<Item = (Entry, Bytes)> {
    log.decided.iter().map(|(index, tag, proof)| {
        let is_it = |entry: &&Entry| (entry.index, entry.tag) == (*index, *tag);
        (log.entries.iter().find(is_it).expect("it was put").clone(), proof.clone())
    })
}

fn fold(log: &mut Recovered, record: Record) {
    let is_known = |log: &Recovered, index: Index, tag: Tag| {
        log.entries.iter().any(|entry| (entry.index, entry.tag) == (index, tag))
    };
    match record {
        Record::Put(entry) if !is_known(log, entry.index, entry.tag) => log.entries.push(entry),
        Record::Decide { index, tag, proof } => log.decided.push((index, tag, proof)),
        Record::State(state) => log.state = Some(state),
        Record::Note { index, note } => log.notes.push((index, note)),
        Record::Put(_) | Record::Cut { .. } | Record::Reset { .. } | Record::Trim { .. } => {}
    }
}
