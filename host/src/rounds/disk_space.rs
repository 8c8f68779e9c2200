//! The step of a round that performs the decisions of the [room](crate::disk::room).

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Rounds;
use crate::disk::room::Shortage;
use crate::threads::workers::CheckpointWork;

impl Rounds {
    /// Shares out the disk if that is due, tells the cores whether it is full, and retries the
    /// backlog.
    pub(super) fn check_disk_space(&mut self, now: Duration) {
        let is_log_full = self.backlog.is_disk_full() || self.files.log.is_full();
        let was_roomy = self.shortages.own == Shortage::None;
        if self.room.as_ref().is_some_and(|room| room.is_due(now) || is_log_full && was_roomy) {
            self.share_out_disk(now, is_log_full);
        }
        let is_refusing = self.room.as_ref().is_some_and(|room| room.is_refusing());
        if self.shortages.refresh(now) || is_log_full || is_refusing || self.full {
            self.check_shortage(is_log_full, is_refusing);
        }
        if let Err(cause) = self.write() {
            self.fail_all(&cause.to_string());
        }
    }

    /// Reports this node's shortage to its peers, and its own or its quorum's to the cores.
    #[cold]
    fn check_shortage(&mut self, is_log_full: bool, is_refusing: bool) {
        let lacks_descriptors = is_log_full && !is_refusing && self.files.log.lacks_descriptors();
        let is_passing = self.room.as_ref().is_some_and(|room| room.actions.checkpoints_suffice);
        let own = match is_log_full || is_refusing {
            false => Shortage::None,
            true if is_passing && !lacks_descriptors => Shortage::Passing,
            true => Shortage::Lasting,
        };
        if std::mem::replace(&mut self.shortages.own, own) != own {
            self.network.iter().for_each(|network| network.broadcast(&own.encode()));
        }
        let mut status_cache = self.shared.status_cache();
        let of_quorum = self.shortages.of_quorum(self.node, status_cache.first_group());
        let shortage = of_quorum.map_or(own, |(shortage, _)| shortage.max(own));
        let full = shortage != Shortage::None;
        status_cache.awaits_checkpoint = shortage == Shortage::Passing;
        (status_cache.full, status_cache.lacks_descriptors) = (full, lacks_descriptors);
        status_cache.metrics.full_voter = of_quorum.map(|(_, peer)| peer);
        drop(status_cache);
        // Another leader would wait for its checkpoint, too, or have the same quorum.
        let leads_on = own != Shortage::Lasting || of_quorum.is_some();
        if (full, leads_on) != (self.full, self.leads_while_full) {
            (self.full, self.leads_while_full) = (full, leads_on);
            self.schedule.wake_all();
            for slot in &mut self.groups {
                slot.core.storage_full(full, &mut slot.effects);
                slot.core.lead_while_full(leads_on);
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
        if self.full && self.shared.inbox.is_lockstep() {
            worker.submit(CheckpointWork::Retry);
        }
    }
}
