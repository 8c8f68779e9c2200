//! The step of a round that acts on the node's [fitness](crate::fitness). It moves leadership away
//! from a slow, full or corrupt disk, and gathers the leaders of all groups on one node.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_replicator::Event;

use super::Rounds;
use crate::fitness::{DiskCondition, LogSpeed, Verdict};
use crate::peers::network::Network;

impl Rounds {
    /// Runs the fitness policy, and reports any change to the status, the peers and the cores.
    pub(super) fn check_fitness(&mut self) {
        let (network, mut status_cache) = (self.network.as_ref(), self.shared.status_cache());
        let look = || (network.map(Network::alive).unwrap_or_default(), status_cache.lagging());
        let before = self.fitness.judge(status_cache.first_group(), look);
        let Verdict { own, writes, is_out_of_space, log, .. } = self.fitness.verdict;
        status_cache.set_verdict(&self.fitness.verdict, self.fitness.stall_timeout);
        let message = status_cache.metrics.slow_disk.clone();
        drop(status_cache);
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
        self.follow_verdict_on_space();
        self.hand_over();
    }

    /// Transfers leadership, or steps down, in the groups that another node would lead better.
    fn hand_over(&mut self) {
        let Verdict { successors, must_step_down, .. } = &self.fitness.verdict;
        let status_cache = self.shared.status_cache();
        let mut unfit = status_cache.damaged.clone();
        let groups = if successors.is_empty() { Vec::new() } else { status_cache.groups() };
        drop(status_cache);
        for (group, status) in groups.iter().enumerate().filter(|it| it.1.leader == Some(self.node))
        {
            // If the driver reports no lag, it is unknown which follower could take over. The
            // leader then steps down instead of choosing a successor.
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
