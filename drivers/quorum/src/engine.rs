//! The quorum engine (Tendermint), which decides one batch for each height (log index) in sequence,
//! and runs the supporting protocols.
//!
//! ```text
//!   input ---> part ---> output                       most inputs concern one part
//!
//!   consensus --.
//!               +--> decision ---> advance ---> every part that depends on the height
//!   catch-up  --'
//! ```
//!
//! Each part owns its state and reads the [`View`], which only the engine changes. This file routes
//! inputs to the parts, and acts on what they return. The signature of a part's method lists
//! everything else that the method can change.

mod absent;
mod catch_up;
mod consensus;
mod decision;
mod evidence;
mod far_behind;
mod frontiers;
mod gate;
mod history_check;
pub(crate) mod inheriting;
mod log;
mod members;
pub(crate) mod opening;
mod own_key;
mod reads;
mod send;
mod shortfall;
mod status;
#[cfg(test)]
pub(crate) mod testing;
mod tickets;
mod timers;
mod unreadable;
mod usable_keys;
mod vacancy;
mod view;
pub(crate) mod voting_status;
mod wakeup;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{FaultModel, ValueId};
use quorate_driver_api::{
    Body, Demand, Engine, EngineStatus, Index, Input, Inspector, Message, Now, Output, Placed,
    Record, RetainedLog, Tag, TimerId,
};
use quorate_replicator::{DecidedBatch, LogTime, NodeId, Voting, planted};

use self::absent::Absent;
use self::catch_up::CatchUp;
use self::consensus::{Consensus, ConsensusHandler};
use self::decision::Decision;
use self::gate::Gate;
use self::history_check::HistoryCheck;
use self::inheriting::SwitchError;
use self::log::Log;
use self::members::{ChangeHandler, MemberChanges};
use self::reads::Reads;
use self::status::StatusReport;
use self::tickets::Tickets;
use self::vacancy::Vacancy;
use self::view::View;
use self::voting_status::VotingStatus;
use self::wakeup::Wakeup;
use crate::inspection::Inspection;
use crate::keys::Keys;
use crate::mark::Mark;
use crate::message::{Block, CertifiedBlock, DecodeError, PeerMessage};
use crate::tendermint::ConsensusMessage;

/// The consensus state of one node in one group.
#[derive(Debug)]
pub struct QuorumEngine {
    /// This node's identity, the time, and the last decided height.
    view: View,
    keys: Keys,
    /// Verifies signatures on other threads, before messages reach the engine.
    inspection: Arc<Inspection>,
    gate: Gate,
    tickets: Tickets,
    log: Log,
    history_check: HistoryCheck,
    voting_status: VotingStatus,
    wakeup: Wakeup,
    absent: Absent,
    vacancy: Vacancy,
    consensus: Consensus,
    catch_up: CatchUp,
    member_changes: MemberChanges,
    reads: Reads,
    /// The reason why the engine has stopped.
    fault: Option<String>,
}

impl Engine for QuorumEngine {
    fn step(&mut self, now: Now, input: Input, out: &mut Output) {
        self.view.now = now;
        if self.fault.is_some() {
            return;
        }
        let (view, log, keys) = (&self.view, &self.log, &self.keys);
        let may_lose_quorum = matches!(input, Input::Peer { .. });
        match input {
            Input::Message { from, message } => self.on_message(from, &message, out),
            Input::Timer(timer) => self.on_timer(timer, out),
            Input::Applied { index, state } => {
                self.view.applied = (index, state);
                self.compare_histories();
            }
            Input::Waiting => {
                self.consensus.on_frames_waiting(view);
                self.wakeup.wake_all(view, out);
                if view.is_state_lost {
                    self.catch_up.schedule_request(view, out);
                }
            }
            Input::Clock(log_time) => self.consensus.set_clock(log_time, now),
            Input::Checked { ticket, verdict } => {
                self.run_consensus(out, |consensus| consensus.on_verdict(ticket, verdict));
            }
            Input::Fetched { ticket, entries } => {
                self.catch_up.on_fetched(ticket, &entries, view, out);
            }
            Input::Read(id) => self.reads.start(id, self.frontier(), view, out),
            Input::Checkpointed { index, mark, trim_below, .. } => {
                if self.log.record_checkpoint(index, &mark, view) {
                    self.catch_up.on_checkpoint(view, &self.log, out);
                }
                let below = self.catch_up.trim_below(trim_below.min(index + 1), view);
                self.log.trim(below, view, out);
            }
            Input::Sealed { index, seal } => {
                self.catch_up.on_sealed(index, seal, view, log, keys, out);
            }
            Input::SnapshotStaged { index, mark, seal, head, .. } => {
                if let Some(verified) = seal.and_then(|seal| {
                    self.catch_up.on_snapshot(index, &mark, &seal, &head, view, keys)
                }) {
                    self.install_snapshot(verified, mark, out);
                }
            }
            Input::SnapshotSent { to, .. } => self.catch_up.on_snapshot_sent(to),
            Input::Admin { ticket, admin } => self.change_handler(out).on_admin(ticket, &admin),
            Input::Peer { node, alive } => self.on_liveness(node, alive, out),
            // The host holds back each message and delivery until its write is durable.
            Input::Durable(seq) => self.consensus.flush_time.on_durable(seq, view, out),
        }
        if may_lose_quorum || self.consensus.is_clock_paused() {
            self.consensus.pause_clock(self.catch_up.peers().lack_quorum(&self.view), now);
        }
    }

    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        self.view.now = now;
        // Only operator approvals can change the validators; the host cannot.
        if matches!(batch, Body::Members(_)) || !self.may_propose() {
            return Err(batch);
        }
        let index = self.view.next();
        let value = self.propose_body(batch, out)?;
        Ok(Placed { index, tag: Tag(value) })
    }

    fn set_retained_log(&mut self, log: RetainedLog<'_>) {
        // Only a single validator can change its outcomes. Others may be unable to attest a
        // snapshot.
        let was_alone =
            self.view.genesis.validators().validators().len() == 1 || self.view.others().is_empty();
        self.catch_up.is_log_outdated = log.may_be_outdated && was_alone;
    }

    fn set_congested(&mut self, node: NodeId, is_congested: bool) {
        self.view.congested.retain(|known| *known != node);
        self.view.congested.extend(is_congested.then_some(node));
    }

    fn peer_gone(&mut self, now: Now, node: NodeId, _: &mut Output) {
        if self.view.knows(node) && node != self.view.node {
            self.absent.on_hint(node, now);
        }
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        self.view.now = now;
        self.log.release_deliveries(out);
        self.start_height(out);
        if !self.absent.is_empty() && self.absent.contains(self.view.proposer_of(0)) {
            self.consensus.shorten_first_wait(absent::ABSENT_PROPOSER_WAIT, out);
        } else {
            self.consensus.restore_first_wait(now, out);
        }
        self.run_consensus(out, |consensus| consensus.release_withheld());
        self.reads.answer(&self.view, out);
        self.inspection.expect_snapshots(self.catch_up.snapshot_senders(&self.view));
        self.propose_change(out);
        if self.consensus.wants_value() {
            self.run_consensus(out, |consensus| consensus.propose_own());
            if !self.consensus.is_empty_timer_set() && self.may_propose() {
                self.consensus.set_empty_timer(now, out);
            }
        }
        self.vacancy.observe(!self.is_proposer_up() && self.reaches_quorum(), out);
        self.consensus.flush_time.on_issued(self.gate.seq(), now);
        if let Some(fault) = self.fault.clone() {
            (out.fault, out.has_diverged) = (Some(fault), self.history_check.has_failed());
        }
    }

    fn trim_log(&mut self, below: Index, out: &mut Output) {
        self.log.trim(below, &self.view, out);
    }

    fn demand(&self) -> Demand {
        if self.may_propose() {
            return Demand::here(1);
        }
        if self.current_proposer() == self.view.node || self.fault.is_some() {
            return Demand::Nowhere;
        }
        Demand::At(self.view.forwarding_order(self.consensus.round()))
    }

    fn proposer(&self) -> Option<NodeId> {
        Some(self.current_proposer())
    }

    fn log_time_drift_max(&self) -> Option<Duration> {
        Some(Duration::from_millis(self.view.genesis.log_time_drift_max_ms()))
    }

    fn is_log_time_paused(&self) -> bool {
        self.consensus.is_clock_paused()
    }

    fn doubts_log_time(&self) -> bool {
        self.view.fault_model == FaultModel::Byzantine
    }

    fn voting(&self) -> Option<Voting> {
        let is_too_slow = self.consensus.has_reached_timeout_max(self.view.now);
        Some(status::voting(&self.view, &self.voting_status).too_slow(is_too_slow))
    }

    fn member_batches(&self, after: Index) -> Vec<DecidedBatch> {
        self.view.mark.changes.after(after)
    }

    fn status(&self) -> EngineStatus {
        let report = StatusReport {
            view: &self.view,
            keys: &self.keys,
            peers: self.catch_up.peers(),
            voting_status: &self.voting_status,
            member_changes: &self.member_changes,
            consensus: &self.consensus,
            fault: self.fault.as_deref(),
            leader: (self.is_proposer_up() && self.reaches_quorum())
                .then(|| self.current_proposer()),
        };
        report.build()
    }

    fn compares_snapshots(&self) -> bool {
        true
    }

    fn request_snapshot(&mut self) -> Result<(), String> {
        if self.view.others().is_empty() {
            return Err("this node is the only validator".into());
        }
        let validators = self.view.validators();
        let own = validators.get(self.view.node.number()).map_or(0, |known| known.power);
        let total = validators.total_power();
        if !self.view.fault_model.has_honest(total - own, total) {
            return Err("the other validators have too little power to attest a snapshot".into());
        }
        self.view.is_state_lost = true;
        Ok(())
    }

    /// Checks from local data that this node has every decided batch, as a driver switch requires.
    fn knows_all(&self) -> Result<(), String> {
        // The frontier is the last height that this node has precommitted or knows to be decided. A
        // node that does not vote has none.
        let frontier = self.frontier().ok_or_else(|| SwitchError::NotVoting {
            reason: self.voting_status.why_not_voting(&self.view, &self.keys),
        });
        inheriting::knows_all(&self.view, frontier).map_err(|error| error.to_string())
    }

    fn inspector(&self) -> Option<Arc<dyn Inspector>> {
        Some(Arc::clone(&self.inspection) as Arc<dyn Inspector>)
    }
}

// Routing of timers and messages.
impl QuorumEngine {
    /// Handles an expired timer: one of the engine's own, or a timeout of a Tendermint step.
    fn on_timer(&mut self, timer: TimerId, out: &mut Output) {
        // On any timer, ask the proposer about an announced batch that has not arrived.
        self.consensus.probe(&self.view, out);
        match timer {
            timers::EMPTY => {
                self.consensus.on_empty_timer();
                if self.consensus.is_running() && self.may_propose() {
                    // The height has started without frames, so finish it with an empty batch.
                    let _ = self.propose_body(Body::Empty, out);
                }
            }
            timers::ANNOUNCE => self.catch_up.announce(&self.view, out),
            // This node is behind, but the batch that its peers have decided is still arriving from
            // the proposer. Do not request a second copy yet.
            timers::SYNC if self.consensus.awaits_batch(self.view.now) && self.is_proposer_up() => {
                self.catch_up.postpone_request(&self.view, out);
            }
            timers::SYNC => self.catch_up.request_heights(&self.view, out),
            // This timer only wakes the node, so that its status is refreshed.
            timers::STATUS => {}
            // The proposer stays unreachable. Make all validators start the next height, because
            // only then can another one take over.
            timers::VACANCY => {
                self.vacancy.on_timer();
                if self.votes() {
                    self.wakeup.wake_all(&self.view, out);
                }
            }
            // Ask the peers again whether this node may vote.
            timers::HANDSHAKE => self.run_handshake(out),
            // Recheck proposed batches whose timestamp was too far ahead.
            timers::EARLY => self.consensus.recheck_early(&mut self.tickets, out),
            // Rebroadcast the open proposals to change the validators.
            timers::APPROVE => self.change_handler(out).on_timer(),
            // Extend a Tendermint timeout while a large batch is in transit from a live proposer.
            TimerId(id)
                if self.is_proposer_up()
                    && let Some(wait) = self.consensus.postpone(id, self.view.now) =>
            {
                out.timers.push((timer, Some(wait)));
            }
            TimerId(timer) => self.run_consensus(out, |consensus| consensus.on_timeout(timer)),
        }
        // The status reports slow rounds now. Keep waking, so that the report ends even if the
        // group falls idle.
        if self.consensus.has_reached_timeout_max(self.view.now) {
            out.timers.push((timers::STATUS, Some(Duration::from_secs(1))));
        }
    }

    fn on_liveness(&mut self, node: NodeId, is_alive: bool, out: &mut Output) {
        let evicted = self.catch_up.on_liveness(node, is_alive, &self.view, out);
        self.forget_peer(evicted);
        if is_alive {
            self.voting_status.send_hello(vec![node], &self.view, out);
        }
        if is_alive && self.view.knows(node) {
            self.consensus.on_reachable(node, &self.view, out);
        }
    }

    fn on_message(&mut self, from: NodeId, message: &Message, out: &mut Output) {
        if from == self.view.node {
            return;
        }
        let message = match PeerMessage::decode(&self.view.chain, message) {
            Ok(message) => message,
            Err(DecodeError::Foreign) => return self.catch_up.on_foreign(from, &self.view),
            Err(DecodeError::Malformed(_)) => return,
        };
        self.absent.on_message(from, self.view.now);
        let evicted = self.catch_up.on_contact(from, &self.view);
        self.forget_peer(evicted);
        if self.view.knows(from) {
            self.on_validator_message(from, message, out);
        } else {
            self.on_non_validator_message(from, message, out);
        }
    }

    /// Handles a message from a validator of either of the next two heights.
    fn on_validator_message(&mut self, from: NodeId, message: PeerMessage, out: &mut Output) {
        let (view, log, keys) = (&self.view, &self.log, &self.keys);
        match message {
            PeerMessage::Consensus(message, block) => {
                self.on_consensus(from, *message, block.map(|block| *block), out);
            }
            PeerMessage::Wake { height } => {
                self.wakeup.on_wake(height, view);
                self.catch_up.notify_if_lagging(from, height, view, out);
            }
            PeerMessage::Status { height, asks } => {
                self.catch_up.on_status(from, height, asks, view, out);
                if height >= view.mark.height {
                    self.view.far_behind.remove(from);
                }
            }
            PeerMessage::FarBehind(true) => self.view.far_behind.insert(from, self.view.now),
            PeerMessage::FarBehind(false) => self.view.far_behind.remove(from),
            PeerMessage::Ask { from: first } => self.on_ask(from, first, out),
            PeerMessage::Heights(heights) => self.on_heights(from, heights, out),
            PeerMessage::Delivery { first, step } => {
                self.catch_up.on_delivery(from, first, step, view, out);
            }
            PeerMessage::Probe { height, round, asks } => {
                self.consensus.on_probe(from, (height, round, asks), view, out);
            }
            PeerMessage::Flushing { height, value } => {
                self.wakeup.on_wake(height, view);
                self.consensus.announce(from, value, view.now);
            }
            PeerMessage::Flushed { time } => {
                let is_alive = |node| self.catch_up.peers().is_alive(node);
                self.consensus.flush_time.on_report(from, time, view, is_alive);
            }
            PeerMessage::Compare => self.catch_up.on_compare(from, view, log, out),
            PeerMessage::Attestation { index, signature } => {
                self.catch_up.on_attestation(from, (index, signature), view, log, keys, out);
            }
            // A node without a state still sends its frontier for the reads of its peers. It cannot
            // vote on a new height, so it ignores the roll call.
            PeerMessage::Read { nonce: reads::ROLL_CALL } if view.is_state_lost => {}
            PeerMessage::Read { nonce } => reads::reply(from, nonce, self.frontier(), view, out),
            PeerMessage::Frontier { nonce: reads::ROLL_CALL, height } => {
                self.change_handler(out).on_roll_call(from, height);
            }
            PeerMessage::Frontier { nonce, height } => self.reads.on_frontier(from, nonce, height),
            PeerMessage::Hello { incarnation, since } => {
                let (directory, frontier) = ((incarnation, since), self.consensus.frontier(view));
                self.voting_status.on_hello(from, directory, frontier, view, &mut self.gate, out);
            }
            PeerMessage::Welcome { incarnation, since, answer } => {
                let (directory, gate) = ((incarnation, since), &mut self.gate);
                if self.voting_status.on_welcome(from, directory, answer, view, gate, out) {
                    self.report_members(out);
                }
            }
            PeerMessage::Time { log_time, asks } => {
                let log_time = LogTime::from_ms(log_time);
                self.consensus.on_time(from, log_time, asks, view, &mut self.tickets, out);
            }
            PeerMessage::Approvals { epoch, change_proposal, approvals } => {
                self.change_handler(out).on_approvals(from, epoch, &change_proposal, approvals);
            }
        }
    }

    /// Handles a message from any other node, which can only request or serve catch-up.
    ///
    /// The sender is about to be added, was removed, or joined at a height that this node lacks.
    fn on_non_validator_message(&mut self, from: NodeId, message: PeerMessage, out: &mut Output) {
        let view = &self.view;
        match message {
            PeerMessage::Status { height, asks } => {
                self.catch_up.on_status(from, height, asks, view, out);
                self.change_handler(out).on_follower_status(from, height);
            }
            PeerMessage::Ask { from: first } => self.on_ask(from, first, out),
            PeerMessage::Heights(heights) => self.on_heights(from, heights, out),
            PeerMessage::Delivery { first, step } => {
                self.catch_up.on_delivery(from, first, step, view, out);
            }
            // A removed validator may have missed the height that removed it.
            PeerMessage::Consensus(message, _) => {
                self.catch_up.notify_if_lagging(from, message.height(), view, out);
            }
            PeerMessage::Wake { height } => {
                self.catch_up.notify_if_lagging(from, height, view, out);
            }
            _ => {}
        }
    }

    fn on_consensus(
        &mut self,
        from: NodeId,
        message: ConsensusMessage,
        block: Option<Block>,
        out: &mut Output,
    ) {
        if message.voter().is_some_and(|voter| voter != from.number()) {
            return;
        }
        let height = message.height();
        if message.voter().is_some() {
            self.consensus.on_vote(from, height, message.is_precommit(), &self.view);
        }
        if height < self.view.next() {
            return self.catch_up.notify_if_lagging(from, height, &self.view, out);
        }
        self.view.far_behind.remove(from);
        self.catch_up.on_peer_deciding(from, height, &self.view, out);
        self.run_consensus(out, |consensus| consensus.on_message(from, message, block));
    }

    fn on_ask(&mut self, from: NodeId, first: u64, out: &mut Output) {
        let (view, log, gate) = (&self.view, &self.log, &self.gate);
        self.catch_up.on_ask((from, first), view, log, gate, &mut self.tickets, out);
    }

    /// Accepts fetched heights in order, until one fails verification.
    fn on_heights(&mut self, from: NodeId, heights: Vec<CertifiedBlock>, out: &mut Output) {
        let Some(response) = self.catch_up.begin_response(from, &heights, &self.view) else {
            return;
        };
        for certified in heights {
            if certified.block.header.height <= self.view.mark.height {
                continue;
            }
            let Some(decision) = self.catch_up.on_height(from, certified, &self.view, &self.keys)
            else {
                break;
            };
            if !self.consensus.has_stored(&decision.entry.tag.0) {
                out.write(true, Record::Put(decision.entry.clone()));
            }
            self.gate.write(decision.record(), out);
            self.advance(decision, out);
        }
        let has_next = self.consensus.has_buffered_batch(self.view.next());
        self.catch_up.finish_response(response, has_next, &self.view, out);
    }

    /// Drops what the parts know about a peer that was evicted from the peer table.
    fn forget_peer(&mut self, evicted: Option<NodeId>) {
        if let Some(node) = evicted {
            self.consensus.forget_peer(node);
            self.member_changes.forget_peer(node);
        }
    }

    fn change_handler<'a>(&'a mut self, out: &'a mut Output) -> ChangeHandler<'a> {
        ChangeHandler {
            votes: self.votes() && !self.view.is_state_lost,
            state: &mut self.member_changes,
            view: &self.view,
            keys: &self.keys,
            inspection: &self.inspection,
            lag: self.catch_up.peers().lag(&self.view),
            wakeup: &mut self.wakeup,
            out,
        }
    }
}

// Starting a height and proposing.
impl QuorumEngine {
    fn votes(&self) -> bool {
        self.voting_status.votes(&self.view, &self.keys)
    }

    /// Returns this node's [frontier](frontiers), or `None` if it does not vote.
    fn frontier(&self) -> Option<u64> {
        self.votes().then(|| self.consensus.frontier(&self.view))
    }

    fn current_proposer(&self) -> NodeId {
        self.view.proposer_of(self.consensus.round())
    }

    fn is_proposer_up(&self) -> bool {
        let proposer = self.current_proposer();
        proposer == self.view.node
            || self.catch_up.peers().is_alive(proposer) && !self.absent.contains(proposer)
    }

    /// Returns whether this node and its live peers together have the voting power of a quorum.
    fn reaches_quorum(&self) -> bool {
        let (peers, validators) = (self.catch_up.peers(), self.view.validators());
        let is_reached = |node| node == self.view.node || peers.is_alive(node);
        let reached = validators.validators().iter().filter(|it| is_reached(NodeId::new(it.node)));
        validators.is_quorum(reached.map(|it| it.power).sum(), self.view.fault_model)
    }

    /// Returns whether this node can take part in the next height now.
    fn is_ready(&self) -> bool {
        self.fault.is_none() && self.votes() && self.view.has_applied_all()
    }

    fn may_propose(&self) -> bool {
        self.is_ready() && self.consensus.is_own_turn(&self.view)
    }

    /// Starts the next height if there is work. Then handles the messages buffered for it.
    fn start_height(&mut self, out: &mut Output) {
        if !self.is_ready() {
            return;
        }
        let has_buffered = self.consensus.has_buffered(self.view.next());
        // A decided change takes effect only after one more height, so decide that height too.
        let has_work = self.wakeup.is_awake() || self.view.mark.is_changing() || has_buffered;
        if has_work && !self.consensus.is_running() {
            self.wakeup.wake_self();
            self.run_consensus(out, |consensus| consensus.begin());
        }
        if has_buffered {
            for (from, message, block) in self.consensus.take_buffered(self.view.next()) {
                self.on_consensus(from, message, block, out);
            }
        }
    }

    /// Proposes `body` at the next height, or returns it if the core does not want a value now.
    fn propose_body(&mut self, body: Body, out: &mut Output) -> Result<ValueId, Body> {
        self.wakeup.wake_self();
        self.start_height(out);
        if !self.consensus.wants_value() {
            return Err(body);
        }
        let value = self.consensus.add_own(body, &self.view);
        self.run_consensus(out, |consensus| consensus.propose_own());
        Ok(value)
    }

    /// Proposes an approved change if this node is the proposer and has not yet proposed a batch.
    fn propose_change(&mut self, out: &mut Output) {
        if !self.consensus.has_proposed()
            && self.may_propose()
            && let Some(body) = self.member_changes.approved_body(&self.view)
        {
            // If the core wants no value now, the change is proposed at a later height.
            let _ = self.propose_body(body, out);
        }
    }

    /// Runs one step of consensus, and advances if that step decides the height.
    fn run_consensus(
        &mut self,
        out: &mut Output,
        step: impl FnOnce(&mut ConsensusHandler<'_>) -> Option<Decision>,
    ) {
        let decision = step(&mut ConsensusHandler {
            state: &mut self.consensus,
            view: &self.view,
            calls: self.inspection.calls(),
            keys: &mut self.keys,
            gate: &mut self.gate,
            tickets: &mut self.tickets,
            evidence: self.voting_status.evidence_store(),
            fault: &mut self.fault,
            out,
        });
        if let Some(decision) = decision {
            self.advance(decision, out);
        }
    }
}

// Moving on to a later height.
impl QuorumEngine {
    /// Advances past a decided height, and delivers it once the gated writes are durable.
    fn advance(&mut self, decision: Decision, out: &mut Output) {
        let after = self.gate.seq();
        let mark = match self.view.mark_after(&decision) {
            Ok(mark) => mark,
            Err(problem) => {
                self.fault = Some(format!(
                    "height {} is decided, but its validator change is invalid: {problem}; this \
                     is a bug in quorate, or more validators are faulty than the fault model \
                     tolerates",
                    decision.header.height
                ));
                return;
            }
        };
        self.end_height(out);
        let first_proposer = self.view.proposer_of(0);
        let before = std::mem::replace(&mut self.view.mark, mark);
        if before.is_changing() || self.view.mark.is_changing() {
            self.on_members_changed(&before, out);
        }
        self.inspection.follow(&self.view.mark);
        let is_change_waiting = self.member_changes.has_approved(&self.view);
        self.consensus.on_decided(first_proposer, is_change_waiting, &self.view);
        self.history_check.record_signed(&decision.header);
        self.compare_histories();
        self.catch_up.on_decided(&decision);
        self.log.deliver(decision, &self.view.mark, after, out);
        self.view.decided_at = self.view.now;
        self.catch_up.schedule_announcement(&self.view, out);
    }

    /// Skips to the height of a verified snapshot. `encoded` is its mark as it was received.
    fn install_snapshot(&mut self, mark: Mark, encoded: Bytes, out: &mut Output) {
        let cut = if mark.height == self.view.mark.height && self.consensus.is_running() {
            planted!(OpenHeightRefusesSnapshot, return);
            // Only the state is lost. The log keeps this node's votes and lock at the next height.
            Record::Trim { below: self.view.next() }
        } else {
            self.end_height(out);
            Record::Reset { index: mark.height }
        };
        self.log.install(cut, mark.clone(), encoded, &mut self.gate, out);
        let before = std::mem::replace(&mut self.view.mark, mark);
        self.inspection.follow(&self.view.mark);
        (self.history_check, self.view.is_state_lost) = (HistoryCheck::default(), false);
        self.on_members_changed(&before, out);
        self.catch_up.schedule_request(&self.view, out);
    }

    fn end_height(&mut self, out: &mut Output) {
        self.consensus.end_height(self.voting_status.evidence_store(), &self.view, out);
        self.wakeup.reset();
        self.keys.forget();
    }

    /// Updates the parts after a validator change is decided or takes effect.
    fn on_members_changed(&mut self, before: &Mark, out: &mut Output) {
        if self.view.mark.next_validators.epoch() != before.next_validators.epoch() {
            self.voting_status.learn_terms(&self.view);
            self.member_changes.start_epoch(out);
        }
        own_key::activate(&self.view, &mut self.keys);
        self.run_handshake(out);
        self.report_members(out);
        self.change_handler(out).on_members_changed();
    }

    fn run_handshake(&mut self, out: &mut Output) {
        if self.voting_status.run_handshake(&self.view, &mut self.gate, out) {
            self.report_members(out);
        }
    }

    /// Reports the nodes that the host must reach.
    fn report_members(&self, out: &mut Output) {
        let is_new = self.view.mark.height == 0 && !self.voting_status.is_resolved();
        if is_new && self.view.knows(self.view.node) {
            // This node may have lost its disk, and validators may have joined since the genesis.
            // Keep the configured peers until that is known.
            return;
        }
        out.members.push((self.view.mark.height, members::list(&self.view)));
    }

    fn compare_histories(&mut self) {
        if let Err(fault) = self.history_check.compare(self.view.applied) {
            self.fault = Some(fault.to_string());
        }
    }
}
