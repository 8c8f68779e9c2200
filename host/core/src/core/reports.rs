//! Reports from the shell: packets, durable writes, log reads, checkpoints and snapshots.
//!
//! The *core* is the replica of one group, and the *shell* does its I/O. The *engine* is the
//! consensus protocol inside the core.

use quorate_driver_api::{Admin, Input, Now};
use quorate_replicator::{Event as Published, NodeId, RestoreError};
use quorate_storage::{Index, Seq};

use super::HostCore;
use crate::admin::{Administration, Command};
use crate::calls::responders::Responders;
use crate::effects::{Effects, FetchFor, Fetched};
use crate::integrity::{Event, FaultKind, PeerMessage};
use crate::panics::catch_panic;
use crate::peers::announcement::Announcement;
use crate::peers::request_tag::RequestTag;
use crate::peers::wire::Packet;
use crate::start::StoredCheckpoint;
use crate::subscriptions::Retained;

impl<C: Responders> HostCore<C> {
    /// Handles a packet from the authenticated node `from`.
    pub fn packet(&mut self, now: Now, from: NodeId, packet: Packet, effects: &mut Effects<C>) {
        if self.is_stopped() {
            return;
        }
        let (proposer, completed) = (self.status.proposer(), &mut self.responders.completed);
        match packet {
            // Heartbeats concern the whole process, so the shell handles them.
            Packet::Alive(_) => {}
            Packet::Stopped => self.engine.peer_stopped(from),
            Packet::Engine(message) if PeerMessage::is_carried_by(&message) => {
                self.react(Event::Received { now, from, message }, effects);
            }
            Packet::Engine(message) => self.engine.queue_message(from, message),
            Packet::Forward(forward) => {
                let intake = self.forwarder.intake(&self.engine.get().demand(), proposer);
                let intake = (intake, RequestTag::of(&self.state));
                let admit =
                    |frames, load| self.admission.admit_forwarded(frames, load, &self.state);
                let refusal =
                    self.forwarder.receive(now, from, &forward, intake, &mut self.pool, admit);
                effects.sends.extend(refusal);
            }
            Packet::Refused(refused) => match Announcement::carried_by(&refused) {
                Some(announcement) => {
                    let upgrade = &mut self.batcher.upgrade;
                    effects.sends.extend(upgrade.receive(from, announcement, self.engine.get()));
                }
                None => self.forwarder.refused(now, from, refused, &mut self.pool, completed),
            },
            Packet::Admin { ticket, within, admin } => {
                let sender = (from, self.engine.may_members_lie);
                let (deadline, tag) = (now + within, RequestTag::of(&self.state));
                let is_admitted = tag.admits(ticket)
                    || tag.in_term(self.engine.get().status().term).admits(ticket);
                for command in
                    self.admin.receive(sender, ticket, admin, deadline, proposer, is_admitted)
                {
                    match command {
                        Command::Reach(members) => effects.members = Some(members),
                        Command::Input(input) => self.engine.queue(input),
                        Command::Send(sent) => effects.sends.push(sent),
                    }
                }
            }
            Packet::AdminAnswer { ticket, answer } => {
                self.admin.peer_answered(now, from, ticket, answer, completed);
            }
        }
        self.responders.flush(&mut effects.answers);
    }

    /// Reports that every write up to `seq` is on stable storage.
    pub fn durable(&mut self, seq: Seq) {
        if !self.is_stopped() && seq > self.log.durable() {
            assert!(seq <= self.engine.last_seq(), "only issued writes can become durable");
            self.made_durable(seq);
            self.engine.queue(Input::Durable(seq));
        }
    }

    /// Queues an engine input, such as a message, a snapshot event or an admin request. Other parts
    /// of the core first take note of the inputs that concern them. A stopped core drops the input.
    pub fn input(&mut self, input: Input) {
        if !self.is_stopped() {
            if let Input::Peer { node, alive } = input {
                self.notify(Event::Peer { node, is_up: alive });
            }
            match input {
                Input::SnapshotStaged { index, .. } => self.log.staged(index),
                // The snapshot has not arrived, perhaps because the receiver lacks disk space. If
                // the state has shrunk since, take a new checkpoint, which may fit.
                Input::SnapshotSent { arrived: false, .. } => {
                    self.checkpoints.schedule.renew_if_shrunk(self.state.applied());
                }
                Input::Peer { node, alive: true } => self.batcher.upgrade.peer_up(node),
                Input::Peer { node, alive: false } => {
                    self.batcher.upgrade.peer_down(node);
                    if self.status.proposer() == Some(node) {
                        // The proposer is down. Reset the timeouts for resending the writes that
                        // were forwarded to it, which may have grown while it was slow.
                        self.pool.patience = Default::default();
                    }
                }
                _ => {}
            }
            // If writes were forwarded to the peer that is now down, wake the engine at once,
            // because an idle one would notice only after a timeout. This applies only while other
            // groups (`rivals`) compete for the network links.
            if let Input::Peer { node, alive: false } = input
                && self.pool.share.rivals.groups > 0
            {
                self.report_forwards_to(node);
            }
            self.engine.queue(input);
        }
    }

    /// Reports that the process did not run for `time` before `now`, for example because its
    /// virtual machine was paused. Log time omits that period, because no client could renew a
    /// lease through this node meanwhile.
    pub fn was_frozen(&mut self, now: Now, time: std::time::Duration) {
        self.clock.leave_out(time);
        self.clock.reading(now).into_iter().for_each(|reading| self.input(reading));
    }

    /// Queues a call of [`Engine::set_congested`](quorate_driver_api::Engine::set_congested).
    pub fn set_congested(&mut self, node: NodeId, is_congested: bool) {
        if !self.is_stopped() {
            self.engine.queue_congestion(node, is_congested);
        }
    }

    /// Queues the transport's hint that the process of `node` has died.
    pub fn peer_gone(&mut self, node: NodeId) {
        if !self.is_stopped() {
            self.engine.queue_hint(node);
            self.report_forwards_to(node);
        }
    }

    /// Hints to the engine that `node` may have died, because its heartbeats are
    /// [overdue](crate::Liveness::take_overdue). Does nothing unless the engine opts in.
    pub fn peer_overdue(&mut self, node: NodeId) {
        if self.engine.get().suspects_overdue_peers() {
            self.peer_gone(node);
        }
    }

    /// Returns whether the members compare the hashes of their snapshots. See
    /// [`Engine::compares_snapshots`](quorate_driver_api::Engine::compares_snapshots).
    pub fn compares_snapshots(&self) -> bool {
        self.engine.get().compares_snapshots()
    }

    /// Notifies the engine if forwarded frames wait for a dead proposer. An idle engine would
    /// otherwise notice only after a timeout.
    fn report_forwards_to(&mut self, dead: NodeId) {
        if self.status.proposer() == Some(dead) && self.pool.oldest_forward().is_some() {
            self.engine.queue(Input::Waiting);
        }
    }

    /// Reports whether the disk makes this node unfit to lead. Then even an idle leader steps down.
    pub const fn set_unfit(&mut self, is_unfit: bool) {
        self.admin.is_unfit = is_unfit;
    }

    /// Transfers the leadership, if this node has it and `to` can take over without delay. Returns
    /// whether it has begun that.
    pub fn pass_leadership(&mut self, to: NodeId) -> bool {
        let passes = self.status.leads_others() && self.status.is_ready_successor(to);
        if passes {
            self.input(Administration::internal(Admin::Transfer(to)));
        }
        passes
    }

    /// Reports the result of a fetch.
    pub fn fetched(&mut self, reader: FetchFor, fetched: Fetched, effects: &mut Effects<C>) {
        if self.is_stopped() {
            return;
        }
        match (reader, fetched) {
            (FetchFor::Engine(ticket), Fetched::Entries(entries)) => {
                self.engine.queue(Input::Fetched { ticket, entries });
            }
            (FetchFor::Engine(ticket), Fetched::Trimmed(_) | Fetched::Kept(_)) => {
                self.engine.queue(Input::Fetched { ticket, entries: Vec::new() });
            }
            (FetchFor::Subscription(id) | FetchFor::Kept(id, _), fetched) => {
                let checkpoint = self.checkpoints.on_disk();
                let retained = Retained { state: &self.state, log: &self.log, checkpoint };
                let Effects { chunks, over, .. } = effects;
                if let Err(cause) = self.subscriptions.fetched(id, fetched, &retained, chunks, over)
                {
                    self.fail(cause.to_string(), effects);
                }
            }
        }
    }

    /// Reports that the checkpoint at `index` is stored.
    pub fn checkpointed(&mut self, now: Now, index: Index, effects: &mut Effects<C>) {
        if self.is_stopped() {
            return;
        }
        self.engine.queue(self.checkpoints.finish(now, index));
        self.react(Event::CheckpointStored(index), effects);
        if let Some(exports) = &mut self.checkpoints.exports {
            let inputs = exports.finish(now, index, &mut self.responders.completed);
            inputs.into_iter().for_each(|input| self.engine.queue(input));
        }
        if self.checkpoints.schedule.stores() {
            effects.events.push(Published::Checkpoint { group: self.status.group, index });
        }
    }

    /// Restores the state from the snapshot that [`Effects::install`] named, once it is installed
    /// on disk.
    ///
    /// # Errors
    ///
    /// The state cannot be restored. The caller must then stop the group with [`fail`](Self::fail).
    pub fn installed(
        &mut self,
        now: Now,
        stored: StoredCheckpoint<'_>,
    ) -> Result<(), RestoreError> {
        catch_panic(|| self.state.restore(stored)).unwrap_or_else(|panic| {
            self.shell_fault = FaultKind::Panic;
            Err(RestoreError::new(format!("panic during restore: {panic}")))
        })?;
        self.restored(now);
        Ok(())
    }

    /// Notifies the parts that follow the state of the snapshot that has replaced it.
    pub(super) fn restored(&mut self, now: Now) {
        let index = self.state.applied();
        let mark = self.log.take_install(index);
        self.observe_log_time(now, self.state.log_time(), true);
        self.log.installed(index);
        self.checkpoints.installed(now, &self.state, mark);
        self.pool.skip_to(index);
        self.subscriptions.gap();
        self.engine.queue(Input::Applied { index, state: self.state.history_hash().history });
        self.is_newly_restored = true;
        self.notify(Event::Installed);
        self.set_aside_if_halted();
    }
}
