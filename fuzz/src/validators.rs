//! Four validators, one of them Byzantine. The input controls which messages that validator signs
//! and which nodes receive them.
//!
//! The honest validators must not fault, must agree, and must keep making progress.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{BodyKind, Header, ValueId, body_hash};
use quorate_driver_quorum::simulation::{self, Ballot, Heard};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver, Setup};
use quorate_engine::engine::{
    Deliver, Demand, Engine, EngineDriver, Input as EngineInput, Message, Opening, Output,
    StateHash, TimerId, Verdict,
};
use quorate_engine::{BatchEncoder, BatchHead, HistoryHash};
use quorate_replicator::{Frame, FrameId, GroupId, LogTime, NodeId, SessionId, ShardKey};
use quorate_storage::{Body, Entry, Index, Record, Recovered, Tag};

use crate::genesis::{CHAIN, GENESIS, key};
use crate::input::{Input, SeedBuilder};

/// The Byzantine validator, which is also the first proposer.
const BYZANTINE_NODE: u8 = 1;

/// The maximum number of Byzantine actions per input.
const ACTIONS_MAX: usize = 64;

/// The number of recent messages kept for replay.
const RECENT_MAX: usize = 128;

/// How often nodes are notified that a batch is waiting.
const WAITING_INTERVAL: Duration = Duration::from_millis(100);

/// The virtual time in which the nodes must decide a batch.
const DECISION_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of messages exchanged without any other event, to detect endless loops.
const MESSAGES_MAX: usize = 10_000;

pub(crate) fn check(bytes: &[u8]) {
    let mut group = Group::new();
    group.decide();
    group.nodes.remove(&BYZANTINE_NODE);
    let mut input = Input(bytes);
    for _ in 0..ACTIONS_MAX {
        if input.is_empty() {
            break;
        }
        group.misbehave(&mut input);
    }
    group.decide();
}

/// Returns inputs that cover each Byzantine action.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (to_all, next) = (0b1110, 0);
    // Send one proposal to all nodes, then conflicting votes on it.
    let proposes = SeedBuilder::default().u8(2).u8(to_all).u8(next).u8(0).piece(b"batch");
    let votes = (1..=3).fold(proposes, |it, to| {
        let it = it.u8(1).u8(1 << to).u8(next).u8(0).u8(to % 2);
        it.u8(1).u8(1 << to).u8(next).u8(0).u8(2 + to % 2)
    });
    let nonsense =
        SeedBuilder::default().u8(0).u8(to_all).piece(b"nothing that engines say").piece(b"");
    let numbers = (0..3).fold(SeedBuilder::default(), |it, which| {
        it.u8(3).u8(to_all).u8(which).u64(1 << 40).u8(6).u8(10)
    });
    let again = SeedBuilder::default().u8(4).u8(to_all).u8(3).u8(5).u8(to_all).u8(1).u8(20).u8(1);
    vec![votes.u8(6).u8(200).0, nonsense.0, numbers.0, again.u8(7).u8(6).u8(50).0]
}

/// Returns a batch of one frame with `payload` as its payload.
fn batch(payload: impl Into<Bytes>) -> Body {
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    let frame = Frame::new(
        id,
        ShardKey::new("fuzz", "validators").expect("the shard key is valid"),
        payload,
    );
    let witness = HistoryHash { index: 0, history: [0; 32] };
    let head = BatchHead { log_time: LogTime::ZERO, witness };
    Body::Frames(BatchEncoder::default().encode(&head, [&frame].into_iter()))
}

/// An engine whose writes become durable immediately.
struct Node {
    engine: Box<dyn Engine>,
    out: Output,
    timers: BTreeMap<TimerId, Duration>,
    /// The delivered entries, with their proofs.
    log: Vec<(Entry, Bytes)>,
    history: StateHash,
    checks: Vec<(u64, Entry)>,
}

impl Node {
    fn open(node: u8) -> Self {
        let setup = Setup::new(GENESIS.clone(), Arc::new(key(node)));
        let opening = Opening {
            group: GroupId::new(0),
            node: NodeId::new(node.into()),
            members: (1..=4).map(NodeId::new).collect(),
            incarnation: [node; 16],
            seed: node.into(),
            checkpoint: None,
            log: Recovered { first: 1, ..Recovered::default() },
        };
        let mut out = Output::default();
        let driver = QuorumDriver::with_setups([(opening.node, setup)]);
        let engine = driver.open(&QuorumConfig::default(), opening, &mut out);
        let mut engine = engine.expect("an engine opens on an empty log");
        engine.step(Duration::ZERO, EngineInput::Clock(LogTime::ZERO), &mut out);
        let (timers, log, checks) = (BTreeMap::new(), Vec::new(), Vec::new());
        Self { engine, out, timers, log, history: [0; 32], checks }
    }

    /// Processes the engine's output, and returns the inputs that a host would reply with.
    fn serve(&mut self, now: Duration) -> Vec<EngineInput> {
        let out = &mut self.out;
        let mut inputs: Vec<_> =
            out.writes.last().map(|it| EngineInput::Durable(it.seq)).into_iter().collect();
        for delivery in take(&mut out.deliveries) {
            let Deliver::Batch { entry, proof, .. } = delivery.what else {
                panic!("unexpected snapshot install")
            };
            let history = [&self.history[..], format!("{:?}", entry.tag).as_bytes()].concat();
            self.history = body_hash(BodyKind::Frames, &history);
            inputs.push(EngineInput::Applied { index: entry.index, state: self.history });
            self.log.push((entry, proof));
        }
        self.checks.append(&mut out.checks);
        let next = self.log.len() as Index + 1;
        let checks = self.checks.extract_if(.., |(_, entry)| entry.index <= next);
        inputs.extend(checks.map(|(ticket, entry)| {
            let verdict = if entry.index == next { Verdict::Valid } else { Verdict::Invalid };
            EngineInput::Checked { ticket, verdict }
        }));
        for (id, after) in take(&mut out.timers) {
            match after {
                Some(after) => drop(self.timers.insert(id, now + after)),
                None => drop(self.timers.remove(&id)),
            }
        }
        for (ticket, range, _) in take(&mut out.fetches) {
            let entries = self.log.iter().filter(|(entry, _)| range.contains(&entry.index));
            inputs.push(EngineInput::Fetched { ticket, entries: entries.cloned().collect() });
        }
        inputs.extend(out.seal.take().map(|index| EngineInput::Sealed { index, seal: None }));
        inputs
    }
}

/// The validators and the messages in flight between them.
pub(crate) struct Group {
    now: Duration,
    nodes: BTreeMap<u8, Node>,
    packets: VecDeque<(u8, u8, Message)>,
    /// The first entry that any node delivered at each height.
    decided: BTreeMap<Index, Tag>,
    /// The number of batches offered. `wanted` holds the last one until it is decided.
    offered: u32,
    wanted: Option<Body>,
    /// The last header proposed at each height.
    headers: BTreeMap<u64, Header>,
    /// The most recent messages.
    pub(crate) recent: VecDeque<Message>,
    /// All records that the nodes have written.
    pub(crate) written: Vec<Record>,
    pub(crate) marks: Vec<Bytes>,
}

impl Group {
    /// Creates four honest validators.
    pub(crate) fn new() -> Self {
        let mut group = Self {
            now: Duration::ZERO,
            nodes: (1..=4).map(|node| (node, Node::open(node))).collect(),
            packets: VecDeque::new(),
            decided: BTreeMap::new(),
            offered: 0,
            wanted: None,
            headers: BTreeMap::new(),
            recent: VecDeque::new(),
            written: Vec::new(),
            marks: Vec::new(),
        };
        (1..=4).for_each(|node| group.turn(node));
        group
    }

    /// Offers a batch and runs until all nodes have delivered it.
    pub(crate) fn decide(&mut self) {
        let until = self.now + DECISION_TIMEOUT;
        self.offer();
        let is_behind = |group: &Self| {
            let height = group.decided.len();
            group.wanted.is_some() || group.nodes.values().any(|node| node.log.len() < height)
        };
        while is_behind(self) {
            assert!(self.now < until, "the group stopped deciding: {:?}", self.statuses());
            self.run(WAITING_INTERVAL);
        }
    }

    fn statuses(&self) -> Vec<impl std::fmt::Debug> {
        self.nodes.values().map(|node| (node.log.len(), node.engine.status())).collect()
    }

    fn offer(&mut self) {
        self.offered += 1;
        self.wanted = Some(batch(self.offered.to_string()));
    }

    /// Advances virtual time, firing timers and delivering messages.
    fn run(&mut self, time: Duration) {
        let until = self.now + time;
        loop {
            self.deliver_all();
            let timers = self
                .nodes
                .iter()
                .flat_map(|(node, it)| it.timers.iter().map(|(timer, at)| (*at, *node, *timer)));
            let Some((at, node, timer)) = timers.min().filter(|(at, ..)| *at <= until) else {
                break;
            };
            self.now = self.now.max(at);
            self.nodes.get_mut(&node).expect("it has a timer").timers.remove(&timer);
            self.inject(node, EngineInput::Timer(timer));
        }
        self.now = until;
        if self.wanted.is_some() {
            for node in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.inject(node, EngineInput::Waiting);
            }
        }
        self.deliver_all();
    }

    /// Delivers messages until none are in flight.
    fn deliver_all(&mut self) {
        for _ in 0..MESSAGES_MAX {
            let Some((from, to, message)) = self.packets.pop_front() else { return };
            if let Some(Heard::Proposal { header: Some(header), .. }) =
                simulation::hear(&CHAIN, &message)
            {
                self.headers.insert(header.height, *header);
            }
            if self.recent.len() == RECENT_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back(message.clone());
            self.inject(to, EngineInput::Message { from: NodeId::new(from.into()), message });
        }
        panic!("the validators exchange messages endlessly");
    }

    fn inject(&mut self, to: u8, input: EngineInput) {
        let Some(node) = self.nodes.get_mut(&to) else { return };
        node.engine.step(self.now, input, &mut node.out);
        self.turn(to);
    }

    /// Runs an engine and processes its output until it is idle.
    fn turn(&mut self, id: u8) {
        let node = self.nodes.get_mut(&id).expect("the node exists");
        loop {
            node.engine.settle(self.now, &mut node.out);
            if let Some(fault) = &node.out.fault {
                panic!("n{id} faulted: {fault}");
            }
            for delivery in &node.out.deliveries {
                let Deliver::Batch { entry, mark, .. } = &delivery.what else { continue };
                let first = self.decided.entry(entry.index).or_insert(entry.tag);
                assert_eq!(
                    *first, entry.tag,
                    "n{id} decided a conflicting entry at {}",
                    entry.index
                );
                self.marks.push(mark.clone());
                self.wanted.take_if(|wanted| *wanted == entry.body);
            }
            let inputs = node.serve(self.now);
            self.written.extend(take(&mut node.out.writes).into_iter().map(|write| write.record));
            for send in take(&mut node.out.sends) {
                for to in send.to {
                    let to = u8::try_from(to.number()).expect("node ids fit in a byte");
                    self.packets.push_back((id, to, send.message.clone()));
                }
            }
            let is_wanted = matches!(node.engine.demand(), Demand::Here { .. });
            if inputs.is_empty() {
                let Some(wanted) = self.wanted.clone().filter(|_| is_wanted) else { return };
                if node.engine.propose(self.now, wanted, &mut node.out).is_err() {
                    return;
                }
            }
            inputs.into_iter().for_each(|input| node.engine.step(self.now, input, &mut node.out));
        }
    }

    fn misbehave(&mut self, input: &mut Input<'_>) {
        let what = input.u8() % 8;
        match what {
            6 => return self.run(Duration::from_millis(10) * input.u8().into()),
            7 => return self.offer(),
            _ => {}
        }
        let to = input.u8();
        let Some(message) = self.forge_message(what, input) else { return };
        for node in (2..=4).filter(|node| to >> (node - 1) & 1 == 1) {
            self.packets.push_back((BYZANTINE_NODE, node, message.clone()));
        }
        self.deliver_all();
    }

    fn forge_message(&self, what: u8, input: &mut Input<'_>) -> Option<Message> {
        let own = key(BYZANTINE_NODE);
        let last = self.decided.len() as u64;
        // Pick a height near the next one.
        let height =
            |input: &mut Input<'_>| (last + 1).wrapping_add_signed((input.u8() as i8).into());
        match what {
            0 => {
                let head = Bytes::copy_from_slice(input.piece());
                Some(Message { head, bodies: vec![Bytes::copy_from_slice(input.piece())] })
            }
            1 => {
                let (height, round, which) = (height(input), input.u8().into(), input.u8());
                let value: Option<ValueId> = match which >> 1 & 3 {
                    0 => None,
                    1 => self.headers.get(&height).map(Header::id),
                    _ => Some([which; 32]),
                };
                let is_precommit = which & 1 == 1;
                let (node, line) = (BYZANTINE_NODE.into(), Bytes::new());
                let ballot = Ballot { node, is_precommit, height, round, value, line };
                simulation::vote(&CHAIN, (&CHAIN, 0), &ballot, &own)
            }
            2 => {
                let (height, round) = (height(input), input.u8().into());
                let body = batch(input.piece().to_vec());
                let before = self.headers.get(&last)?;
                let Body::Frames(frames) = &body else { return None };
                let header = Header {
                    height,
                    previous: before.id(),
                    proposer: BYZANTINE_NODE.into(),
                    state_index: last,
                    state: self.nodes[&2].history,
                    kind: BodyKind::Frames,
                    body: body_hash(BodyKind::Frames, frames),
                    ..before.clone()
                };
                simulation::proposal((&CHAIN, 0), round, &header, &body, &own)
            }
            3 => {
                let (which, number) = (input.u8(), input.u64());
                Some(match which % 3 {
                    0 => simulation::status(&CHAIN, number),
                    1 => simulation::time(&CHAIN, LogTime::from_ms(number)),
                    _ => simulation::claim(&CHAIN, number >> 32, number),
                })
            }
            _ => {
                let mut message = self.recent.get(usize::from(input.u8()))?.clone();
                if what == 5 {
                    let (at, with) = (usize::from(input.u8()), input.u8());
                    let mut head = message.head.to_vec();
                    *head.get_mut(at)? ^= with;
                    message.head = head.into();
                }
                Some(message)
            }
        }
    }
}
