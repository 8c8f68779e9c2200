//! A Byzantine validator: a real engine whose outgoing messages are tampered with.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{
    BodyKind, ChainId, Header, SigningKey, ValidatorSet, ValueId, body_hash,
};
use quorate_driver_api::{
    BatchEncoder, BatchHead, DecodedBatch, Deliver, Demand, Engine, EngineStatus, Input, Inspector,
    Message, Now, Outgoing, Output, Placed, ProtocolVersion, RetainedLog,
};
use quorate_driver_quorum::simulation::{self, Ballot, Heard};
use quorate_replicator::{
    CallSignature, DecidedBatch, Frame, FrameId, LogTime, NodeId, ShardKey, Voting,
};
use quorate_storage::{Body, Index};

use super::forgery;
use super::genesis::DRIFT_MS;
use super::keyring::Keyring;
use super::scenario::Scenario;

/// The interval between bursts of unsolicited messages.
const BURST_INTERVAL: Duration = Duration::from_millis(50);

/// The maximum number of received messages kept for replay.
const RECEIVED_MAX: usize = 256;

/// How far in the future `FarFuture` timestamps some batches. The other batches use the largest
/// drift allowed.
const FAR_AHEAD_MS: u64 = 3_600_000;

/// The configuration of the Byzantine validators.
#[derive(Clone, Debug)]
pub(crate) struct ByzantineConfig {
    pub(super) scenario: Scenario,
    pub(super) chain: ChainId,
    /// Another cluster with the same keys.
    pub(super) foreign: ChainId,
    pub(super) keyring: Keyring,
    /// The genesis validators.
    pub(super) founders: ValidatorSet,
    /// All nodes that can ever be validators.
    pub(super) nodes: Vec<NodeId>,
    /// Whether the Byzantine validators collude.
    pub(super) colludes: bool,
}

/// A Byzantine wrapper around an engine.
#[derive(Debug)]
pub(crate) struct ByzantineEngine {
    engine: Box<dyn Engine>,
    config: ByzantineConfig,
    node: NodeId,
    /// The index of this process among those that share its id.
    twin: usize,
    random: fastrand::Rng,
    received: Vec<Message>,
    next_burst: Now,
    /// The newest height known to be decided, and its log time.
    decided: (u64, LogTime),
    /// The mark after that height.
    mark: Bytes,
    /// The id of the last proposed batch that this node received.
    proposed: Option<ValueId>,
    /// The last log time that the local clock assigned, and when.
    clock: (LogTime, Now),
}

impl ByzantineEngine {
    pub(crate) fn new(
        engine: Box<dyn Engine>,
        config: ByzantineConfig,
        node: NodeId,
        twin: usize,
        seed: u64,
    ) -> Self {
        Self {
            engine,
            config,
            node,
            twin,
            random: fastrand::Rng::with_seed(seed),
            received: Vec::new(),
            next_burst: Now::ZERO,
            decided: (0, LogTime::ZERO),
            mark: Bytes::new(),
            proposed: None,
            clock: (LogTime::ZERO, Now::ZERO),
        }
    }

    /// Returns the epoch and key to sign with. Sometimes picks outdated ones, if any exist.
    fn key(&mut self) -> Option<(u64, Arc<SigningKey>)> {
        let ByzantineConfig { chain, keyring, founders, .. } = &self.config;
        let sets = simulation::validators_after(chain, &self.mark);
        let set = sets.as_ref().map_or(founders, |[next, _]| next);
        let known = set.get(self.node.number());
        let key = known.and_then(|known| keyring.of(self.node, &known.key));
        let old = (set.epoch() > 0).then(|| keyring.outdated(self.node, set)).flatten();
        match (key, old) {
            (Some(key), None) => Some((set.epoch(), key)),
            (Some(key), Some(_)) if self.random.u8(..8) > 0 => Some((set.epoch(), key)),
            (_, Some(old)) => Some((set.epoch() - u64::from(self.random.bool()), old)),
            (None, None) => None,
        }
    }

    fn hear(&mut self, message: &Message) {
        if let Some(Heard::Proposal { value, .. }) = simulation::hear(&self.config.chain, message) {
            self.proposed = Some(value);
        }
        if self.config.scenario != Scenario::Replay {
            return;
        }
        if self.received.len() < RECEIVED_MAX {
            self.received.push(message.clone());
        } else {
            let index = self.random.usize(..RECEIVED_MAX);
            self.received[index] = message.clone();
        }
    }

    /// Tampers with a batch that this node is about to propose.
    fn batch(&mut self, now: Now, batch: Body) -> Body {
        let Body::Frames(bytes) = &batch else { return batch };
        let honest = DecodedBatch::decode(bytes).map_or(LogTime::ZERO, |batch| batch.head.log_time);
        if honest > self.decided.1 {
            self.clock = (honest, now);
        }
        let stamp = match self.config.scenario {
            Scenario::Invalid if self.random.bool() => {
                return Body::Frames(encode_non_canonical(bytes));
            }
            Scenario::Invalid if self.random.bool() => return raised(bytes).unwrap_or(batch),
            Scenario::Invalid => {
                let kept = self.random.usize(..bytes.len());
                return Body::Frames(bytes.slice(..kept));
            }
            Scenario::FarFuture if self.random.bool() => self.decided.1.plus_ms(FAR_AHEAD_MS),
            Scenario::FarFuture => self.decided.1.max(self.time(now).plus_ms(DRIFT_MS)),
            Scenario::Standstill => self.decided.1,
            Scenario::Invent if self.random.bool() => return self.invent(bytes).unwrap_or(batch),
            _ => return batch,
        };
        match DecodedBatch::decode(bytes) {
            Ok(DecodedBatch { head, frames }) => {
                let head = BatchHead { log_time: stamp, ..head };
                Body::Frames(BatchEncoder::default().encode(
                    ProtocolVersion::newest_for(false),
                    &head,
                    None,
                    frames.iter(),
                ))
            }
            Err(_) => batch,
        }
    }

    /// Returns the log time according to the local clock.
    fn time(&self, now: Now) -> LogTime {
        let (reading, at) = self.clock;
        reading.plus_ms(now.saturating_sub(at).as_millis() as u64)
    }

    /// Returns the batch with one frame fabricated or altered, or `None` if it has no frames.
    fn invent(&mut self, batch: &Bytes) -> Option<Body> {
        let DecodedBatch { head, mut frames } = DecodedBatch::decode(batch).ok()?;
        let index = self.random.usize(..frames.len().max(1));
        let frame = frames.get_mut(index)?;
        match self.random.u8(..6) {
            0 => frame.payload = Bytes::from_static(b"burnt"),
            1 => frame.settled = frame.id.serial,
            2 => frame.shard = ShardKey::new("sim", "elsewhere").expect("the shard key is valid"),
            3 => frame.valid_until = Some(LogTime::ZERO),
            4 => {
                let id = FrameId { serial: frame.id.serial.wrapping_add(1 << 20), ..frame.id };
                let made_up =
                    Frame { id, payload: Bytes::from_static(b"made up"), ..frame.clone() };
                frames.push(made_up);
            }
            _ => {
                let serial = frame.id.serial;
                let (key, signature) = (Bytes::from_static(&[1; 32]), Bytes::from_static(&[2; 64]));
                frame.signed = Some(Box::new(CallSignature { frames: 1, key, signature }));
                frame.id.serial = serial.wrapping_add(1 << 20);
            }
        }
        Some(Body::Frames(BatchEncoder::default().encode(
            ProtocolVersion::newest_for(false),
            &head,
            None,
            frames.iter(),
        )))
    }

    /// Returns decoys to send just before `message`. After two proposals in a round, the Tendermint
    /// core has no room for a third.
    fn distract(&mut self, to: NodeId, message: &Message) -> Vec<Message> {
        let number = to.number() as usize;
        if self.config.scenario != Scenario::HiddenLock {
            return Vec::new();
        }
        match simulation::hear(&self.config.chain, message) {
            Some(Heard::Proposal { height, round, .. })
                if height as usize % self.config.nodes.len()
                    == number % self.config.nodes.len() =>
            {
                (0..2).filter_map(|_| self.junk(height, round)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns a signed proposal with a random parent hash.
    fn junk(&mut self, height: u64, round: u32) -> Option<Message> {
        let header = Header {
            height,
            previous: std::array::from_fn(|_| self.random.u8(..)),
            proposer: self.node.number(),
            validators: [0; 32],
            next_validators: [0; 32],
            state_index: 0,
            state: [0; 32],
            kind: BodyKind::Empty,
            body: body_hash(BodyKind::Empty, &[]),
        };
        let (epoch, key) = self.key()?;
        simulation::proposal((&self.config.chain, epoch), round, &header, &Body::Empty, &key)
    }

    /// Returns the message to send to `to` in place of `message`, or `None` to drop it.
    fn tamper(&mut self, to: NodeId, message: Message) -> Option<Message> {
        let number = to.number() as usize;
        let received = simulation::hear(&self.config.chain, &message);
        let is_proposal = matches!(received, Some(Heard::Proposal { .. }));
        match self.config.scenario {
            Scenario::Silent => None,
            Scenario::Twins if self.config.colludes => Some(message),
            // Each twin sends to half of the other nodes, and occasionally to all.
            Scenario::Twins if number % 2 != self.twin && self.random.u8(..4) > 0 => None,
            Scenario::Equivocation if number.is_multiple_of(2) => {
                Some(self.contradict(received).unwrap_or(message))
            }
            Scenario::Withhold if is_proposal && number.is_multiple_of(2) => None,
            Scenario::Withhold if is_proposal && self.random.u8(..4) == 0 => {
                Some(Message { bodies: vec![Bytes::from_static(b"garbage")], ..message })
            }
            Scenario::Forge if self.random.bool() => Some(self.flip(message)),
            Scenario::LyingPeer => Some(self.misinform(received, message)),
            Scenario::FarFuture if matches!(received, Some(Heard::Time)) => {
                Some(simulation::time(&self.config.chain, LogTime::from_ms(u64::MAX)))
            }
            Scenario::Standstill if matches!(received, Some(Heard::Time)) => {
                Some(simulation::time(&self.config.chain, LogTime::ZERO))
            }
            Scenario::HiddenLock => self.hide(number, received).then_some(message),
            _ => Some(message),
        }
    }

    /// Returns a signed vote or proposal that conflicts with `received`, or `None` for other
    /// messages.
    fn contradict(&mut self, received: Option<Heard>) -> Option<Message> {
        let received = received?;
        let (epoch, key) = self.key()?;
        let chain = &self.config.chain;
        match received {
            Heard::Vote(ballot) => {
                let other = self.proposed.filter(|other| Some(*other) != ballot.value);
                let made_up = ballot.value.is_none().then(|| [self.random.u8(..); 32]);
                let value = if self.random.bool() { other } else { made_up };
                let value = value.filter(|_| self.random.u8(..4) > 0);
                let ballot = Ballot { value, ..ballot };
                simulation::vote(chain, (chain, epoch), &ballot, &key)
            }
            Heard::Proposal { round, header, .. } => {
                let mut header = *header?;
                (header.kind, header.body) = (BodyKind::Empty, body_hash(BodyKind::Empty, &[]));
                simulation::proposal((chain, epoch), round, &header, &Body::Empty, &key)
            }
            _ => None,
        }
    }

    /// Flips a bit of a message.
    fn flip(&mut self, message: Message) -> Message {
        let Message { head, mut bodies } = message;
        match bodies.pop() {
            Some(body) if self.random.bool() => {
                bodies.push(self.flip_bytes(&body));
                Message { head, bodies }
            }
            body => {
                bodies.extend(body);
                Message { head: self.flip_bytes(&head), bodies }
            }
        }
    }

    fn flip_bytes(&mut self, bytes: &Bytes) -> Bytes {
        let mut bytes = bytes.to_vec();
        if !bytes.is_empty() {
            let bit = self.random.usize(..bytes.len() * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        bytes.into()
    }

    fn misinform(&mut self, received: Option<Heard>, message: Message) -> Message {
        let any = self.random.u64(..) >> self.random.u8(..64);
        match received {
            Some(Heard::Heights(_)) => match self.random.u8(..4) {
                0 => message,
                1 => self.prove_less(message),
                _ => self.flip(message),
            },
            Some(Heard::Status) if self.random.bool() => {
                simulation::status(&self.config.chain, any)
            }
            Some(Heard::Claim { nonce, .. }) => {
                let height = [0, self.decided.0 + 1, any][self.random.usize(..3)];
                simulation::claim(&self.config.chain, nonce, height)
            }
            _ => message,
        }
    }

    /// Gives the decided heights in `message` certificates with too few or duplicate signers.
    fn prove_less(&mut self, message: Message) -> Message {
        let doubles = self.random.bool();
        let halved = |certificate: &Bytes| forgery::halved(certificate, doubles);
        simulation::heights_with(&self.config.chain, &message, halved).unwrap_or(message)
    }

    /// Returns whether to send a message to `to`. Prevotes for a value go to only one node, and
    /// precommits for a value to none.
    fn hide(&self, to: usize, received: Option<Heard>) -> bool {
        match received {
            Some(Heard::Vote(Ballot { is_precommit, height, value: Some(_), .. })) => {
                !is_precommit && height as usize % self.config.nodes.len() + 1 == to
            }
            _ => true,
        }
    }

    /// Returns unsolicited messages to broadcast.
    fn burst(&mut self) -> Vec<Message> {
        match self.config.scenario {
            Scenario::Replay => (0..4).filter_map(|_| self.repeat()).collect(),
            // This node is the proposer in one of the first few rounds.
            Scenario::Flood if self.random.bool() => {
                let (height, round) = (self.decided.0 + 1, self.random.u32(..8));
                (0..16).filter_map(|_| self.junk(height, round)).collect()
            }
            Scenario::Flood => (0..16).filter_map(|_| self.far_off()).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns a message received earlier, or a vote that this node signs for another cluster.
    fn repeat(&mut self) -> Option<Message> {
        if self.random.bool() {
            let index = self.random.usize(..self.received.len().max(1));
            return self.received.get(index).cloned();
        }
        let ballot = Ballot {
            node: self.node.number(),
            is_precommit: self.random.bool(),
            height: self.decided.0 + 1,
            round: 0,
            value: self.proposed,
            line: Bytes::new(),
        };
        let (epoch, key) = self.key()?;
        let ByzantineConfig { chain, foreign, .. } = &self.config;
        simulation::vote(chain, (foreign, epoch), &ballot, &key)
    }

    /// Returns a correctly signed vote for a distant round or height.
    fn far_off(&mut self) -> Option<Message> {
        let height = match self.random.u8(..3) {
            0 => self.decided.0 + 1,
            1 => self.decided.0 + self.random.u64(..100),
            _ => self.random.u64(1..u64::MAX / 2),
        };
        let ballot = Ballot {
            node: self.node.number(),
            is_precommit: self.random.bool(),
            height,
            round: self.random.u32(..(1 << 24)),
            value: self.random.bool().then(|| [self.random.u8(..); 32]),
            line: Bytes::new(),
        };
        let (epoch, key) = self.key()?;
        simulation::vote(&self.config.chain, (&self.config.chain, epoch), &ballot, &key)
    }
}

/// Re-encodes the batch's version in a non-canonical form that engines can read but verifiers
/// cannot.
fn encode_non_canonical(batch: &Bytes) -> Bytes {
    let (front, rest) = batch.split_at(1);
    [front, &[0xd0], rest].concat().into()
}

/// Returns the batch in the newest protocol version, which some validators may not support yet.
fn raised(batch: &Bytes) -> Option<Body> {
    let DecodedBatch { head, frames } = DecodedBatch::decode(batch).ok()?;
    let newest = ProtocolVersion::newest_for(false);
    Some(Body::Frames(BatchEncoder::default().encode(newest, &head, None, frames.iter())))
}

#[deny(clippy::missing_trait_methods)]
impl Engine for ByzantineEngine {
    fn step(&mut self, now: Now, input: Input, out: &mut Output) {
        if let Input::Message { message, .. } = &input {
            self.hear(message);
        }
        self.engine.step(now, input, out);
    }

    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        let changed = self.batch(now, batch.clone());
        self.engine.propose(now, changed, out).map_err(|_| batch)
    }

    fn forwarded_by(&mut self, batch: Placed, node: NodeId) {
        self.engine.forwarded_by(batch, node);
    }

    fn set_retained_log(&mut self, log: RetainedLog<'_>) {
        self.engine.set_retained_log(log);
    }

    fn set_congested(&mut self, node: NodeId, is_congested: bool) {
        self.engine.set_congested(node, is_congested);
    }

    fn peer_gone(&mut self, now: Now, node: NodeId, out: &mut Output) {
        self.engine.peer_gone(now, node, out);
    }

    fn suspects_overdue_peers(&self) -> bool {
        self.engine.suspects_overdue_peers()
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        self.engine.settle(now, out);
        for delivery in &out.deliveries {
            if let Deliver::Batch { entry, mark, .. } = &delivery.what {
                self.decided.0 = entry.index;
                self.mark = mark.clone();
                if let Body::Frames(bytes) = &entry.body
                    && let Ok(batch) = DecodedBatch::decode(bytes)
                {
                    self.decided.1 = self.decided.1.max(batch.head.log_time);
                }
            }
        }
        for Outgoing { to, after, urgent, message } in std::mem::take(&mut out.sends) {
            for to in to {
                let mut messages = self.distract(to, &message);
                messages.extend(self.tamper(to, message.clone()));
                let send = |message| Outgoing { to: vec![to], after, urgent, message };
                out.sends.extend(messages.into_iter().map(send));
            }
        }
        if now >= self.next_burst {
            self.next_burst = now + BURST_INTERVAL;
            let nodes = self.config.nodes.iter().copied();
            let to: Vec<_> = nodes.filter(|node| *node != self.node).collect();
            for message in self.burst() {
                out.sends.push(Outgoing { to: to.clone(), after: 0, urgent: true, message });
            }
        }
    }

    fn trim_log(&mut self, below: Index, out: &mut Output) {
        self.engine.trim_log(below, out);
    }

    fn demand(&self) -> Demand {
        self.engine.demand()
    }

    fn batch_delay_max(&self) -> Duration {
        self.engine.batch_delay_max()
    }

    fn proposer(&self) -> Option<NodeId> {
        self.engine.proposer()
    }

    fn member_data(&self) -> BTreeMap<NodeId, Bytes> {
        self.engine.member_data()
    }

    fn voting(&self) -> Option<Voting> {
        self.engine.voting()
    }

    fn member_batches(&self, after: Index) -> Vec<DecidedBatch> {
        self.engine.member_batches(after)
    }

    fn status(&self) -> EngineStatus {
        self.engine.status()
    }

    fn inspector(&self) -> Option<Arc<dyn Inspector>> {
        self.engine.inspector()
    }

    fn log_time_drift_max(&self) -> Option<Duration> {
        self.engine.log_time_drift_max()
    }

    fn is_log_time_paused(&self) -> bool {
        self.engine.is_log_time_paused()
    }

    fn doubts_log_time(&self) -> bool {
        self.engine.doubts_log_time()
    }

    fn membership(&self) -> quorate_replicator::Membership {
        self.engine.membership()
    }

    fn compares_snapshots(&self) -> bool {
        self.engine.compares_snapshots()
    }

    fn request_snapshot(&mut self) -> Result<(), String> {
        self.engine.request_snapshot()
    }

    fn postpone_snapshot(&mut self) {
        self.engine.postpone_snapshot();
    }

    fn knows_all(&self) -> Result<(), String> {
        self.engine.knows_all()
    }
}
