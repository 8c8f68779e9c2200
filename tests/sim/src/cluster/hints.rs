//! Hints that a process has died: true ones, late ones and false ones. Some deaths give none.

use quorate_replicator::{NodeId, Role};

use super::Cluster;
use super::event::Event;
use crate::violation::{Checked, violation};

impl Cluster<'_> {
    /// Plans the hints of the other nodes about a machine, whether or not its process has died.
    pub(super) fn plan_hints(&mut self, about: usize) {
        let peer = self.machines[about].id;
        for to in (0..self.machines.len()).filter(|to| *to != about) {
            if let Some(delay) = self.death_hints.delay(self.swarm.timeout) {
                self.plan(delay, Event::Hint { to, peer });
            }
        }
    }

    /// Accompanies some faults with false hints, as the restart of a proxy causes them.
    pub(super) fn plan_false_hints(&mut self) {
        let rng = &mut self.death_hints.rng;
        if self.faults_on && rng.u8(..4) == 0 {
            let about = rng.usize(..self.machines.len());
            self.plan_hints(about);
        }
    }

    pub(super) fn hint(&mut self, to: usize, peer: NodeId) -> Checked {
        let machine = &mut self.machines[to];
        let (local, incarnation) = (machine.local(self.now), machine.incarnation);
        if !machine.is_up() || !machine.liveness.admits_hint(peer, local) {
            return Ok(());
        }
        self.log_event(|it| format!("{} gets a hint that {peer} has died", it.machines[to].id));
        self.with(to, incarnation, |node, _| node.peer_gone(peer))
    }

    /// Checks that false hints at a minority of a healthy cluster do not unseat its leader.
    pub(super) fn check_false_hints(&mut self) -> Checked {
        if self.votes.is_some() || !self.death_hints.are_given || self.short.is_some() {
            return Ok(());
        }
        // The hints of the last faults arrive, and all followers hear the leader again.
        self.run_for(3 * self.swarm.timeout)?;
        let status = |it: &Self, index: usize| Some(it.machines[index].node.as_ref()?.status());
        let members = self.members();
        let statuses: Vec<_> = members.iter().filter_map(|index| status(self, *index)).collect();
        let Some(before) = statuses.iter().find(|it| it.role == Role::Leader) else {
            return Ok(());
        };
        let is_healthy = statuses.len() == before.members.len() + before.learners.len()
            && statuses.iter().all(|it| it.leader == before.leader);
        let Some(leader) = before.leader.filter(|_| is_healthy) else { return Ok(()) };
        let followers = members.iter().filter(|index| self.machines[**index].id != leader);
        let minority: Vec<_> = followers.copied().take(before.members.len() / 2).collect();
        minority.into_iter().try_for_each(|follower| self.hint(follower, leader))?;
        self.run_for(self.swarm.timeout / 2)?;
        match members
            .iter()
            .filter_map(|index| status(self, *index))
            .find(|it| it.term > before.term)
        {
            Some(after) => violation(format!(
                "false hints at a minority raised the term from {} to {}",
                before.term, after.term
            )),
            None => Ok(()),
        }
    }
}
