//! A group of engines in virtual time, with a shell for each, a seeded network, and disks that lose
//! unsynced writes.
//!
//! This module checks every turn of every engine, so cases only have to inject requests and faults.

mod admin_request;
mod deliveries;
mod membership;
mod network;
mod node;
mod reads;
mod shell;
mod shutdown;
mod snapshots;
mod time;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quorate_driver_api::{Input, Now};
use quorate_replicator::limits::FRAME_BYTES_MAX;
use quorate_replicator::{Member, NodeId};
use quorate_storage::{Body, Index, Tag};
use quorate_transport_memory::{Link, LinkFaults};

use self::admin_request::AdminRequest;
use self::node::{Event, Offered, Payload, Read, Reading, Shell};
use super::factory::EngineFactory;
use crate::harness::{Node, batch};

/// Event times are rounded up to a multiple of this, so that events coincide and share a turn.
const GRAIN: Duration = Duration::from_micros(100);

/// How often the shell checks for unplaced payloads.
const TICK: Duration = Duration::from_millis(10);

/// How long a payload stays unplaced before the shell notifies its engine.
const WAITING_AFTER: Duration = Duration::from_millis(100);

/// How long a read waits for an answer before it is retried under a new id.
const READ_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of batches that a shell offers per turn, regardless of the engine's demand.
const OFFERED_PER_TURN: u32 = 64;

/// The whole group.
pub(super) struct World<'f, F: EngineFactory> {
    case: &'static str,
    seed: u64,
    factory: &'f F,
    driver: F::Driver,
    now: Now,
    pub(super) random: fastrand::Rng,
    members: Vec<NodeId>,
    nodes: Vec<Node>,
    shells: Vec<Shell>,
    events: BTreeMap<(Now, u64), Event>,
    scheduled: u64,
    links: BTreeMap<(usize, usize, bool), Link>,
    faults: LinkFaults,
    isolated: BTreeSet<usize>,
    /// The directed links that are down.
    cuts: BTreeSet<(usize, usize)>,
    payloads: Vec<Offered>,
    /// The first entry that any node delivered at each index.
    agreed: BTreeMap<Index, (Tag, Body)>,
    disks_lost: bool,
    /// The `(node, peer)` pairs in which the node has been notified that the peer is down.
    reported_down: BTreeSet<(usize, usize)>,
    /// The membership from each index on, as first reported by any node.
    agreed_members: BTreeMap<Index, Vec<Member>>,
    /// Admin requests and their answers, by ticket.
    admin_requests: BTreeMap<u64, AdminRequest>,
    reads: Vec<Read>,
    read_requests: u64,
    /// The snapshots that a case delays.
    held_snapshots: Option<Vec<Event>>,
    /// A text trace of all inputs and outputs, kept when two runs are compared.
    trace: Option<Vec<String>>,
}

impl<'f, F: EngineFactory> World<'f, F> {
    /// Opens all nodes with empty disks.
    pub(super) fn open(case: &'static str, factory: &'f F, seed: u64) -> Self {
        Self::open_with(case, factory, seed, None)
    }

    /// Like `open`, but records a trace.
    pub(super) fn open_traced(case: &'static str, factory: &'f F, seed: u64) -> Self {
        Self::open_with(case, factory, seed, Some(Vec::new()))
    }

    fn open_with(
        case: &'static str,
        factory: &'f F,
        seed: u64,
        trace: Option<Vec<String>>,
    ) -> Self {
        let count = factory.nodes();
        assert!(count > 0, "{case}: a group has at least one node");
        let members: Vec<_> = (1..).take(count).map(NodeId::new).collect();
        let delays = Duration::from_micros(50)..=Duration::from_millis(2);
        let mut world = Self {
            case,
            seed,
            factory,
            driver: factory.driver(),
            now: Duration::from_secs(1),
            random: fastrand::Rng::with_seed(seed),
            nodes: members.iter().map(|id| Node::new(id.number(), case, seed)).collect(),
            shells: members.iter().map(|_| Shell::default()).collect(),
            members,
            events: BTreeMap::new(),
            scheduled: 0,
            links: BTreeMap::new(),
            faults: LinkFaults::none().delay(delays),
            isolated: BTreeSet::new(),
            cuts: BTreeSet::new(),
            payloads: Vec::new(),
            agreed: BTreeMap::new(),
            disks_lost: false,
            reported_down: BTreeSet::new(),
            agreed_members: BTreeMap::new(),
            admin_requests: BTreeMap::new(),
            reads: Vec::new(),
            read_requests: 0,
            held_snapshots: None,
            trace,
        };
        world.schedule(TICK, Event::Tick);
        (0..count).for_each(|node| world.start(node));
        world
    }

    /// Returns the number of nodes.
    pub(super) fn nodes(&self) -> usize {
        self.nodes.len()
    }

    /// Returns a random node.
    pub(super) fn any_node(&mut self) -> usize {
        self.random.usize(..self.nodes.len())
    }

    /// Returns the proposer that the first node knows, or else the first node.
    pub(super) fn proposing_node(&mut self) -> usize {
        let proposer = self.proposer(0);
        self.nodes.iter().position(|node| Some(node.id) == proposer).unwrap_or(0)
    }

    /// Keeps offering a new batch at `node` until that node delivers it.
    pub(super) fn offer(&mut self, node: usize) {
        let number = self.payloads.len();
        let text = format!("{}, seed {}, batch {number}", self.case, self.seed);
        self.offer_body(node, Body::Frames(batch(text)));
    }

    /// Like `offer`, with a frame of the maximum size.
    pub(super) fn offer_large(&mut self, node: usize) {
        let mut payload = vec![b'.'; FRAME_BYTES_MAX];
        payload[..8].copy_from_slice(&(self.payloads.len() as u64).to_le_bytes());
        self.offer_body(node, Body::Frames(batch(payload)));
    }

    fn offer_body(&mut self, home: usize, body: Body) -> Payload {
        let payload = self.payloads.len();
        self.payloads.push(Offered { home, body, idle_since: Some(self.now), done: false });
        self.turn(home);
        payload
    }

    /// Offers a batch again, unless its node has delivered it.
    fn offer_again(&mut self, payload: Payload) {
        if !self.payloads[payload].done {
            self.payloads[payload].idle_since = Some(self.now);
        }
    }

    /// Asks for a linearizable read at `node`.
    pub(super) fn read(&mut self, node: usize) {
        let generation = self.shells[node].generation;
        let floor = self.last_delivered();
        self.reads.push(Read { node, generation, asked: None, floor, stage: Reading::Asked });
        self.request_read(self.reads.len() - 1);
    }

    /// Injects an input into an engine and runs a turn.
    pub(super) fn inject(&mut self, node: usize, input: Input) {
        self.record_request(node, &input);
        self.step(node, input);
        self.turn(node);
    }

    /// Checkpoints a node's applied state, and lets it trim a random part of the earlier log.
    pub(super) fn checkpoint(&mut self, node: usize) {
        let part = self.random.f64();
        self.checkpoint_trimming(node, part);
    }

    /// Like `checkpoint`, but lets the node trim the fraction `part` of the earlier log.
    pub(super) fn checkpoint_trimming(&mut self, node: usize, part: f64) {
        let Some(running) = &self.nodes[node].running else { return };
        if running.applied.index > 0 {
            let trim_below = 1 + (part * running.applied.index as f64) as Index;
            let trim_below = running.trim_below.max(trim_below);
            let input = self.nodes[node].checkpoint(trim_below);
            self.inject(node, input);
        }
    }

    /// Reports a checkpoint's seal to an engine, first storing the checkpoint if `index` is the
    /// applied index. Equal histories have equal seals.
    pub(super) fn seal(&mut self, node: usize, index: Index) {
        let applied = self.nodes[node].running().applied.index;
        if applied == index && !self.nodes[node].checkpoints.contains_key(&index) {
            self.checkpoint(node);
        }
        let newest = self.nodes[node].checkpoints.last_key_value();
        let seal = newest.filter(|(newest, _)| **newest == index).map(|(_, known)| known.state);
        self.step(node, Input::Sealed { index, seal });
    }

    /// Opens a node from its durable state, unless it is already running.
    pub(super) fn start(&mut self, node: usize) {
        if self.nodes[node].running.is_some() {
            return;
        }
        self.open_engine(node);
        self.turn(node);
    }

    fn open_engine(&mut self, node: usize) {
        let (seed, config) = (self.random.u64(..), self.factory.config());
        let last = self.nodes[node].start(self.now, (&self.driver, &config), &self.members, seed);
        if self.nodes.len() == 1 {
            // A single node has no peers, so it must recover every delivered entry from its log.
            self.nodes[node].check_delivered_again(last, self.last_delivered());
        }
        // The checkpoint may be a snapshot that was staged before the restart.
        self.holds_up_to(node, self.nodes[node].running().applied.index);
        // The new engine has not received any liveness notifications.
        self.reported_down.retain(|(reported, _)| *reported != node);
        self.missed(node);
    }

    /// Cuts a node's power. The durable writes and a random prefix of the others survive.
    pub(super) fn crash(&mut self, node: usize) {
        let pending = self.nodes[node].log.pending();
        let kept = self.random.usize(..=pending);
        self.crash_keeping(node, kept);
    }

    /// Like `crash`, but exactly `kept` pending writes survive.
    pub(super) fn crash_keeping(&mut self, node: usize, kept: usize) {
        if self.nodes[node].running.is_none() {
            return;
        }
        self.nodes[node].crash(kept);
        let Shell { lost, generation, disk_stalled, placed, .. } =
            std::mem::take(&mut self.shells[node]);
        let generation = generation + 1;
        self.shells[node] = Shell { lost, generation, disk_stalled, ..Shell::default() };
        placed.into_values().for_each(|payload| self.offer_again(payload));
        // The node's pending reads end with it.
        self.reads.iter_mut().filter(|read| read.node == node).for_each(|read| {
            read.stage = Reading::Over;
        });
        self.missed(node);
    }

    /// Stalls or resumes the syncs of a node's disk.
    pub(super) fn stall_disk(&mut self, node: usize, stalled: bool) {
        self.shells[node].disk_stalled = stalled;
        if !stalled {
            self.sync(node);
        }
    }

    /// Isolates a node from all others, or reconnects it.
    pub(super) fn isolate(&mut self, node: usize, isolated: bool) {
        if isolated {
            self.isolated.insert(node);
        } else {
            self.isolated.remove(&node);
        }
    }

    /// Blocks or restores one direction of a link.
    pub(super) fn cut(&mut self, from: usize, to: usize, cut: bool) {
        if cut {
            self.cuts.insert((from, to));
        } else {
            self.cuts.remove(&(from, to));
        }
    }

    /// Sets the network's loss and duplication rates. Delays are unchanged.
    pub(super) fn lossy(&mut self, loss: f64, duplication: f64) {
        let faults = LinkFaults::none().delay(self.faults.delay_min..=self.faults.delay_max);
        self.faults = faults.loss(loss).duplication(duplication, Duration::from_millis(5));
    }

    /// Advances virtual time by `time`.
    pub(super) fn pass(&mut self, time: Duration) {
        self.run_until(self.now + time, |_| false);
    }

    /// Returns the recorded trace.
    pub(super) fn into_trace(self) -> Vec<String> {
        self.trace.unwrap_or_default()
    }

    /// Returns the highest index that any node has delivered.
    pub(super) fn last_delivered(&self) -> Index {
        self.agreed.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// Panics with a violated clause of the contract.
    pub(super) fn violation(&self, node: usize, clause: impl fmt::Display) -> ! {
        self.nodes[node].violation_at(self.now, clause)
    }
}

/// Runs a case to completion once per seed. For odd seeds the group first decides a batch, so that
/// faults can hit an established leader.
pub(super) fn each_seed<F: EngineFactory>(
    case: &'static str,
    factory: &F,
    run: impl Fn(&mut World<'_, F>),
) {
    for seed in 0..factory.seeds() {
        let mut world = World::open(case, factory, seed);
        if seed % 2 == 1 {
            world.offer(0);
            world.finish();
        }
        run(&mut world);
        world.finish();
    }
}
