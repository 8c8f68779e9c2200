//! A Raft cluster that forms and heals itself: the nodes run the rules that a secret turns on.
//!
//! Partitions and a lost disk hit the founding, further machines join at any time, and a node that
//! loses its disk must return by itself. A second cluster breaks the usual invariants, such as that
//! of one leader for each term.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_driver_api::Admin;
use quorate_driver_raft::forming::{AddressBook, Healer, Introduction, Newcomer, RequestedRole};
use quorate_replicator::{MemberChange, NodeId};
use quorate_storage::DataDir;

use super::Cluster;
use super::event::{Event, OngoingFault};
use super::invariants::Invariants;
use super::sites::{Forming, Process};
use super::swarm::MS;
use crate::violation::{Checked, violation};

/// Replaces the usual limit, because several nodes may have to join, one after the other.
pub(super) const CONVERGENCE_TIMEOUTS: u32 = 60;

/// How long a member must be silent before it is replaced, in election timeouts.
const SILENCE_TIMEOUTS: u32 = 2;

fn address(machine_index: usize) -> String {
    format!("m{machine_index}:1")
}

impl Cluster<'_> {
    fn forming(&mut self) -> &mut Forming {
        self.forming.as_mut().expect("only a cluster that forms itself has these events")
    }

    /// Plans the faults of the founding, and the starts of the further machines.
    pub(super) fn begin_forming(&mut self) {
        if self.forming.is_none() {
            return;
        }
        let (nodes, timeout) = (self.machines.len(), self.swarm.timeout);
        for _ in 0..self.rng.usize(..3) {
            let side: Vec<_> = (0..nodes).map(|_| self.rng.bool()).collect();
            let links = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
            let links: Vec<_> = links.filter(|(from, to)| side[*from] != side[*to]).collect();
            self.network.cut(&links, true);
            let lasts = self.draw(timeout / 4, timeout * 4);
            self.plan(lasts, Event::Over(OngoingFault::Cut(links)));
        }
        if self.rng.u8(..3) == 0 {
            let (after, founder) =
                (self.draw(MS, timeout * 3), self.rng.usize(..self.swarm.founders));
            self.plan(after, Event::EarlyWipe(founder));
        }
        for machine_index in self.swarm.founders..nodes {
            self.restart_after(machine_index, MS, self.swarm.fault_phase / 2);
        }
    }

    pub(super) fn wipe_early(&mut self, machine_index: usize) -> Checked {
        if self.faults_on && self.invariants.newest == 0 {
            self.log_event(|_| format!("founder {} loses its disk", address(machine_index)));
            self.forming().was_wiped_early = true;
            self.kill(machine_index, None)?;
            self.lose(machine_index);
        }
        Ok(())
    }

    /// Starts a process without a node, if the machine has no data directory and no id for one.
    pub(super) fn begins_as_newcomer(&mut self, machine_index: usize) -> bool {
        let Some(forming) = &mut self.forming else { return false };
        let (site, machine) =
            (&mut forming.sites[machine_index], &mut self.machines[machine_index]);
        let is_empty = DataDir::peek(&machine.disk).is_ok_and(|found| found.is_none());
        if std::mem::take(&mut site.is_enrolled) || !is_empty {
            return false;
        }
        (site.book, machine.id) = (AddressBook::default(), NodeId::new(0));
        machine.incarnation += 1;
        self.begin_process(machine_index);
        true
    }

    /// Begins the introductions of a process that has just started.
    pub(super) fn begin_process(&mut self, machine_index: usize) {
        let Some(forming) = &mut self.forming else { return };
        let (site, machine) =
            (&mut forming.sites[machine_index], &mut self.machines[machine_index]);
        let node = machine.is_up().then_some(machine.id);
        let (process, role, incarnation) = (self.rng.u64(..), site.role, machine.incarnation);
        let own = Introduction { process, node, role, groups: (1, 0), ..Introduction::default() };
        let founders = (0..self.swarm.founders).map(address).collect();
        let newcomer = node.is_none().then(|| Newcomer::new(own.clone(), founders));
        if let Some(node) = node {
            site.book.set_own(node, &address(machine_index));
            machine.peers =
                site.book.iter().map(|(peer, _)| peer).filter(|it| *it != node).collect();
        }
        let (healer, answers) =
            (Healer::new(self.swarm.timeout * SILENCE_TIMEOUTS), BTreeMap::new());
        site.process = Some(Process { incarnation, own, newcomer, healer, answers, call: 0 });
        self.plan(Duration::ZERO, Event::Introduce { machine_index, incarnation });
    }

    /// Returns the process of a machine, unless it has ended or is paused.
    fn process(&mut self, machine_index: usize) -> Option<&mut Process> {
        let machine = &self.machines[machine_index];
        let process = self.forming.as_mut()?.sites[machine_index].process.as_mut()?;
        (process.incarnation == machine.incarnation && machine.paused_until <= self.now)
            .then_some(process)
    }

    fn are_linked(&self, one: usize, other: usize) -> bool {
        one == other || self.network.passes(one, other) && self.network.passes(other, one)
    }

    /// Returns the nodes to which a machine is connected, with its own.
    fn connected(&self, machine_index: usize) -> BTreeSet<NodeId> {
        let is_connected = |other: &usize| {
            self.machines[*other].runs(self.now)
                && self.are_linked(machine_index, *other)
                && (*other == machine_index || self.are_peers(machine_index, *other))
        };
        (0..self.machines.len()).filter(is_connected).map(|it| self.machines[it].id).collect()
    }

    fn introduction(&mut self, machine_index: usize) -> Option<Introduction> {
        let own = self.process(machine_index)?.own.clone();
        let Some(node) = &self.machines[machine_index].node else { return Some(own) };
        let (groups, connected) = ([node.status()], self.connected(machine_index));
        let own = Introduction { dialled: Some(connected.clone()), ..own };
        Some(own.with_state(&groups, connected, &self.forming().sites[machine_index].book))
    }

    fn hear(&mut self, machine_index: usize, theirs: &Introduction) {
        let machine = &mut self.machines[machine_index];
        let site = &mut self.forming.as_mut().expect("it forms itself").sites[machine_index];
        let process = site.process.as_mut().expect("the process runs");
        let Some(status) = machine.node.as_ref().map(|node| node.status()) else {
            return process.newcomer.iter_mut().for_each(|newcomer| newcomer.hear(theirs));
        };
        process.healer.hear(machine.local(self.now), theirs);
        site.book.merge(Some(machine.id), &theirs.addresses);
        for peer in theirs.peers_for(&status) {
            if peer != machine.id && !machine.peers.contains(&peer) {
                machine.peers.push(peer);
            }
        }
    }

    /// Introduces a process to the founders and to all nodes that it knows. It gets the answers
    /// later, so they may be outdated by then.
    pub(super) fn introduce(&mut self, machine_index: usize, incarnation: u32) {
        if self.machines[machine_index].incarnation != incarnation {
            return;
        }
        let own = self.introduction(machine_index).expect("the process runs");
        let mut answers = BTreeMap::new();
        for other in 0..self.machines.len() {
            let book = &self.forming().sites[machine_index].book;
            let is_known = book.iter().any(|(_, known)| known == address(other));
            if other < self.swarm.founders || is_known {
                let answer =
                    self.introduction(other).filter(|_| self.are_linked(machine_index, other));
                answer.iter().for_each(|_| self.hear(other, &own));
                answers.insert(address(other), answer.ok_or_else(|| "no answer".into()));
            }
        }
        self.process(machine_index).expect("the process runs").answers = answers;
        let delay = self.draw(MS, self.swarm.timeout / 2);
        self.plan(delay, Event::Introduced { machine_index, incarnation });
    }

    /// Lets a newcomer decide, or a leader change the members.
    pub(super) fn introduced(&mut self, machine_index: usize, incarnation: u32) -> Checked {
        if self.machines[machine_index].incarnation != incarnation {
            return Ok(());
        }
        self.plan(self.swarm.timeout / 4, Event::Introduce { machine_index, incarnation });
        let answers = std::mem::take(&mut self.process(machine_index).expect("it runs").answers);
        answers.values().flatten().for_each(|answer| self.hear(machine_index, answer));
        self.note_losses();
        if self.machines[machine_index].is_up() {
            self.change_members(machine_index, incarnation)?;
            return self.help_founding(machine_index);
        }
        let mut random = fastrand::Rng::with_seed(self.rng.u64(..));
        let newcomer = self.process(machine_index).and_then(|process| process.newcomer.as_ref());
        // The permit never expires, which is the harder case.
        let decided = newcomer.expect("it has no node").decide(&answers, true, &mut random);
        let Ok(enrolment) = decided else { return Ok(()) };
        self.log_event(|_| format!("{} enrols: {enrolment:?}", address(machine_index)));
        let machine = &mut self.machines[machine_index];
        (machine.id, machine.founders) = (enrolment.node, enrolment.founders);
        let forming = self.forming();
        forming.machines.insert(enrolment.node, machine_index);
        let site = &mut forming.sites[machine_index];
        (site.book, site.is_enrolled) = (enrolment.addresses, true);
        self.start(machine_index)
    }

    /// Notes which machines have made good the loss of their disk.
    fn note_losses(&mut self) {
        let (voters, learners) = self.view();
        // Until the voters know of a replacement, they need a majority of the old voters, too.
        let known = voters.iter().filter_map(|voter| Some(&self.machine_of(*voter)?.voters[0]));
        let listed: Vec<_> = known.flatten().chain(&voters).chain(&learners).copied().collect();
        let forming = self.forming.as_ref().expect("it forms itself");
        for (index, machine) in self.machines.iter_mut().enumerate() {
            let is_lost =
                |id: &NodeId| *id != machine.id && forming.machines.get(id) == Some(&index);
            let is_member = machine.node.as_ref().is_some_and(|it| !it.status().members.is_empty());
            machine.wiped &= !is_member || listed.iter().any(is_lost);
        }
    }

    fn change_members(&mut self, machine_index: usize, incarnation: u32) -> Checked {
        let (connected, call) = (self.connected(machine_index), self.call());
        let machine = &self.machines[machine_index];
        let groups = [machine.node.as_ref().expect("the node runs").status()];
        let site = &mut self.forming.as_mut().expect("it forms itself").sites[machine_index];
        let process = site.process.as_mut().expect("the process runs");
        if machine.calls.contains(&process.call) {
            return Ok(());
        }
        let planned = process.healer.plan(machine.local(self.now), &groups, &connected, &site.book);
        let Some((_, change)) = planned else { return Ok(()) };
        process.call = call;
        self.log_event(|it| format!("{} heals: {change}", it.machines[machine_index].id));
        if let MemberChange::Replace { old, .. } | MemberChange::Remove { node: old } = change {
            if connected.contains(&old) {
                return violation(format!("the leader wants to {change}, although {old} answers"));
            }
            self.forming().given_up.insert(old);
        }
        self.report.changes += 1;
        self.machines[machine_index].calls.insert(call);
        let within = self.swarm.timeout * 4;
        self.with(machine_index, incarnation, |node, now| {
            node.admin(Admin::Change(change), now + within, call)
        })
    }

    /// Does what the messages ask of an operator after a disk was lost during the founding: empties
    /// a founder that the cluster does not know, or all founders if nothing was ever decided.
    fn help_founding(&mut self, machine_index: usize) -> Checked {
        let node = self.machines[machine_index].node.as_ref();
        let reason = node.and_then(|node| node.status().reason).unwrap_or_default();
        let is_stuck =
            reason.contains("original directory") || reason.contains("different data directory");
        if self.faults_on || !self.forming().was_wiped_early || !is_stuck {
            return Ok(());
        }
        let emptied = match self.invariants.newest {
            0 => 0..self.machines.len(),
            _ if self.machines[machine_index].wiped => machine_index..machine_index + 1,
            _ => return Ok(()),
        };
        self.log_event(|_| format!("the operator empties the machines {emptied:?}"));
        if self.invariants.newest == 0 {
            (self.invariants, self.operator.members) = (Invariants::default(), Default::default());
        }
        for machine_index in emptied {
            self.kill(machine_index, None)?;
            self.lose(machine_index);
        }
        Ok(())
    }

    /// Checks that each machine has the role that it asks for, and that no lost disk is a member.
    pub(super) fn has_formed(&self) -> Result<(), String> {
        let Some(forming) = &self.forming else { return Ok(()) };
        let (voters, learners) = self.view();
        for (index, (machine, site)) in self.machines.iter().zip(&forming.sites).enumerate() {
            let id = &machine.id;
            let may_learn = site.role != RequestedRole::Voter && learners.contains(id);
            let has_role = voters.contains(id) || may_learn || forming.given_up.contains(id);
            if machine.wiped || !machine.is_up() || !has_role {
                return Err(format!(
                    "{id} at {} lacks its role in {voters:?}, {learners:?}",
                    address(index)
                ));
            }
        }
        match voters.len() < self.swarm.founders {
            true => Err(format!("only {voters:?} vote")),
            false => Ok(()),
        }
    }
}
