//! The step of a round that performs the decisions of the [room](crate::room).

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Rounds;
use crate::workers::CheckpointWork;

impl Rounds {
    /// Shares out the disk if that is due, tells the cores whether it is full, and retries the
    /// backlog.
    pub(super) fn check_disk_space(&mut self, now: Duration) {
        let is_log_full = self.backlog.is_disk_full() || self.files.log.is_full();
        if self.room.as_ref().is_some_and(|room| room.is_due(now) || is_log_full && !self.full) {
            self.share_out_disk(now, is_log_full);
        }
        let is_refusing = self.room.as_ref().is_some_and(|room| room.is_refusing());
        let full = is_log_full || is_refusing;
        if full || self.full {
            let lacks_descriptors =
                is_log_full && !is_refusing && self.files.log.lacks_descriptors();
            let awaits_checkpoint = !lacks_descriptors
                && self.room.as_ref().is_some_and(|room| room.actions.checkpoints_suffice);
            let mut status_cache = self.shared.status_cache();
            status_cache.awaits_checkpoint = awaits_checkpoint;
            (status_cache.full, status_cache.lacks_descriptors) = (full, lacks_descriptors);
        }
        if full != self.full {
            self.full = full;
            self.schedule.wake_all();
            for slot in &mut self.groups {
                slot.core.storage_full(full, &mut slot.effects);
            }
        }
        if let Err(cause) = self.write() {
            self.fail_all(&cause);
        }
    }

    fn share_out_disk(&mut self, now: Duration, is_log_full: bool) {
        let Some(room) = &mut self.room else { return };
        let limit = room.actions.limit;
        let needs_log = self.shared.status_cache().needs_log.clone();
        let is_backup_running = self.shared.log_holds.load(Ordering::SeqCst) > 0;
        let claims = self.groups.iter_mut().map(|slot| slot.core.space_claim(now));
        let space = room.decide(now, claims, &needs_log, is_backup_running);
        self.shared.status_cache().metrics.space = space;
        let actions = &room.actions;
        self.shared.is_space_short.store(!actions.groups.is_empty(), Ordering::Relaxed);
        let allows_essential = actions.allows_essential && !self.backlog.is_disk_full();
        self.groups.iter_mut().for_each(|it| it.core.allow_essential_frames(allows_essential));
        for (group, (slot, action)) in self.groups.iter_mut().zip(&actions.groups).enumerate() {
            if slot.core.make_room(action.urgency, action.trim_through) {
                self.schedule.wake(group);
            }
        }
        // A trim requests no flush, and an idle log does not look at its limit.
        if is_log_full || actions.limit.is_short || room.has_excess_spares(limit) {
            self.files.log.maintain(now);
        }
        let Some(worker) = &mut self.checkpoints else { return };
        if !self.shared.counts_pages.swap(actions.counts_pages, Ordering::Relaxed)
            && actions.counts_pages
        {
            worker.submit(CheckpointWork::CountPages);
        }
        for (group, _) in actions.groups.iter().enumerate().filter(|(_, it)| it.supersedes) {
            worker.submit(CheckpointWork::Supersede(group));
        }
        if self.full && self.shared.inbox.is_lockstep() {
            worker.submit(CheckpointWork::Retry);
        }
    }
}
