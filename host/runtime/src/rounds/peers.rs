//! The step of a round that concerns the other nodes: their liveness and their addresses.
//!
//! A *round* is one pass of the node's event loop.

use std::time::Duration;

use quorate_driver_api::Input;
use quorate_host_core::MemberList;
use quorate_replicator::NodeId;

use super::Rounds;
use crate::fitness::DiskCondition;
use crate::peers::overflow::Congestion;
use crate::rounds::peer_reports::Report;

impl Rounds {
    /// Notifies the cores if the process was frozen, before any of them reads its clock.
    #[inline]
    pub(super) fn check_freeze(&mut self, now: Duration) {
        let network = self.network.as_mut().filter(|_| self.runtime_time.is_none());
        if let Some(time) = network.and_then(|network| network.frozen_for(now)) {
            tracing::warn!("{} did not run for {time:.1?}; it was paused or blocked", self.node);
            self.groups.iter_mut().for_each(|slot| slot.core.was_frozen(now, time));
            self.schedule.wake_all();
        }
    }

    /// Sends delayed packets and heartbeats, and tells the groups about congested and silent peers.
    pub(super) fn check_peers(&mut self, now: Duration) {
        let Some(network) = &mut self.network else { return };
        // Retry the packets that the transport could not take earlier.
        if network.retry_at().is_some_and(|at| at <= now) {
            for Congestion { group, peer, is_congested } in network.retry(now) {
                self.groups[group].core.set_congested(peer, is_congested);
                self.schedule.wake(group);
            }
        }
        // Send the heartbeats, which also carry this node's stopped groups and disk problems.
        // `tick` returns the peers that now count as dead.
        if network.wake_at() <= now {
            let stopped = self.shared.status_cache().stopped_groups();
            let reports = self.fitness.troubles().filter_map(DiskCondition::encode);
            for gone in network.tick(now, stopped, reports) {
                self.report_peer(gone, Report::Alive(false));
            }
            // With the setting `leaders_together`, one node should lead all groups. Transfer their
            // leadership to the leader of the first group.
            self.gather_leaders(now);
        }
        // An overdue peer has been silent for longer than usual, but does not count as dead yet.
        while let Some(node) = self.network.as_mut().and_then(|network| network.take_overdue(now)) {
            tracing::info!(node = %self.node, peer = %node, "the peer is silent for longer than usual");
            self.report_peer(node, Report::Overdue);
        }
        // `report_peer` does not tell all idle groups about a dead or overdue peer at once, because
        // their elections would all start together. Deliver the delayed reports that are now due.
        for (group, node, report) in self.peer_reports.take(now) {
            self.pass_report(group, node, report);
        }
    }

    /// Handles the transport's hint that a peer has died.
    pub(super) fn peer_gone(&mut self, now: Duration, node: NodeId) {
        if self.network.as_mut().is_some_and(|network| network.admits_hint(node, now)) {
            tracing::info!(node = %self.node, peer = %node, "the peer's process seems to have ended");
            self.report_peer(node, Report::Gone);
        }
    }

    pub(super) fn report_peer(&mut self, node: NodeId, report: Report) {
        self.meter.peer(node, report);
        let (idle, busy): (_, Vec<_>) =
            (0..self.groups.len()).partition(|group| self.is_idle(*group));
        busy.into_iter().for_each(|group| self.pass_report(group, node, report));
        self.peer_reports.add(node, report, idle);
    }

    /// Returns whether news about a peer may reach `group` with a delay. That never holds for the
    /// first group, because clients follow its leader.
    fn is_idle(&self, group: usize) -> bool {
        group > 0 && !self.schedule.is_due(group) && self.groups[group].core.is_idle()
    }

    fn pass_report(&mut self, group: usize, node: NodeId, report: Report) {
        self.schedule.wake(group);
        let core = &mut self.groups[group].core;
        match report {
            Report::Alive(alive) => core.input(Input::Peer { node, alive }),
            Report::Gone => core.peer_gone(node),
            Report::Overdue => core.peer_overdue(node),
        }
    }

    /// Passes the members of all groups to the transport, if any have changed in this round.
    pub(super) fn update_members(&mut self, now: Duration) {
        if let (true, Some(network)) =
            (std::mem::take(&mut self.has_new_members), &mut self.network)
        {
            network.members(now, MemberList::merge(self.groups.iter().map(|slot| &slot.members)));
        }
    }
}
