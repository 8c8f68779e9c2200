//! The last rounds of a node, which begin its closing checkpoints and stop its cores.

use std::time::Duration;

use super::Rounds;

impl Rounds {
    /// Begins the checkpoints that are cheap. The checkpoint thread stores them during the
    /// shutdown.
    pub(super) fn begin_close(&mut self, now: Duration) {
        self.shared.status_cache().closing = true;
        // Only a node on disk has a `Room`.
        let groups = if self.room.is_some() { self.groups.len() } else { 0 };
        for group in 0..groups {
            if self.groups[group].core.checkpoint_before_close() {
                self.turn(now, group);
                // In lockstep, the runtime that would end the job may be gone.
                if self.groups[group].core.is_in_job() && !self.shared.inbox.is_lockstep() {
                    self.closing_jobs.insert(group);
                }
            }
        }
        self.close_unless_jobs_run();
    }

    /// Passes on the closing checkpoint of a group, if its job has just ended.
    pub(super) fn continue_close(&mut self, now: Duration, group: usize) {
        if self.closing_jobs.remove(&group) {
            self.turn(now, group);
            self.close_unless_jobs_run();
        }
    }

    fn close_unless_jobs_run(&mut self) {
        if self.closing_jobs.is_empty() {
            self.ended = Some(Ok(()));
            self.schedule.wake_all();
            for slot in &mut self.groups {
                slot.core.close(&mut slot.effects);
            }
        }
    }
}
