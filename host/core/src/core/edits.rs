//! The core's part in letting the code of an application change between two starts.
//!
//! After a code change, replaying the log could compute other values than the previous build did. A
//! single node has no peer to compare with, so it records its *results*: the values that commands
//! have computed since the last checkpoint. The next build adopts them. The *core* is the replica
//! without I/O; the *shell* calls it once per *turn* of the event loop, and writes the files.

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
        // Clear the flag, and return `None` if it was not set.
        std::mem::take(&mut self.is_newly_restored).then_some(())?;
        self.application()
    }

    /// Sets the plan for the replay at startup, so that changed code cannot alter what acknowledged
    /// commands have done.
    ///
    /// `past` says which commands may run again. It also has the *results*: the values that the
    /// previous build computed and saved. This build adopts them in place of its own.
    ///
    /// Call this before the first turn. The shell must then [take the results](Self::take_results)
    /// after each turn.
    pub fn set_past(&mut self, past: Past) {
        // A single node takes no checkpoint during the replay. Until the replay ends, the state may
        // have values from the new code that the saved results have yet to replace.
        self.checkpoints.held_until = if self.is_alone() { past.end } else { 0 };
        // The log alone cannot reproduce the adopted values, so request a checkpoint at their
        // index, `taken_at`. Skip that if this core stores no checkpoints, as in an offline
        // command.
        let taken = past.taken.as_ref().filter(|it| !it.values.is_empty());
        self.taken_at = taken.filter(|_| self.checkpoints.schedule.stores()).map(|it| it.index);
        self.checkpoints.schedule.request(self.taken_at.unwrap_or(0));
        let checkpoint = self.is_alone().then(|| self.checkpoints.on_disk());
        // An earlier run may have left a results file. `Index::MAX` matches no batch, so that file
        // is rewritten or deleted after the replay.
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

    /// Does the bookkeeping that makes a later code change safe. Call this in each turn of the
    /// event loop, before a checkpoint can begin.
    pub(super) fn follow_application(&mut self) {
        let Some(application) = self.state.application() else { return };
        let is_stored = !self.log.is_volatile();
        // If a restart would run commands again, a single node takes a checkpoint soon after it
        // falls idle ("eager"). A new build then has no old commands to replay.
        self.checkpoints.schedule.is_eager =
            is_stored && self.status.is_alone() && application.would_replay();
        self.follow_results();
        // The replica has stopped serving, perhaps because it differs from its peers. Note which
        // commands ran since the members last agreed, so that the error can name them.
        if !self.condition().is_serving() {
            self.state.suspect(self.integrity.last_confirmed(), self.state.applied());
        }
    }

    /// Queues the next update of the results file for `take_results`, and notices when the replay
    /// at startup has ended.
    ///
    /// In that file, a node without peers saves the values that its commands have computed since
    /// the last checkpoint. After a code change, the new build adopts those values. `past` is the
    /// plan of the replay, and `past.end` is its last index.
    fn follow_results(&mut self) {
        let (applied, is_alone) = (self.state.applied(), self.is_alone());
        let Recorder { past: Some(past), checkpoint, recorded } = &mut self.state.recorder else {
            return;
        };
        // Settled: all log writes are durable, and no decided batch waits to be applied.
        let is_settled =
            self.log.durable() == self.engine.last_seq() && !self.engine.has_deliveries();
        if is_settled && self.status.has_been_ready() {
            // The replay is over. It may have stopped short of `past.end`, because the last entries
            // of the log may never have been decided.
            (past.end, self.checkpoints.held_until) = (past.end.min(applied), 0);
        }
        // Once a checkpoint has the adopted values, tell the engine that replaying the older log
        // may give other values. A new member then gets a snapshot instead.
        if self.taken_at.take_if(|index| *index <= self.checkpoints.on_disk()).is_some() {
            self.engine.set_retained_log(RetainedLog { tag_at: &|_| None, may_be_outdated: true });
        }
        // Only a single node records results. One that has gained peers deletes its file.
        *checkpoint = is_alone.then(|| self.checkpoints.on_disk());
        if !is_alone && recorded.take().is_some() {
            self.results = Some(None);
        }
        if let Some(results) = self.state.new_results() {
            self.results = Some(Some(results));
        }
    }
}
