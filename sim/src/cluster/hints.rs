//! Hints that a process has died: true ones, late ones and false ones. Some deaths give none.

use std::time::Duration;

use quorate_replicator::{NodeId, Role};

use super::Cluster;
use super::event::Event;
use super::swarm::MS;
use crate::violation::{Checked, violation};

/// Draws the hints of a run, with a generator of its own.
#[derive(Debug)]
pub(super) struct Hints {
    rng: fastrand::Rng,
    /// A third of the runs have a transport that gives no hints.
    are_given: bool,
}

impl Hints {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ u64::from_le_bytes(*b"hints..."));
        Self { are_given: rng.u8(..3) > 0, rng }
    }

    /// Returns when one node gets a hint, unless it misses it. A late one may follow a restart.
    fn delay(&mut self, timeout: Duration) -> Option<Duration> {
        let longest = match self.rng.u8(..8) {
            _ if !self.are_given => return None,
            0 => return None,
            1 => 2 * timeout,
            _ => MS * 10,
        };
        Some(longest.mul_f64(self.rng.f64()))
    }
}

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
