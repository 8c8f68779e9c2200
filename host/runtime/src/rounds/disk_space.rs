//! Carries out the decisions of the [disk space policy](crate::disk::room).

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Rounds;
use crate::fitness::Shortage;
use crate::threads::workers::CheckpointWork;

impl Rounds {
    /// Divides the disk space again if that is due, records whether the node is short of space, and
    /// retries the log writes that are waiting.
    pub(super) fn check_disk_space(&mut self, now: Duration) {
        let is_log_full = self.backlog.is_disk_full() || self.files.log.is_full();
        let was_roomy = self.fitness.shortage() == Shortage::None;
        if self.room.as_ref().is_some_and(|room| room.is_due(now) || is_log_full && was_roomy) {
            self.share_out_disk(now, is_log_full);
        }
        let is_refusing = self.room.as_ref().is_some_and(|room| room.is_refusing());
        if is_log_full || is_refusing || !was_roomy {
            self.note_shortage(is_log_full, is_refusing);
        }
        if let Err(cause) = self.write() {
            self.fail_all(&cause.to_string());
        }
    }

    /// Records whether the node lacks disk space, and whether the next checkpoints should end that.
    ///
    /// `is_log_full` says that a log write is blocked. `is_refusing` says that the disk space
    /// policy takes no ordinary writes.
    #[cold]
    fn note_shortage(&mut self, is_log_full: bool, is_refusing: bool) {
        // A log that is out of file descriptors looks full too, but no checkpoint helps it.
        let lacks_descriptors = is_log_full && !is_refusing && self.files.log.lacks_descriptors();
        self.shared.status_cache().lacks_descriptors = lacks_descriptors;
        let is_passing = self.room.as_ref().is_some_and(|room| room.actions.checkpoints_suffice);
        self.fitness.set_shortage(match is_log_full || is_refusing {
            false => Shortage::None,
            true if is_passing && !lacks_descriptors => Shortage::Passing,
            true => Shortage::Lasting,
        });
        // Time that the log spends waiting for space must not count as a slow flush.
        if is_log_full {
            self.fitness.flushes.restart_wait(self.fitness.now);
        }
    }

    /// Helps a node with a full disk to catch up from a snapshot. Keeps or frees the space reserved
    /// for receiving one, and requests one once the peers have long continued without this node.
    ///
    /// Replaying the log may never succeed. Suppose that the state grew beyond this node's disk,
    /// and deletes then shrank it. A replay must pass through the largest size, but a snapshot has
    /// only the present state.
    pub(super) fn follow_verdict_on_space(&mut self) {
        // `room` manages the disk space. A node without a disk or a network has nothing to do.
        let (Some(room), Some(network)) = (&mut self.room, &self.network) else { return };
        room.keep_reserve(!self.fitness.verdict.spends_reserve);
        if !self.fitness.verdict.is_left_behind {
            return;
        }
        let is_log_full = self.files.log.is_full();
        for (group, slot) in self.groups.iter_mut().enumerate() {
            // The log is full, and this group has a write that is not durable yet.
            let is_log_stuck = is_log_full && self.fitness.flushes.awaits(group);
            // Unless a snapshot has already arrived, let a blocked group ask its peers for one.
            if !network.has_staged_snapshot(group)
                && slot.core.skip_to_snapshot(is_log_stuck, room.is_checkpoint_stuck(group))
            {
                network.await_snapshot(group);
                self.schedule.wake(group);
            }
        }
    }

    fn share_out_disk(&mut self, now: Duration, is_log_full: bool) {
        let Some(room) = &mut self.room else { return };
        let limit = room.actions.limit;
        let needs_log = self.shared.status_cache().needs_log.clone();
        let is_backup_running = self.shared.log_holds.load(Ordering::SeqCst) > 0;
        let demands = self.groups.iter_mut().map(|slot| slot.core.space_demand(now));
        let space = room.decide(now, demands, &needs_log, is_backup_running);
        self.shared.status_cache().metrics.space = space;
        let actions = &room.actions;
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
        for (group, action) in actions.groups.iter().enumerate() {
            if action.revokes_pins {
                worker.submit(CheckpointWork::RevokePins(group));
            }
            if action.supersedes {
                worker.submit(CheckpointWork::Supersede(group));
            }
        }
        if self.fitness.is_full() && self.shared.inbox.is_lockstep() {
            worker.submit(CheckpointWork::Retry);
        }
    }
}
