//! Queries of the shell: status, measurements, position and decided batches.
//!
//! The *core* is the replica of one group, without I/O. The *shell* runs it, and does the I/O.

use std::sync::Arc;

use quorate_driver_api::Inspector;
use quorate_replicator::{
    DecidedBatch, GroupMetrics, GroupStatus, HistoryId, PeerStatus, Position, Role,
};
use quorate_storage::Index;

use super::HostCore;
use crate::calls::responders::Responders;
use crate::integrity::{FaultKind, STATE_LOST};
use crate::legacy;
use crate::log::proved::ProvedBatch;
use crate::meter::TurnTimes;

impl<C: Responders> HostCore<C> {
    /// Returns the name of the driver.
    pub fn driver(&self) -> &'static str {
        self.status.driver
    }

    /// Returns whether the group has replayed its log and found a proposer.
    pub const fn is_ready(&self) -> bool {
        self.status.has_been_ready() && !self.is_stopped()
    }

    /// Returns whether no frame waits, and the engine has no timer.
    pub fn is_idle(&self) -> bool {
        self.pool.frames() == 0 && self.engine.wake_at().is_none()
    }

    /// Returns the position that follows every frame of the last applied batch.
    pub fn position(&self) -> Position {
        self.state.position()
    }

    /// Returns the id of the group's history, once it has applied a frame under protocol version 6.
    pub const fn history_id(&self) -> Option<HistoryId> {
        self.state.history_id()
    }

    /// Returns the engine's inspector, which checks messages before they reach the core.
    pub fn inspector(&self) -> Option<Arc<dyn Inspector>> {
        self.engine.get().inspector()
    }

    /// Returns this node's view of the group.
    pub fn status(&self) -> GroupStatus {
        let mut status = GroupStatus::new(self.status.group, Role::Follower);
        self.update_status(&mut status);
        status
    }

    /// Overwrites `status` with the result of [`status`](Self::status), and reuses its memory.
    ///
    /// This suits a shell that publishes the status after every turn.
    pub fn update_status(&self, status: &mut GroupStatus) {
        self.status.write_view(&self.state, status);
        status.timeline = self.state.timeline();
        status.log_first = self.log.first();
        status.checkpoint = self.checkpoints.on_disk();
        status.in_flight = self.pool.frames() as u64;
        if !self.engine.stopped_peers().is_empty() {
            self.name_stopped_peers(status);
        }
        if let Some(exports) = &self.checkpoints.exports {
            for peer in &mut status.peers {
                exports.note_on(peer.node).into_iter().for_each(|note| peer.note = note);
            }
        }
        if let Some(oversized) = &self.engine.oversized {
            oversized.show(self.status.driver, self.engine.may_members_lie, status);
        }
        if let Some(cause) = self.batcher.upgrade.hold.cause() {
            status.reason = Some(cause.to_string());
        }
        status.halt = self.integrity.describe_halt();
        status.difference = self.integrity.difference(&self.status);
        if let Some(reason) = &status.halt {
            status.reason = Some(reason.clone());
        }
        if self.awaits_snapshot() {
            status.reason = Some(STATE_LOST.into());
        }
    }

    /// Adds why peers are silent, which the engine takes for a fault of the network.
    #[cold]
    fn name_stopped_peers(&self, status: &mut GroupStatus) {
        let is_stopped = |peer: &&mut PeerStatus| self.engine.stopped_peers().contains(&peer.node);
        for peer in status.peers.iter_mut().filter(is_stopped) {
            peer.note = "a fault has stopped this group; the peer's log names the cause".into();
            if let Some(reason) = &mut status.reason {
                *reason += &format!("; {} has stopped after a fault, see its log", peer.node);
            }
        }
    }

    /// Overwrites `metrics` with the group's counters and queue lengths.
    pub fn update_metrics(&self, metrics: &mut GroupMetrics) {
        self.meter.write_counters(metrics);
        metrics.leader_changes = self.status.leader_changes;
        // `None` selects the undecided writes of local callers, not those forwarded by a peer.
        metrics.pending_bytes = self.pool.load(None).bytes as u64;
        metrics.unapplied_batches = self.status.decided().saturating_sub(self.state.applied());
        metrics.pending_reads = self.reads.count() as u64;
        metrics.subscriptions = self.subscriptions.len() as u64;
        metrics.kept_bytes = self.state.kept_bytes();
        // The state machine asks to keep frames for subscribers, but the group's protocol version
        // is too old for that.
        metrics.drops_frames = self.state.keeps_frames()
            && self.state.has_batches()
            && legacy::lacks_kept_frames(self.agreed_protocol());
        metrics.is_faulted = self.condition().needs_operator();
    }

    /// Returns the durations of the stages that ended in the last turn.
    pub const fn turn_times(&self) -> &TurnTimes {
        &self.meter.times
    }

    /// Returns the cause if a fault has stopped the group.
    pub fn faulted(&self) -> Option<&str> {
        self.condition().fault().map(|(_, cause)| cause)
    }

    /// Returns the kind of the fault, if one has stopped the group.
    pub fn fault_kind(&self) -> Option<FaultKind> {
        self.condition().fault().map(|(kind, _)| kind)
    }

    /// Looks up the batch decided at `index`, with its proof.
    pub fn decided(&self, index: Index) -> ProvedBatch {
        self.log.decided(index, self.state.applied())
    }

    /// See [`Engine::member_batches`](quorate_driver_api::Engine::member_batches).
    pub fn member_batches(&self, after: Index) -> Vec<DecidedBatch> {
        self.engine.get().member_batches(after)
    }
}
