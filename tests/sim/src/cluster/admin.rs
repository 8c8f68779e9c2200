//! The operator's admin requests, which change members, transfer leadership and replace lost nodes.

use quorate_driver_api::Admin;
use quorate_replicator::{AdminError, MemberChange, MemberRole, NodeId, Role};

use super::Cluster;
use super::event::Event;
use super::machine::Machine;
use super::swarm::MS;
use crate::violation::{Checked, violation};

/// The maximum number of voters to which the operator grows the group.
const VOTERS_MAX: usize = 5;

impl Cluster<'_> {
    /// Returns the newest voters and learners.
    pub(super) fn view(&self) -> (Vec<NodeId>, Vec<NodeId>) {
        let (_, voters, learners) = &self.operator.members;
        (voters.clone(), learners.clone())
    }

    /// Returns the node that claims to lead in the highest term, or the proposer that an honest
    /// validator reports.
    pub(super) fn leader(&self) -> Option<NodeId> {
        if self.votes.is_some() {
            let all = self.machines.iter().filter(|machine| machine.lies.is_none());
            return all.filter_map(|machine| machine.node.as_ref()?.status().leader).next();
        }
        let leads = |machine: &&Machine| {
            machine.node.as_ref().is_some_and(|node| node.status().role == Role::Leader)
        };
        let leaders = self.machines.iter().filter(leads);
        leaders
            .max_by_key(|machine| machine.node.as_ref().map(|it| it.status().term))
            .map(|it| it.id)
    }

    /// Returns whether the cluster can tolerate the permanent loss of this voter's disk.
    pub(super) fn may_wipe(&self, node: NodeId) -> bool {
        if let Some(votes) = &self.votes {
            return votes.may_lose(node)
                && self.machines.iter().all(|machine| !machine.is_damaged());
        }
        let (voters, learners) = self.view();
        self.swarm.operator_interval.is_some()
            && self.operator.change.is_none()
            && self.operator.unsettled.is_none()
            && voters.len() >= 3
            && voters.contains(&node)
            && (learners.is_empty() || self.forming.is_some())
            && self.invariants.newest > 0
            && self.machines.iter().all(|machine| !machine.wiped && !machine.is_damaged())
    }

    /// Sends a random admin request and schedules the next one.
    pub(super) fn operate(&mut self) -> Checked {
        let (Some(every), true) = (self.swarm.operator_interval, self.faults_on) else {
            return Ok(());
        };
        let next = self.draw(every / 2, every * 3 / 2);
        self.plan(next, Event::Operator);
        if self.votes.is_some() {
            return self.approve();
        }
        let (voters, learners) = self.view();
        let admin = match self.rng.u8(..10) {
            0 => Some(Admin::StepDown),
            1 => Some(Admin::Campaign),
            2..4 => {
                let target = voters.get(self.rng.usize(..voters.len().max(1)));
                target.map(|target| Admin::Transfer(*target))
            }
            _ if self.forming.is_some() => None,
            _ => self.next_change(&voters, &learners)?.map(Admin::Change),
        };
        let Some(admin) = admin else { return Ok(()) };
        let leader = self.leader().and_then(|leader| self.index_of(leader));
        let up: Vec<_> = (0..self.machines.len())
            .filter(|machine_index| {
                self.machines[*machine_index].runs(self.now) && !self.machines[*machine_index].wiped
            })
            .collect();
        let Some(any) = up.get(self.rng.usize(..up.len().max(1))).copied() else { return Ok(()) };
        let leader = leader.filter(|machine_index| self.machines[*machine_index].runs(self.now));
        let machine_index = if admin == Admin::StepDown { leader.unwrap_or(any) } else { any };
        let call = self.call();
        let is_change = matches!(admin, Admin::Change(_));
        if is_change {
            self.operator.change = Some(call);
            if let Admin::Change(change) = &admin {
                self.operator.asked = Some(change.clone());
            }
        }
        self.log_event(|it| format!("operator at {}: {admin:?}", it.machines[machine_index].id));
        let within = self.swarm.timeout * 4;
        let machine = &mut self.machines[machine_index];
        machine.calls.insert(call);
        let incarnation = machine.incarnation;
        self.with(machine_index, incarnation, |node, now| node.admin(admin, now + within, call))
    }

    /// Returns a valid membership change, and starts the joining machine if there is one.
    fn next_change(
        &mut self,
        voters: &[NodeId],
        learners: &[NodeId],
    ) -> Checked<Option<MemberChange>> {
        let corrupted = self.machines.iter().any(|machine| machine.is_damaged());
        if self.operator.change.is_some() || voters.is_empty() || corrupted {
            return Ok(None);
        }
        if self.operator.unsettled.is_some() {
            return Ok(self.operator.unsettled.clone());
        }
        let members: Vec<NodeId> = voters.iter().chain(learners).copied().collect();
        // Remove a node that lost its disk before making any other change.
        if let Some(lost) = self.machines.iter_mut().find(|machine| machine.wiped) {
            if members.contains(&lost.id) {
                return Ok(Some(MemberChange::Remove { node: lost.id }));
            }
            lost.wiped = false;
        }
        let spare = (0..self.machines.len())
            .filter(|machine_index| !members.contains(&self.machines[*machine_index].id))
            .collect::<Vec<_>>();
        let any = voters.get(self.rng.usize(..voters.len().max(1))).copied();
        let change = match self.rng.u8(..10) {
            0..4 if !spare.is_empty() && voters.len() < VOTERS_MAX => {
                let machine_index = spare[self.rng.usize(..spare.len())];
                self.prepare(machine_index)?;
                let node = self.machines[machine_index].id;
                let role =
                    if self.rng.u8(..3) > 0 { MemberRole::Voter } else { MemberRole::Learner };
                Some(MemberChange::Add { node, address: format!("{node}"), role })
            }
            4..6 if !learners.is_empty() => {
                let node = learners[self.rng.usize(..learners.len())];
                Some(MemberChange::Promote { node })
            }
            6..8 if voters.len() > 1 => any.map(|node| MemberChange::Remove { node }),
            8..10 if !spare.is_empty() => {
                let machine_index = spare[self.rng.usize(..spare.len())];
                self.prepare(machine_index)?;
                let new = self.machines[machine_index].id;
                any.map(|old| MemberChange::Replace { old, new, address: format!("{new}") })
            }
            _ => None,
        };
        Ok(change)
    }

    /// Starts a non-member with an empty disk, ready to be added.
    fn prepare(&mut self, machine_index: usize) -> Checked {
        if self.machines[machine_index].is_up() && self.machines[machine_index].copies_nothing() {
            return Ok(());
        }
        self.kill(machine_index, None)?;
        self.machines[machine_index].replace_disk(&mut self.rng);
        // Configure the node to join. If all founders returned with empty disks and their original
        // configuration, they would start a new group.
        self.machines[machine_index].founders = self.view().0;
        self.log_event(|it| format!("{} gets an empty disk", it.machines[machine_index].id));
        self.start(machine_index)
    }

    /// Checks the answer to an admin request.
    pub(super) fn operated(
        &mut self,
        machine_index: usize,
        call: u64,
        answer: &Result<(), AdminError>,
    ) -> Checked {
        self.log_event(|it| format!("operator at {}: {answer:?}", it.machines[machine_index].id));
        if self.operator.change != Some(call) {
            return Ok(());
        }
        self.operator.change = None;
        match answer {
            Ok(()) => {
                // A removed node may be shut down now, so a majority must know of the change.
                let voters = self.view().0;
                let knows = |node: &&NodeId| {
                    self.machine_of(**node).is_some_and(|it| it.voters.contains(&voters))
                };
                let is_known = 2 * voters.iter().filter(knows).count() > voters.len();
                if self.operator.unsettled.is_none() && !is_known {
                    return violation(format!(
                        "a membership change was confirmed before a majority of {voters:?} knew \
                         of it"
                    ));
                }
                self.report.changes += 1;
                self.operator.unsettled = None;
            }
            Err(
                AdminError::Unfinished { .. } | AdminError::Faulted { .. } | AdminError::Closed,
            ) => {
                self.operator.unsettled = self.operator.asked.take();
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Handles an admin request that will never be answered.
    pub(super) fn operator_lost(&mut self, call: u64) {
        if self.operator.change == Some(call) {
            self.operator.change = None;
            self.operator.unsettled = self.operator.asked.take();
        }
    }

    /// Returns the interval between convergence checks.
    pub(super) const fn poll_interval() -> std::time::Duration {
        MS.saturating_mul(20)
    }
}
