//! The core's part in sharing the disk: the space that the group needs, and what it can free.
//!
//! The *core* is the replica of one group, and its *engine* is the consensus protocol. An
//! *application* is the user's replicated types or database.

use quorate_driver_api::{Input, Now};
use quorate_storage::Index;

use super::HostCore;
use crate::calls::responders::Responders;
use crate::checkpoints::space::{SpaceDemand, Urgency};

impl<C: Responders> HostCore<C> {
    /// Returns what the group needs of the disk.
    pub fn space_demand(&mut self, now: Now) -> SpaceDemand {
        let has_commands = self.state.application().is_some_and(|it| it.would_replay());
        let mut demand = self.checkpoints.schedule.demand(self.state.applied(), has_commands, now);
        // The members compare the checkpoints of an application.
        demand.is_checkpoint_outdated &= !self.has_application;
        // Log only stays for a peer if the engine has been asked to trim it, and has not.
        let is_held = !self.engine.has_inputs() && self.log.first() < demand.peers_below;
        if !(is_held && self.status.has_others()) {
            demand.peers_below = 0;
        }
        demand
    }

    /// Reports that the running checkpoint did not fit, and that the shell adds its pairs to the
    /// next one, which is due at once.
    pub fn checkpoint_superseded(&mut self) {
        self.checkpoints.schedule.supersede(self.state.applied());
    }

    /// Brings the next checkpoint forward, and trims the log through an index, whatever it is kept
    /// for. The trim never passes the stored checkpoint. Returns whether a turn must follow.
    pub fn make_room(&mut self, urgency: Urgency, trim_through: Index) -> bool {
        let schedule = &mut self.checkpoints.schedule;
        let through = trim_through.min(schedule.stored());
        let trims = through >= self.log.first();
        if trims {
            schedule.reclaim_through(through);
        }
        schedule.hurry(urgency, self.state.applied()) || trims
    }

    /// Reports whether the disk is too full to accept more frames.
    pub fn set_storage_full(&mut self, is_full: bool) {
        if self.admission.set_storage_full(is_full) {
            self.admin.reset_step_down();
        }
    }

    /// Requests a snapshot for a group that lacks the disk space to catch up through the log.
    /// Returns whether the group now waits for a snapshot.
    ///
    /// The flags say whether a full disk blocks the log writes, or the pending checkpoint.
    ///
    /// For a blocked checkpoint, a snapshot helps only if deletes have shrunk the state since it
    /// began. The node normally replaces it with a smaller checkpoint then. With replicated types
    /// (`has_application`) it cannot do that, and only then does it ask for a snapshot.
    pub fn skip_to_snapshot(&mut self, is_log_stuck: bool, is_checkpoint_stuck: bool) -> bool {
        let is_outdated = self.has_application && self.checkpoints.schedule.is_running_outdated();
        let waits = (is_log_stuck || is_checkpoint_stuck && is_outdated)
            && self.condition().is_serving()
            && !self.log.is_installing()
            && self.engine.request_snapshot();
        if waits {
            // Wake the engine, which may be idle, so that it sends the request.
            self.engine.queue(Input::Waiting);
        }
        waits
    }

    /// Sets whether a full disk still accepts the frames of sessions, and those that the state
    /// machine calls [essential](quorate_replicator::StateMachine::is_essential).
    pub const fn allow_essential_frames(&mut self, is_allowed: bool) {
        self.admission.allows_essential = is_allowed;
    }

    /// Makes a checkpoint due if the group has changed, and storing that is cheap. Returns whether
    /// it did. Call this when the node begins to close.
    pub fn checkpoint_before_close(&mut self) -> bool {
        self.can_advance()
            && self.condition().is_serving()
            && self.checkpoints.schedule.request_if_cheap(self.state.applied())
    }

    /// Frees disk space by dropping the older half of the log, regardless of what is retained.
    ///
    /// The next turn trims the entries that the stored checkpoint covers, and starts a checkpoint
    /// for the others. Further calls have no effect until that checkpoint is stored.
    pub fn reclaim_log(&mut self) {
        self.checkpoints.schedule.reclaim(self.state.applied());
    }

    /// Drops the log up to `index`, regardless of what is retained, after a checkpoint covers it.
    ///
    /// Only applied entries are dropped. Call this again if `index` is not applied yet.
    pub fn drop_log_through(&mut self, index: Index) {
        let (applied, schedule) = (self.state.applied(), &mut self.checkpoints.schedule);
        if schedule.stored() < index.min(applied) {
            schedule.request(applied);
        }
        schedule.reclaim_through(index.min(applied));
    }
}
