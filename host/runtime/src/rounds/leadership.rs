//! The step of a round that acts on the node's [fitness](crate::fitness). It moves leadership away
//! from a slow, full or corrupt disk, and gathers the leaders of all groups on one node.
//!
//! A *round* is one pass of the node's event loop. The fitness policy judges the disks of this node
//! and its peers. Its *verdict* says whether the node should take writes and keep leading.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_replicator::Event;

use super::Rounds;
use crate::fitness::{DiskCondition, LogSpeed, Verdict};
use crate::peers::network::Network;

impl Rounds {
    /// Decides anew how this node must react to full or slow disks, its own and those of its peers.
    /// Passes any change of that *verdict* on to the status, the peers and the groups.
    pub(super) fn check_fitness(&mut self) {
        let (network, mut status_cache) = (self.network.as_ref(), self.shared.status_cache());
        // The policy asks for the live peers and the lagging peers only if some disk has a problem.
        let look = || (network.map(Network::alive).unwrap_or_default(), status_cache.lagging());
        // `judge` stores the new verdict and returns the previous one.
        let before = self.fitness.judge(status_cache.first_group(), look);
        // `own` is this node's shortage of disk space. `writes` also reflects the shortages of the
        // other voters, and decides whether writes are taken. `log` is the speed of the log.
        let Verdict { own, writes, is_out_of_space, log, .. } = self.fitness.verdict;
        status_cache.set_verdict(&self.fitness.verdict, self.fitness.stall_timeout);
        let message = status_cache.metrics.slow_disk.clone();
        drop(status_cache);
        // Log once when the disk becomes slow, and once when it recovers.
        match (before.log != LogSpeed::Usual, message) {
            (false, Some(message)) => tracing::warn!(node = %self.node, "{message}"),
            _ if before.log != log && log == LogSpeed::Usual => {
                tracing::info!(node = %self.node, "the disk is no longer slow");
            }
            _ => {}
        }
        if let Some(network) = network.filter(|_| own != before.own) {
            DiskCondition::Shortage(own).encode().inspect(|it| network.broadcast(it));
        }
        if is_out_of_space != before.is_out_of_space {
            self.shared.listeners.notify(&Event::Storage { full: is_out_of_space });
        }
        if writes != before.writes {
            let is_full = self.fitness.is_full();
            self.groups.iter_mut().for_each(|slot| slot.core.set_storage_full(is_full));
            self.schedule.wake_all();
        }
        // Keep disk space for a snapshot, and request one if the peers have left this node behind.
        self.follow_verdict_on_space();
        self.hand_over();
    }

    /// Transfers leadership, or steps down, in the groups that another node would lead better.
    ///
    /// To step down, this marks the group as *unfit*: a leader that is unfit gives up its
    /// leadership.
    fn hand_over(&mut self) {
        let Verdict { successors, must_step_down, .. } = &self.fitness.verdict;
        let status_cache = self.shared.status_cache();
        // A group with a corrupt checkpoint cannot send snapshots to followers, so it is always
        // unfit.
        let mut unfit = status_cache.damaged.clone();
        // `successors` lists the better leaders, best first. It is empty if this node should lead.
        let groups = if successors.is_empty() { Vec::new() } else { status_cache.groups() };
        drop(status_cache);
        for (group, status) in groups.iter().enumerate().filter(|it| it.1.leader == Some(self.node))
        {
            // Step down if the problem has lasted too long to wait for a transfer. Also step down
            // if the driver does not track how far its followers lag, because it is then unknown
            // which one could take over. Otherwise transfer to the first successor that is ready.
            if *must_step_down || status.peers.iter().all(|peer| peer.lag.is_none()) {
                unfit.insert(group);
            } else if successors.iter().any(|to| self.groups[group].core.pass_leadership(*to)) {
                self.schedule.wake(group);
            }
        }
        self.set_unfit(unfit);
    }

    /// Makes the leaders of these groups step down.
    fn set_unfit(&mut self, unfit: BTreeSet<usize>) {
        for group in unfit.symmetric_difference(&self.unfit_to_lead) {
            self.groups[*group].core.set_unfit(unfit.contains(group));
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
