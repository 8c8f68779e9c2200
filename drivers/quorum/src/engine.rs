//! The quorum engine, which decides heights in sequence and runs the supporting protocols.

pub(crate) mod attestation;
mod candidates;
mod catch_up;
mod claims;
mod heights;
mod inheriting;
mod log_time;
mod members;
mod opening;
mod reads;
mod status;
mod suspicion;
#[cfg(test)]
pub(crate) mod testing;
mod usable_keys;
mod voting_status;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{ChainId, Evidence, FaultModel, Genesis, ValidatorSet, ValueId};
use quorate_driver_api::{
    Delivery, Demand, Engine, EngineDriver, EngineStatus, Founding, Inherited, Input, Inspector,
    Message, Now, Opening, Outgoing, Output, Placed, StateHash, TimerId,
};
use quorate_replicator::{DecidedBatch, LogTime, NodeId};
use quorate_storage::{Body, Entry, Index, Recovered, Seq, Tag};

use self::attestation::Attestations;
use self::candidates::Candidate;
use self::catch_up::{Peer, Sync};
use self::heights::FutureMessages;
use self::log_time::{Clock, ClockReading};
use self::members::{APPROVE, ChangeProposals};
use self::reads::Reads;
use self::suspicion::Wait;
use self::voting_status::{Incarnation, VotingStatus};
use crate::config::{QuorumConfig, Timing};
use crate::inspection::Inspection;
use crate::keys::Keys;
use crate::mark::Mark;
use crate::message::{self, PeerMessage};
use crate::setup::Setup;
use crate::tendermint::{Proposed, Tendermint, proposer_position};

/// The first id of the engine's own timers. The Tendermint core uses lower ids.
const FIRST_ENGINE_TIMER: u64 = 1 << 40;
/// Fires to propose an empty batch when no frames have arrived.
const EMPTY: TimerId = TimerId(FIRST_ENGINE_TIMER);
/// Fires to announce the last decided height to peers that may have missed it.
const ANNOUNCE: TimerId = TimerId(FIRST_ENGINE_TIMER + 1);
/// Fires to request decided heights that this node lacks.
const SYNC: TimerId = TimerId(FIRST_ENGINE_TIMER + 2);

/// Fires to retry the handshake that determines whether this node may vote.
const HANDSHAKE: TimerId = TimerId(FIRST_ENGINE_TIMER + 3);

/// Fires to recheck candidates whose timestamp was too far ahead.
const EARLY: TimerId = TimerId(FIRST_ENGINE_TIMER + 5);

/// How often a node with a new data directory asks its peers to confirm the directory.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(200);

/// How long a woken proposer waits for local frames before it proposes an empty batch.
const EMPTY_AFTER: Duration = Duration::from_millis(1);

/// Returns the evidence in a stored state, or `None` if the state is not valid for `chain`.
pub(crate) fn evidence_of(chain: &ChainId, state: &[u8]) -> Option<Vec<Evidence>> {
    VotingStatus::decode(chain, state).ok().map(|voting_status| voting_status.evidence)
}

/// The quorum-vote driver.
#[derive(Clone, Debug, Default)]
pub struct QuorumDriver {
    /// The base for relative paths in the configuration.
    directory: PathBuf,
    given: BTreeMap<NodeId, Setup>,
}

impl QuorumDriver {
    /// Creates a driver that resolves relative paths in its configuration against `directory`.
    pub fn in_directory(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), ..Self::default() }
    }

    /// Creates a driver that uses the given genesis and keys for each node instead of reading
    /// files.
    pub fn with_setups(given: impl IntoIterator<Item = (NodeId, Setup)>) -> Self {
        Self { given: given.into_iter().collect(), ..Self::default() }
    }

    fn setup(&self, config: &QuorumConfig, node: NodeId) -> Result<Setup, String> {
        match self.given.get(&node) {
            Some(setup) => Ok(setup.clone()),
            None => Setup::read(&self.directory, config),
        }
    }
}

impl EngineDriver for QuorumDriver {
    // The name is stored in data directories and must not change.
    const NAME: &'static str = "quorum";
    type Config = QuorumConfig;

    fn check(&self, config: &QuorumConfig) -> Result<(), String> {
        config.check().map(drop)
    }

    fn open(
        &self,
        config: &QuorumConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        let timing = config.check()?;
        let setup = self.setup(config, opening.node)?;
        Ok(Box::new(QuorumEngine::open(timing, setup, opening, out)?))
    }

    fn take_for_decided(&self, node: NodeId, log: &mut Recovered) -> Result<(), String> {
        inheriting::take_for_decided(node, log)
    }

    fn inherit(&self, config: &QuorumConfig, inherited: &Inherited) -> Result<Founding, String> {
        config.check()?;
        inheriting::found(&self.setup(config, inherited.node)?, inherited)
    }
}

/// The consensus state of one node in one group.
#[derive(Debug)]
pub struct QuorumEngine {
    node: NodeId,
    timing: Timing,
    genesis: Genesis,
    group: u32,
    fault_model: FaultModel,
    chain: ChainId,
    incarnation: Incarnation,
    voting_status: VotingStatus,
    /// The height since which each node has continuously been a validator.
    terms: BTreeMap<u64, u64>,
    keys: Keys,
    inspection: Arc<Inspection>,
    now: Now,
    /// The state of the group after the last locally decided height.
    mark: Mark,
    /// The entry and certificate of that height, which may not be durable yet.
    last: Option<(Entry, Bytes)>,
    decided_at: Now,
    /// The last applied index and its history hash.
    applied: (Index, StateHash),
    /// History hashes signed by a quorum, for indexes that are not applied yet.
    signed: BTreeMap<Index, StateHash>,
    /// The height in progress.
    height: Option<Tendermint>,
    /// Whether any node is known to have work for the next height.
    has_work: bool,
    candidates: BTreeMap<ValueId, Candidate>,
    /// The value that this node proposed at the current height.
    own: Option<ValueId>,
    /// Buffered messages for heights that this node has not started.
    ahead: FutureMessages,
    /// The last write that must be durable before the engine sends a vote or delivers a batch.
    gate: Seq,
    /// The last durable write.
    durable: Seq,
    /// Deliveries that were produced while opening and that wait for writes.
    held: VecDeque<Delivery>,
    next_ticket: u64,
    /// Candidates that the host is validating, by ticket.
    checks: BTreeMap<u64, Proposed>,
    clock: Clock,
    /// The recipient of each pending log read, by ticket.
    fetches: BTreeMap<u64, NodeId>,
    peers: BTreeMap<NodeId, Peer>,
    sync: Sync,
    reads: Reads,
    change_proposals: ChangeProposals,
    /// How long local frames have been waiting.
    waits: Option<Wait>,
    /// How long an approved validator change has been waiting.
    change_waits: Option<Wait>,
    /// Withheld proposals of a suspected proposer, each with its validity.
    withheld: Vec<(Proposed, bool)>,
    /// The first index of the log.
    log_first: Index,
    /// The mark of the latest stored checkpoint.
    checkpoint: Option<Mark>,
    attestation: Attestations,
    is_empty_timer_set: bool,
    announce_after: Duration,
    /// Nodes that belong to another cluster or have a different genesis.
    foreign: BTreeSet<NodeId>,
    fault: Option<String>,
}

impl QuorumEngine {
    /// Returns the next height to decide.
    const fn next(&self) -> u64 {
        self.mark.height + 1
    }

    const fn validators(&self) -> &ValidatorSet {
        &self.mark.validators
    }

    /// Returns the highest value that at least one honest validator has reached, given reports as
    /// `(value, node)` pairs.
    fn highest_honest<T: Ord>(&self, received: impl Iterator<Item = (T, u64)>) -> Option<T> {
        let validators = self.validators();
        let mut received: Vec<_> = received.collect();
        received.sort_unstable_by(|one, other| other.cmp(one));
        let mut power = 0;
        let latest = received.into_iter().find(|(_, node)| {
            power += validators.get(*node).map_or(0, |known| known.power);
            self.fault_model.has_honest(power, validators.total_power())
        });
        latest.map(|(latest, _)| latest)
    }

    fn is_validator(&self) -> bool {
        self.validators().get(self.node.number()).is_some()
    }

    /// Returns whether `node` is a validator at either of the next two heights.
    fn knows(&self, node: NodeId) -> bool {
        let known = |set: &ValidatorSet| set.get(node.number()).is_some();
        known(&self.mark.validators) || known(&self.mark.next_validators)
    }

    /// Returns the validators of the next two heights.
    fn all_validators(&self) -> BTreeSet<NodeId> {
        let all =
            self.validators().validators().iter().chain(self.mark.next_validators.validators());
        all.map(|known| NodeId::new(known.node)).collect()
    }

    /// Returns the validators of the next two heights, except this node.
    fn others(&self) -> Vec<NodeId> {
        self.all_validators().into_iter().filter(|node| *node != self.node).collect()
    }

    /// Returns the proposer `rounds` rounds after the current round.
    fn proposer_in(&self, rounds: u32) -> NodeId {
        let round = self.height.as_ref().map_or(0, Tendermint::round).saturating_add(rounds);
        let validators = self.validators().validators();
        let first = self.mark.first(self.genesis.rotate_every());
        let position = proposer_position(first, round, validators.len());
        NodeId::new(validators.get(position).map_or(0, |known| known.node))
    }

    /// Returns the proposer of round 0.
    fn first_proposer(&self) -> NodeId {
        let position = self.mark.first(self.genesis.rotate_every());
        NodeId::new(self.validators().validators().get(position).map_or(0, |known| known.node))
    }

    const fn ticket(&mut self) -> u64 {
        self.next_ticket += 1;
        self.next_ticket
    }

    fn send(&self, to: Vec<NodeId>, message: Message, out: &mut Output) {
        if !to.is_empty() {
            out.sends.push(Outgoing { to, after: 0, urgent: true, message });
        }
    }

    /// Returns whether this node may propose a batch now.
    fn may_propose(&self) -> bool {
        if !self.votes() || !self.has_applied_all() || self.fault.is_some() {
            return false;
        }
        match &self.height {
            Some(height) => height.wants().is_some(),
            None => self.proposer_in(0) == self.node,
        }
    }

    fn received(&mut self, from: NodeId, message: &Message, out: &mut Output) {
        if from == self.node {
            return;
        }
        let received = match PeerMessage::decode(&self.chain, message) {
            Ok(received) => received,
            Err(message::DecodeError::Foreign) => {
                if self.knows(from) {
                    self.foreign.insert(from);
                }
                return;
            }
            Err(message::DecodeError::Malformed(_)) => return,
        };
        if !self.knows(from) {
            return self.on_non_validator_message(from, received, out);
        }
        self.foreign.remove(&from);
        self.peers.entry(from).or_default().last_contact = Some(self.now);
        match received {
            PeerMessage::Consensus(consensus_message, block) => {
                self.on_consensus(from, *consensus_message, block.map(|it| *it), out)
            }
            PeerMessage::Status { height, asks } => self.on_status(from, height, asks, out),
            PeerMessage::Wake { height } => {
                self.has_work |= height == self.next();
                if height <= self.mark.height {
                    self.notify_lagging(from, height, out);
                }
            }
            PeerMessage::Ask { from: first } => self.on_ask(from, first, out),
            PeerMessage::Heights(heights) => self.on_heights(from, heights, out),
            PeerMessage::Read { nonce } => {
                if self.votes() {
                    let claim = message::claim(&self.chain, nonce, self.claim());
                    self.send(vec![from], claim, out);
                }
            }
            PeerMessage::Claim { nonce, height } => {
                self.reads.claimed(nonce, from, height);
            }
            PeerMessage::Hello { incarnation, since } => {
                self.on_hello(from, incarnation, since, out)
            }
            PeerMessage::Compare => self.on_compare(from, out),
            PeerMessage::Attestation { index, signature } => {
                self.on_attestation(from, index, signature, out)
            }
            PeerMessage::Welcome { incarnation, since, answer } => {
                if (incarnation, since) == (self.incarnation, self.voting_status.since) {
                    self.on_welcome(from, answer, out);
                }
            }
            PeerMessage::Time { log_time, asks } => {
                self.on_time(from, LogTime::from_ms(log_time), asks, out);
            }
            PeerMessage::Approvals { epoch, change_proposal, approvals } => {
                self.on_approvals(from, (epoch, &change_proposal), approvals, out);
            }
        }
    }

    /// Runs the work that the inputs since the last turn have made possible.
    fn turn(&mut self, out: &mut Output) {
        out.deliveries.extend(self.held.drain(..));
        self.drive(out);
        self.release_withheld(out);
        self.answer_reads(out);
        self.expect_snapshots();
        self.propose_change(out);
        if self.height.as_ref().is_some_and(|height| height.wants().is_some()) {
            self.propose_again(out);
            if !self.is_empty_timer_set && self.may_propose() {
                self.is_empty_timer_set = true;
                out.timers.push((EMPTY, Some(EMPTY_AFTER)));
            }
        }
        if let Some(fault) = self.fault.clone() {
            out.fault = Some(fault);
        }
    }
}

impl Engine for QuorumEngine {
    fn step(&mut self, now: Now, input: Input, out: &mut Output) {
        self.now = now;
        if self.fault.is_some() {
            return;
        }
        match input {
            Input::Message { from, message } => self.received(from, &message, out),
            Input::Timer(EMPTY) => {
                self.is_empty_timer_set = false;
                if self.height.is_some() && self.may_propose() {
                    // The height has started without frames, so finish it with an empty batch.
                    let _ = self.propose_body(Body::Empty, out);
                }
            }
            Input::Timer(ANNOUNCE) => self.announce_height(out),
            Input::Timer(SYNC) => self.catch_up(out),
            Input::Timer(HANDSHAKE) => self.run_handshake(out),
            Input::Timer(EARLY) => self.recheck_early(out),
            Input::Timer(APPROVE) => self.poll_changes(out),
            Input::Timer(TimerId(timer)) => {
                self.core(out, |height, keys, actions| height.timeout(timer, keys, actions));
            }
            Input::Applied { index, state } => self.was_applied(index, state),
            Input::Waiting => {
                self.note_wait();
                self.wake(out);
            }
            Input::Clock(reading) => self.clock.own = Some(ClockReading::new(reading, now)),
            Input::Checked { ticket, verdict } => self.checked(ticket, verdict, out),
            Input::Fetched { ticket, entries } => self.fetched(ticket, entries, out),
            Input::Read(id) => self.ask_to_read(id, out),
            Input::Checkpointed { index, mark, trim_below, .. } => {
                self.checkpointed(index, &mark, trim_below, out);
            }
            Input::Sealed { index, seal } => self.sealed(index, seal, out),
            Input::SnapshotStaged { index, mark, seal, head, .. } => {
                self.staged(index, &mark, &seal, &head, out);
            }
            Input::SnapshotSent { to, .. } => {
                if let Some(peer) = self.peers.get_mut(&to) {
                    peer.is_sent_snapshot = false;
                }
            }
            Input::Admin { ticket, admin } => self.on_admin(ticket, &admin, out),
            Input::Peer { node, alive } => self.peer(node, alive, out),
            Input::Durable(seq) => self.durable = seq,
        }
    }

    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        self.now = now;
        // Only operator approvals can change the validators; the host cannot.
        if matches!(batch, Body::Members(_)) || !self.may_propose() {
            return Err(batch);
        }
        let index = self.next();
        let value = self.propose_body(batch, out)?;
        Ok(Placed { index, tag: Tag(value) })
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        self.now = now;
        self.turn(out);
    }

    fn trim_log(&mut self, below: Index, out: &mut Output) {
        self.trim(below, out);
    }

    fn demand(&self) -> Demand {
        if self.may_propose() {
            return Demand::here(1);
        }
        let first = self.proposer_in(0);
        if first == self.node || self.fault.is_some() {
            return Demand::Nowhere;
        }
        // Forward to the current proposer, then to its successor, then to all validators including
        // this node. This way no validator can censor a frame.
        let mut to = vec![first];
        let mut rest = vec![self.proposer_in(1)];
        rest.extend(self.others());
        if self.is_validator() {
            rest.push(self.node);
        }
        for node in rest {
            if !to.contains(&node) {
                to.push(node);
            }
        }
        Demand::At(to)
    }

    fn proposer(&self) -> Option<NodeId> {
        Some(self.proposer_in(0))
    }

    fn log_time_drift_max(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.genesis.log_time_drift_max_ms()))
    }

    fn doubts_log_time(&self) -> bool {
        self.fault_model == FaultModel::Byzantine
    }

    fn member_batches(&self, after: Index) -> Vec<DecidedBatch> {
        self.mark.changes.after(after)
    }

    fn status(&self) -> EngineStatus {
        self.explain()
    }

    fn knows_all(&self) -> Result<(), String> {
        inheriting::knows_all(self)
    }

    fn inspector(&self) -> Option<Arc<dyn Inspector>> {
        Some(Arc::clone(&self.inspection) as Arc<dyn Inspector>)
    }
}
