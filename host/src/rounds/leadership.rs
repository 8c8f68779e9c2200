//! The step of a round that moves leaders: away from a slow or damaged disk, and to one node.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_replicator::{GroupStatus, NodeId};

use super::Rounds;
use crate::disk::room::Shortage;
use crate::peers::disk_speed::SlowDisk;
use crate::peers::network::Network;

impl Rounds {
    /// Judges the [speed of the disk](crate::peers::disk_speed), publishes the result, and gives up
    /// the groups that another node would lead better.
    pub(super) fn check_disk_speed(&mut self) {
        if self.shortages.own != Shortage::None {
            self.disk_speed.excuse();
        }
        let network = self.network.as_ref();
        let has_room = |peer: &NodeId| self.shortages.of_peer(*peer) == Shortage::None;
        let slow = self
            .disk_speed
            .judge(|| network.into_iter().flat_map(Network::alive).filter(has_room).collect());
        let mut status_cache = self.shared.status_cache();
        let mut unfit = status_cache.damaged.clone();
        let mut led = Vec::new();
        if let Some(slow) = slow.as_ref().filter(|slow| !slow.faster.is_empty()) {
            let groups = status_cache.groups().into_iter().enumerate();
            let (abandoned, passed): (Vec<_>, _) = groups
                .filter(|(_, status)| status.leader == Some(self.node))
                .partition(|(_, status)| must_step_down(slow, status));
            unfit.extend(abandoned.into_iter().map(|(group, _)| group));
            led = passed;
        }
        status_cache.set_disk_speed(slow.as_ref(), network.is_some_and(|it| it.may_members_lie));
        let message = status_cache.metrics.slow_disk.clone();
        drop(status_cache);
        match (std::mem::replace(&mut self.is_disk_slow, slow.is_some()), message) {
            (false, Some(message)) => tracing::warn!(node = %self.node, "{message}"),
            (true, None) => tracing::info!(node = %self.node, "the disk is no longer slow"),
            _ => {}
        }
        let successors: &[NodeId] = slow.as_ref().map_or(&[], |slow| &slow.faster);
        for (group, _) in led {
            if successors.iter().any(|to| self.groups[group].core.pass_leadership(*to)) {
                self.schedule.wake(group);
            }
        }
        self.set_unfit(unfit);
    }

    /// Makes the leaders of these groups step down.
    fn set_unfit(&mut self, unfit: BTreeSet<usize>) {
        for group in unfit.symmetric_difference(&self.unfit_to_lead) {
            self.groups[*group].core.storage_stalled(unfit.contains(group));
            self.schedule.wake(*group);
        }
        self.unfit_to_lead = unfit;
    }

    /// Transfers groups to the leader of the first group, if leaders are kept together.
    pub(super) fn gather_leaders(&mut self, now: Duration) {
        for (group, to) in self.leaders.iter_mut().flat_map(|leaders| leaders.take_due(now)) {
            self.groups[group].core.pass_leadership(to);
            self.schedule.wake(group);
        }
    }
}

/// Returns whether a slow leader cannot count on a transfer: its disk hangs although it has tried,
/// or its driver does not report which followers could take over.
fn must_step_down(slow: &SlowDisk, status: &GroupStatus) -> bool {
    slow.hangs || status.peers.iter().all(|peer| peer.lag.is_none())
}
