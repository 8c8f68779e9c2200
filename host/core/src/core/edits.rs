//! The core's part in letting the code of an application change between two starts.

use quorate_driver_api::RetainedLog;
use quorate_replicator::application::Application;
use quorate_storage::Index;

use super::HostCore;
use crate::calls::responders::Responders;
use crate::state::other_outcomes::OtherOutcomes;
use crate::state::results::{Past, Recorder, Results};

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

    /// Returns the replicated types of the state machine, if it has any.
    pub fn application(&mut self) -> Option<&dyn Application> {
        Some(self.state.application()?)
    }

    /// Returns the application if it has restored a snapshot since the last call.
    ///
    /// Before the next turn, the shell must check that this build loses none of the fields in that
    /// snapshot.
    pub fn newly_restored(&mut self) -> Option<&dyn Application> {
        std::mem::take(&mut self.is_newly_restored).then_some(())?;
        self.application()
    }

    /// Sets which commands in the log this build may replay, and which results of the previous
    /// build it adopts.
    ///
    /// Call this before the first turn. The shell must then [take the results](Self::take_results)
    /// after each turn.
    pub fn set_past(&mut self, past: Past) {
        // A single node takes no checkpoint during the replay. It could store values that the
        // previous build's results will replace, or that the replay will refuse.
        self.checkpoints.held_until = if self.is_alone() { past.end } else { 0 };
        // `taken_at` waits for a checkpoint, so it stays unset in offline work, which stores none
        // before it hands the state over.
        let taken = past.taken.as_ref().filter(|it| !it.values.is_empty());
        self.taken_at = taken.filter(|_| self.checkpoints.schedule.stores()).map(|it| it.index);
        self.checkpoints.schedule.request(self.taken_at.unwrap_or(0));
        let checkpoint = self.is_alone().then(|| self.checkpoints.on_disk());
        self.state.recorder = Recorder { past: Some(past), checkpoint, recorded: Some(Index::MAX) };
    }

    /// Returns the pending update of the file in which a single node records its results.
    ///
    /// The shell must write `Some(Some(results))` before it sends the answers of this turn.
    /// `Some(None)` means that it must delete the file, because the node now has peers.
    pub fn take_results(&mut self) -> Option<Option<Results>> {
        self.results.take().map(|results| results.map(|it| *it))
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
        self.follow_results();
        if !self.condition().is_serving() {
            self.state.suspect(self.integrity.last_confirmed(), self.state.applied());
        }
    }

    /// Notices the end of the startup replay, and queues updates for `take_results`.
    fn follow_results(&mut self) {
        let (applied, is_alone) = (self.state.applied(), self.is_alone());
        let Recorder { past: Some(past), checkpoint, recorded } = &mut self.state.recorder else {
            return;
        };
        let is_settled =
            self.log.durable() == self.engine.last_seq() && !self.engine.has_deliveries();
        if is_settled && self.status.has_been_ready() {
            // The replay is over. It may have stopped short of `past.end`, because the last entries
            // of the log may never have been decided.
            (past.end, self.checkpoints.held_until) = (past.end.min(applied), 0);
        }
        if self.taken_at.take_if(|index| *index <= self.checkpoints.on_disk()).is_some() {
            self.engine.set_retained_log(RetainedLog { tag_at: &|_| None, may_be_outdated: true });
        }
        *checkpoint = is_alone.then(|| self.checkpoints.on_disk());
        if !is_alone && recorded.take().is_some() {
            self.results = Some(None);
        }
        if let Some(results) = self.state.new_results() {
            self.results = Some(Some(results));
        }
    }
}
