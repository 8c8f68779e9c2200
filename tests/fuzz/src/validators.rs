//! Four validators, one of them Byzantine. The input controls which messages that validator signs
//! and which nodes receive them.
//!
//! The honest validators must not fault, must agree, and must keep making progress.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{BodyKind, Header, ValueId, body_hash};
use quorate_conformance::harness::{Group, Observer, batch};
use quorate_driver_api::Message;
use quorate_driver_quorum::simulation::{self, Ballot, Heard};
use quorate_driver_quorum::{QuorumDriver, Setup};
use quorate_replicator::{LogTime, NodeId};
use quorate_storage::{Body, Record};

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

/// The maximum number of messages exchanged in one step, to detect endless loops.
const MESSAGES_MAX: usize = 10_000;

pub(crate) fn check(bytes: &[u8]) {
    let mut group = Validators::new();
    group.decide();
    group.0.stop(BYZANTINE_NODE.into());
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

/// What the validators have sent and written.
#[derive(Default)]
pub(crate) struct Traffic {
    /// The last header proposed at each height.
    headers: BTreeMap<u64, Header>,
    /// The most recent messages.
    pub(crate) recent: VecDeque<Message>,
    /// All records that the nodes have written.
    pub(crate) written: Vec<Record>,
}

impl Observer for Traffic {
    fn arrived(&mut self, message: &Message) {
        if let Some(Heard::Proposal { header: Some(header), .. }) =
            simulation::hear(&CHAIN, message)
        {
            self.headers.insert(header.height, *header);
        }
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(message.clone());
    }

    fn written(&mut self, record: Record) {
        self.written.push(record);
    }
}

/// The harness panics if a validator faults, breaks a rule of the engine interface, or disagrees.
pub(crate) struct Validators(pub(crate) Group<QuorumDriver, Traffic>);

impl Validators {
    /// Starts four honest validators.
    pub(crate) fn new() -> Self {
        let setup =
            |node: u8| (NodeId::new(node.into()), Setup::new(GENESIS.clone(), Arc::new(key(node))));
        let driver = QuorumDriver::with_setups((1..=4).map(setup));
        let mut group = Group::stopped(("validators", 0), driver, Traffic::default(), 4, 4);
        group.start_all();
        Self(group)
    }

    /// Offers a batch and runs until all nodes have delivered it.
    pub(crate) fn decide(&mut self) {
        let until = self.0.now + DECISION_TIMEOUT;
        self.offer();
        loop {
            self.run(WAITING_INTERVAL);
            let group = &self.0;
            let mut running = (1..=4).filter(|node| group.host(*node).node.running.is_some());
            let Some(behind) = running.find(|node| {
                let applied = group.host(*node).node.running().applied.index;
                !group.has_delivered_all(*node) || applied < group.decided.len() as u64
            }) else {
                return;
            };
            assert!(group.now < until, "n{behind} stopped deciding: {:?}", group.status(behind));
        }
    }

    /// Offers a batch in place of any earlier one.
    fn offer(&mut self) {
        self.0.offered.clear();
        self.0.offer();
    }

    /// Advances virtual time, and then notifies the nodes if a batch is still waiting.
    fn run(&mut self, time: Duration) {
        self.exchange(time);
        if self.0.offered.iter().any(|batch| self.0.delivered(batch) == 0) {
            self.0.report_waiting();
            self.exchange(Duration::ZERO);
        }
    }

    /// Delivers the messages and fires the timers of the next `time`.
    fn exchange(&mut self, time: Duration) {
        let until = self.0.now + time;
        self.0.message_budget = Some(MESSAGES_MAX);
        self.0.run(time, |_| false);
        assert_ne!(self.0.message_budget, Some(0), "the validators exchange messages endlessly");
        self.0.now = until;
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
        let to: Vec<_> = (2..=4).filter(|node| to >> (node - 1) & 1 == 1).collect();
        self.0.inject(BYZANTINE_NODE.into(), &to, &message);
        self.exchange(Duration::ZERO);
    }

    fn forge_message(&self, what: u8, input: &mut Input<'_>) -> Option<Message> {
        let own = key(BYZANTINE_NODE);
        let (traffic, last) = (&self.0.observer, self.0.decided.len() as u64);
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
                    1 => traffic.headers.get(&height).map(Header::id),
                    _ => Some([which; 32]),
                };
                let is_precommit = which & 1 == 1;
                let (node, line) = (BYZANTINE_NODE.into(), Bytes::new());
                let ballot = Ballot { node, is_precommit, height, round, value, line };
                simulation::vote(&CHAIN, (&CHAIN, 0), &ballot, &own)
            }
            2 => {
                let (height, round) = (height(input), input.u8().into());
                let frames = batch(input.piece().to_vec());
                let before = traffic.headers.get(&last)?;
                let header = Header {
                    height,
                    previous: before.id(),
                    proposer: BYZANTINE_NODE.into(),
                    state_index: last,
                    state: self.0.host(2).node.running().applied.state,
                    kind: BodyKind::Frames,
                    body: body_hash(BodyKind::Frames, &frames),
                    ..before.clone()
                };
                simulation::proposal((&CHAIN, 0), round, &header, &Body::Frames(frames), &own)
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
                let mut message = traffic.recent.get(usize::from(input.u8()))?.clone();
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
