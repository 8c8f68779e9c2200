//! The core's part in letting the code of an application change between two starts.

use quorate_driver_api::RetainedLog;
use quorate_replicator::application::Edit;
use quorate_storage::Entry;

use super::HostCore;
use crate::calls::responders::Responders;
use crate::state::other_outcomes::OtherOutcomes;

impl<C: Responders> HostCore<C> {
    /// See [`Engine::set_retained_log`](quorate_driver_api::Engine::set_retained_log). Call this
    /// before the first turn.
    pub fn set_retained_log(&mut self, log: RetainedLog<'_>) {
        if !self.condition().awaits_snapshot() && self.state.applied() > 0 {
            self.engine.set_retained_log(log);
        }
    }

    /// For a replay without peers: goes on when the history differs from the recorded one.
    pub const fn tolerate_other_outcomes(&mut self) {
        self.state.departure.is_tolerated = true;
    }

    /// Returns where the history has first differed from the recorded one.
    pub const fn other_outcomes(&self) -> Option<&OtherOutcomes> {
        self.state.departure.first.as_ref()
    }

    /// Returns how this program differs from the checkpoint or the snapshot that was restored since
    /// the last call, if one was. Judge that before the next turn.
    pub fn take_edits(&mut self) -> Option<Vec<Edit>> {
        std::mem::take(&mut self.is_newly_restored).then_some(())?;
        Some(self.state.application()?.edits())
    }

    /// Returns whether an entry may run a step of the application, and adds the edits of the
    /// commands that it activates. Call this before the first turn.
    pub fn preview(&mut self, entry: &Entry, edits: &mut Vec<Edit>) -> bool {
        self.state.preview(entry, edits)
    }

    /// Returns whether this node is the only member.
    pub fn is_alone(&self) -> bool {
        self.status.is_alone()
    }

    /// Runs in each turn, before a checkpoint can begin.
    pub(super) fn follow_application(&mut self) {
        let Some(application) = self.state.application() else { return };
        let is_stored = !self.log.is_volatile();
        self.checkpoints.schedule.is_eager =
            is_stored && self.status.is_alone() && application.would_replay();
        if !self.condition().is_serving() {
            self.state.suspect(self.integrity.last_confirmed(), self.state.applied());
        }
    }
}
