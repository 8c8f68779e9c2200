//! The engine, which routes each input to the parts that it concerns.
//!
//! Each part owns its state, and borrows only from the parts to its right:
//!
//! ```text
//!   engine -> identity, admin, sleep, failover, reads -> peers -> core -> membership, snapshots
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::codec::Reader;
use quorate_driver_api::{
    Admin, Body, Demand, Engine, EngineStatus, Index, Input, Message, Now, Opening, Output, Placed,
    RetainedLog,
};
use quorate_replicator::{Membership, NodeId, planted};

use crate::admin::AdminRequests;
use crate::config::RaftConfig;
use crate::core::{Turn, is_pre_vote_request, read_message};
use crate::errors::refused;
use crate::failover::Failover;
use crate::fault::Fault;
use crate::head::{Envelope, Head};
use crate::hello::Hello;
use crate::identity::{HelloSender, LocalNode, Participation, ParticipationState};
use crate::peers::{Peers, Sender};
use crate::reads::Reads;
use crate::sleep::Sleep;
use crate::snapshots::StagedSnapshot;
use crate::timing::{
    BATCH_DELAY_MAX, COMMIT_TIMER, FAILOVER_TIMER, TICK, Timing, UNREACHABLE_AFTER,
};
use crate::{packing, status, switch};

/// Maximum passes over the core in one turn. A pass is repeated only if it delivered or proposed a
/// membership change.
const PASSES_MAX: usize = 8;

/// One node's engine for one group.
#[derive(Debug)]
pub struct RaftEngine {
    node: NodeId,
    timing: Timing,
    /// The time of the latest call.
    now: Now,
    /// Whether this node is a member yet. A member has a core.
    participation: Participation,
    hellos: HelloSender,
    peers: Peers,
    reads: Reads,
    admin: AdminRequests,
    sleep: Sleep,
    failover: Failover,
    turn: Turn,
    /// Whether all calls so far have had their output. The host settles several times per turn.
    is_settled: bool,
    /// A fatal error, held until the end of the turn.
    fault: Option<Fault>,
}

impl RaftEngine {
    pub(crate) fn open(
        config: &RaftConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Self, Fault> {
        let timing = config.check().map_err(Box::new)?;
        let mut random = fastrand::Rng::with_seed(opening.seed);
        let Opening { node, incarnation, members, checkpoint, log, .. } = opening;
        planted!(WipedRejoins, incarnation = [node.number() as u8; 16]);
        let local = LocalNode::new(node, incarnation, members)?;
        let reads = Reads::new(random.u64(..));
        let checkpoint_index = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
        let participation =
            Participation::recover(config, timing, &local, checkpoint, log, &mut random)?;
        let mut engine = Self {
            node,
            timing,
            now: Now::ZERO,
            participation,
            hellos: HelloSender::new(local),
            peers: Peers::new(incarnation),
            reads,
            admin: AdminRequests::default(),
            sleep: Sleep::default(),
            failover: Failover::default(),
            turn: Turn::default(),
            is_settled: false,
            fault: None,
        };
        // Offset the ticks, or nodes that start together would always campaign together.
        out.timers.push((TICK, Some(timing.tick.mul_f64(0.5 + random.f64() / 2.0))));
        engine.fault = engine.participation.start(&engine.hellos, out).err();
        if let Some(core) = engine.participation.core() {
            // Members added after the configuration was written appear only in the checkpoint.
            out.members.push((checkpoint_index, core.members().to_public()));
        }
        engine.end_turn(out);
        if let Some(core) = engine.participation.core_mut() {
            core.campaign_if_sole_voter();
        }
        engine.end_turn(out);
        Ok(engine)
    }

    /// Routes one input. Returns an error only for a fatal fault.
    fn handle(&mut self, input: Input, out: &mut Output) -> Result<(), Fault> {
        if matches!(input, Input::Read(_) | Input::Admin { .. } | Input::Waiting) {
            self.wake(out);
        }
        match (input, self.participation.core_mut()) {
            (Input::Timer(TICK), _) => self.tick(out),
            (Input::Timer(COMMIT_TIMER), Some(core)) => core.on_commit_timer(),
            (Input::Timer(FAILOVER_TIMER), Some(core)) => self.failover.attempt(core, out),
            (Input::Message { from, message }, _) => self.receive(from, message, out)?,
            (Input::SnapshotStaged { from, index, mark, head, .. }, _) => {
                if let Some((envelope, snapshot)) = StagedSnapshot::decode(index, mark, &head) {
                    self.receive_snapshot(from, &envelope, snapshot, out)?;
                }
            }
            (Input::Read(read), _) => self.reads.request(read, out),
            (Input::Admin { ticket, admin }, _) => self.request(ticket, admin, out),
            (Input::Durable(seq), Some(core)) => core.on_durable(seq),
            (Input::Applied { index, .. }, Some(core)) => {
                core.on_applied(index);
                core.campaign_if_leader_was_removed();
            }
            (Input::Fetched { ticket, entries }, Some(core)) => {
                core.on_fetched(ticket, entries.into_iter().map(|(entry, _)| entry))?;
            }
            (Input::Checkpointed { index, mark, trim_below, .. }, Some(core)) => {
                core.on_checkpoint(index, &mark, trim_below, out);
            }
            (Input::SnapshotSent { to, arrived }, Some(core)) => core.on_snapshot_sent(to, arrived),
            (Input::Peer { node, alive }, Some(_)) => self.set_reachable(node, alive, out),
            // The other inputs answer requests that this engine never makes, or need a core.
            _ => {}
        }
        Ok(())
    }

    fn tick(&mut self, out: &mut Output) {
        if self.sleep.is_asleep() {
            return;
        }
        out.timers.push((TICK, Some(self.timing.tick)));
        self.reads.tick();
        if self.hellos.tick() {
            self.participation.announce(&self.hellos, out);
        }
        let Some(core) = self.participation.core_mut() else { return };
        for voter in self.admin.tick_removal(core) {
            self.hellos.query(core, voter, out);
        }
        core.tick(out);
        if let Some(joining) = self.admin.tick(self.timing, out) {
            self.hellos.query(core, joining, out);
        }
        let has_requests = !self.reads.is_idle() || !self.admin.is_idle();
        if self.sleep.tick(core, has_requests) {
            self.put_group_to_sleep(out);
        }
    }

    fn put_group_to_sleep(&mut self, out: &mut Output) {
        // A heartbeat of this tick must go first, or it would wake the followers again.
        self.end_turn(out);
        self.turn = Turn::default();
        if let Some(core) = self.participation.core_mut() {
            packing::send_sleep(core, &self.peers, out);
            self.sleep.fall_asleep(self.now, core, out);
        }
    }

    /// Produces the output for all inputs of this turn.
    fn end_turn(&mut self, out: &mut Output) {
        self.is_settled = false;
        if let Some(fault) = self.fault.take() {
            out.fault = Some(fault.to_string());
        }
        let Some(core) = self.participation.core_mut() else { return self.reads.fail_all(out) };
        let turn = &mut self.turn;
        for _ in 0..PASSES_MAX {
            self.reads.settle(core, out);
            core.settle(self.now, turn, out);
            for (request_id, index) in turn.reads.drain(..) {
                self.reads.confirm(&request_id, index, out);
            }
            let address = |raft_id| self.peers.address(core, raft_id);
            packing::send_messages(&mut turn.messages, address, out);
            packing::send_snapshots(&mut turn.snapshots, address, out);
            let has_changed = !turn.changes.is_empty();
            for index in turn.changes.drain(..) {
                self.peers.forget_removed(core.members());
                // Best effort: a removed node that misses this is notified when it requests votes.
                for removed in core.after_member_change(index) {
                    self.hellos.notify_removed(core, removed.node, removed.raft_id, out);
                }
            }
            let proposed = core.continue_member_change();
            self.admin.settle(core, &self.peers, out);
            if !has_changed && !proposed {
                // Reads that an answer did not cover need another request.
                self.is_settled = self.reads.is_idle();
                break;
            }
        }
        if self.sleep.is_asleep() {
            self.turn = Turn::default();
        }
    }

    fn receive(&mut self, from: NodeId, message: Message, out: &mut Output) -> Result<(), Fault> {
        match Head::read(&message.head) {
            Ok(Head::Hello(hello)) if message.bodies.is_empty() => {
                self.receive_hello(from, &hello, out)
            }
            Ok(Head::Sleep { envelope, term, last }) if self.admit(from, &envelope, out)? => {
                let has_requests = !self.reads.is_idle() || !self.admin.is_idle();
                if let Some(core) = self.participation.core_mut()
                    && Sleep::may_follow(core, has_requests, envelope.from_id, term, last)
                {
                    if !core.protects_leader() {
                        core.hear_leader();
                    }
                    self.sleep.fall_asleep(self.now, core, out);
                }
                Ok(())
            }
            Ok(Head::Raft { envelope, count, reader }) if self.admit(from, &envelope, out)? => {
                self.receive_raft(&envelope, count, reader, message.bodies, out)
            }
            // Malformed and misaddressed messages are dropped.
            _ => Ok(()),
        }
    }

    fn receive_hello(
        &mut self,
        from: NodeId,
        hello: &Hello,
        out: &mut Output,
    ) -> Result<(), Fault> {
        let Some(core) = self.participation.core_mut() else {
            return self.participation.receive_hello(from, hello, &self.hellos, out);
        };
        if let Some(index) = hello.receiver_removed_at() {
            core.set_removed(index);
        }
        self.peers.check_directory(core.members(), from, hello.incarnation);
        self.admin.receive_hello(core, &self.peers, from, hello, out);
        if hello.wants_reply {
            self.hellos.reply(core, from, hello, out);
            // A member that asks knows no leader, so it needs a heartbeat.
            let member = core.members().by_raft_id(hello.raft_id);
            if member.is_some_and(|member| member.incarnation == hello.incarnation) {
                self.wake(out);
            }
        }
        Ok(())
    }

    /// Passes `count` packed messages to the core, up to the first malformed one.
    fn receive_raft(
        &mut self,
        envelope: &Envelope,
        count: usize,
        mut reader: Reader<'_>,
        bodies: Vec<Bytes>,
        out: &mut Output,
    ) -> Result<(), Fault> {
        let Some(core) = self.participation.core_mut() else { return Ok(()) };
        let mut bodies = bodies.into_iter();
        for _ in 0..count {
            let message = read_message(&mut reader, &mut bodies, envelope.from_id, envelope.to_id);
            let Ok(message) = message else { break };
            if self.sleep.is_woken_by(core, &message) {
                self.sleep.wake(self.now, core, &mut self.peers, out);
            }
            if is_pre_vote_request(&message) {
                self.failover.give_way(core, &message);
                // A transport notices a death only when it sends something.
                if let Some(leader) = self.peers.leader(core).filter(|it| *it != self.node) {
                    self.hellos.query(core, leader, out);
                }
            }
            match message.request_snapshot {
                0 => core.receive(message).inspect_err(|_| out.has_lost_entries = true)?,
                index => core.on_snapshot_request((message.from, message.term), index, out),
            }
        }
        Ok(())
    }

    fn receive_snapshot(
        &mut self,
        from: NodeId,
        envelope: &Envelope,
        snapshot: StagedSnapshot,
        out: &mut Output,
    ) -> Result<(), Fault> {
        if self.admit(from, envelope, out)?
            && let Some(core) = self.participation.core_mut()
        {
            self.sleep.wake(self.now, core, &mut self.peers, out);
            core.receive_snapshot(envelope.from_id, snapshot);
        }
        Ok(())
    }

    /// Returns whether a message with this envelope may reach the core. The first such message
    /// makes a node that was added to the group a member.
    fn admit(
        &mut self,
        from: NodeId,
        envelope: &Envelope,
        out: &mut Output,
    ) -> Result<bool, Fault> {
        self.participation.join_if_added(from, envelope, &mut self.hellos, out)?;
        let Some(core) = self.participation.core() else { return Ok(false) };
        let sender = self.peers.check_sender(core, from, envelope, self.now);
        if sender == Sender::Removed {
            self.hellos.notify_removed(core, from, envelope.from_id, out);
        }
        Ok(sender == Sender::Accepted)
    }

    fn request(&mut self, ticket: u64, request: Admin, out: &mut Output) {
        match self.participation.state_mut() {
            ParticipationState::NonMember(non_member) => {
                out.admin.push((ticket, Err(refused(non_member.reason()))))
            }
            ParticipationState::Member(core) => {
                let probe = self.admin.start(core, &self.peers, self.now, ticket, request, out);
                if let Some(joining) = probe {
                    self.hellos.query(core, joining, out);
                }
            }
        }
    }

    /// Handles the host's report that a node is unreachable, or reachable again.
    fn set_reachable(&mut self, node: NodeId, reachable: bool, out: &mut Output) {
        let Some(core) = self.participation.core_mut() else { return };
        let Some(member) = core.members().by_node(node) else { return };
        let raft_id = member.raft_id;
        if self.sleep.set_reachable(core, member, reachable) {
            self.sleep.wake(self.now, core, &mut self.peers, out);
        }
        if !reachable {
            self.peers.forget_contact(raft_id);
            core.on_unreachable(raft_id);
        }
        // The ticks have not counted the silence of a leader during which this node slept.
        if !reachable
            && !core.is_leader()
            && core.leader() == Some(raft_id)
            && core.protects_leader()
        {
            match self.timing.election_timeout <= UNREACHABLE_AFTER {
                true => self.suspect(node, out),
                false => core.count_silence(UNREACHABLE_AFTER),
            }
        }
    }

    /// Begins an early election if `node` is the leader that this node follows.
    fn suspect(&mut self, node: NodeId, out: &mut Output) {
        if let Some(core) = self.participation.core_mut()
            && node != self.node
            && self.peers.leader(core) == Some(node)
        {
            self.sleep.wake(self.now, core, &mut self.peers, out);
            self.hellos.query(core, node, out);
            self.failover.suspect_leader(core, out);
        }
    }

    fn wake(&mut self, out: &mut Output) {
        if let Some(core) = self.participation.core_mut() {
            self.sleep.wake(self.now, core, &mut self.peers, out);
        }
    }
}

impl Engine for RaftEngine {
    fn step(&mut self, now: Now, input: Input, out: &mut Output) {
        (self.now, self.is_settled) = (now, false);
        if let Err(fault) = self.handle(input, out) {
            self.fault = Some(fault);
        }
    }

    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        (self.now, self.is_settled) = (now, false);
        self.wake(out);
        let Some(core) = self.participation.core_mut() else { return Err(batch) };
        // Only admin requests change members, because those entries use this driver's encoding.
        if matches!(batch, Body::Members(_)) || !core.may_propose() {
            return Err(batch);
        }
        Ok(core.propose(batch))
    }

    fn forwarded_by(&mut self, batch: Placed, node: NodeId) {
        self.is_settled = false;
        if let Some(core) = self.participation.core_mut() {
            core.set_forwarded(batch.index, node);
        }
    }

    fn set_retained_log(&mut self, log: RetainedLog<'_>) {
        if let Some(core) = self.participation.core_mut() {
            core.set_retained_log(log);
        }
    }

    fn set_congested(&mut self, node: NodeId, is_congested: bool) {
        if let Some(core) = self.participation.core_mut() {
            core.set_congested(node, is_congested);
        }
    }

    fn peer_gone(&mut self, now: Now, node: NodeId, out: &mut Output) {
        (self.now, self.is_settled) = (now, false);
        self.suspect(node, out);
    }

    /// Returns whether a peer's late heartbeats count as a hint that it has died, which lets the
    /// followers elect a new leader early.
    ///
    /// They do only if the election timeout is at most a second. An operator who sets a longer
    /// timeout expects longer pauses.
    fn suspects_overdue_peers(&self) -> bool {
        self.timing.election_timeout <= UNREACHABLE_AFTER
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        self.now = now;
        if !self.is_settled {
            self.end_turn(out);
        }
    }

    fn trim_log(&mut self, below: Index, out: &mut Output) {
        self.is_settled = false;
        if let Some(core) = self.participation.core_mut() {
            core.trim(below, out);
        }
    }

    fn demand(&self) -> Demand {
        let Some(core) = self.participation.core() else { return Demand::Nowhere };
        if core.may_propose() {
            return match core.batches_wanted() {
                0 => Demand::Nowhere,
                batches => Demand::here(batches),
            };
        }
        match self.peers.leader(core) {
            Some(leader) if leader != self.node => Demand::At(vec![leader]),
            _ => Demand::Nowhere,
        }
    }

    fn batch_delay_max(&self) -> Duration {
        BATCH_DELAY_MAX
    }

    fn proposer(&self) -> Option<NodeId> {
        self.peers.leader(self.participation.core()?)
    }

    /// Returns this node's view of the group. A node that is not a member yet reports why.
    fn status(&self) -> EngineStatus {
        match self.participation.state() {
            ParticipationState::NonMember(non_member) => status::of_non_member(non_member.reason()),
            ParticipationState::Member(core) => {
                status::of_member(core, &self.peers, &self.sleep, self.now)
            }
        }
    }

    fn member_data(&self) -> BTreeMap<NodeId, Bytes> {
        self.participation.core().map(|core| core.members().data()).unwrap_or_default()
    }

    fn membership(&self) -> Membership {
        self.participation.core().map(status::membership).unwrap_or_default()
    }

    fn request_snapshot(&mut self) -> Result<(), String> {
        let core = self.participation.core_mut().ok_or("this node is not a member")?;
        core.lose_state().map_err(|error| error.to_string())
    }

    fn postpone_snapshot(&mut self) {
        if let Some(core) = self.participation.core_mut() {
            core.postpone_snapshot();
        }
    }

    fn knows_all(&self) -> Result<(), String> {
        switch::check_has_all_commits(self.node, self.participation.core())
            .map_err(|error| error.to_string())
    }
}
