//! The end of a run: healing, convergence and the final checks.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use quorate_replicator::{Frame, NodeId, Role, SessionId, ShardKey};

use super::calls::Probe;
use super::event::Event;
use super::quorum::votes::Votes;
use super::swarm::{CONVERGENCE_TIMEOUTS, MS};
use super::{Cluster, forming};
use crate::node::Node;
use crate::state_dump::{dump_state, has_expiring_key};
use crate::violation::{Checked, violation};

/// How long a node waits after a failed export before it begins another.
const EXPORT_PAUSE: Duration = Duration::from_secs(10);

impl Cluster<'_> {
    /// Heals all nodes, or all but a minority, and waits for the cluster to converge.
    pub(super) fn heal(&mut self) -> Checked {
        self.faults_on = false;
        let mut dropping_inbound = Vec::new();
        if self.swarm.heals_majority_only && self.all_are_founded() {
            let few = self.swarm.stays_broken;
            let mut machine_indexes = self.members();
            self.rng.shuffle(&mut machine_indexes);
            // Prefer the leader, whose failure tests the most.
            let leader = self.leader();
            machine_indexes
                .sort_by_key(|machine_index| Some(self.machines[*machine_index].id) != leader);
            let mut gone = BTreeSet::new();
            for machine_index in machine_indexes.into_iter().take(1 + self.rng.usize(..few)) {
                gone.insert(self.machines[machine_index].id);
                if self.votes.as_ref().is_some_and(|votes| !votes.tolerates_failures(&gone)) {
                    break;
                }
                self.machines[machine_index].gone = true;
                if self.rng.bool() {
                    self.log_event(|it| {
                        format!("{} keeps dropping inbound messages", it.machines[machine_index].id)
                    });
                    dropping_inbound.push(machine_index);
                } else {
                    self.log_event(|it| format!("{} stays broken", it.machines[machine_index].id));
                    self.kill(machine_index, None)?;
                }
            }
        }
        self.log_event(|_| "healing".to_owned());
        self.network.heal();
        for machine_index in dropping_inbound {
            let links: Vec<_> =
                (0..self.machines.len()).map(|from| (from, machine_index)).collect();
            self.network.cut(&links, true);
        }
        for machine_index in 0..self.machines.len() {
            let machine = &mut self.machines[machine_index];
            machine.disk.set_capacity(None);
            machine.paused_until = self.now;
            machine.slow_until = self.now;
            let incarnation = machine.incarnation;
            // A power cut clears armed faults.
            let used = machine.is_up() || incarnation > 0 || self.forming.is_some();
            if used && !machine.gone {
                let keep = self.keep();
                self.machines[machine_index].disk.cut_at(u64::MAX);
                // Restart nodes with a corrupt log too, so that they detect the corruption now.
                let machine = &self.machines[machine_index];
                if machine.armed || machine.corrupted || !machine.is_up() {
                    self.kill(machine_index, Some(keep))?;
                    self.restart_after(machine_index, MS, MS * 20);
                }
            }
        }
        self.converge()
    }

    /// Returns whether every node can finish its first start while a minority stays down.
    fn all_are_founded(&self) -> bool {
        self.votes.as_ref().is_none_or(Votes::founds_without_some)
            || self.machines.iter().all(|machine| machine.is_founded)
    }

    /// Runs until the cluster has converged, or reports a violation at the deadline.
    fn converge(&mut self) -> Checked {
        let begun = self.now;
        let timeout = self.swarm.timeout;
        let mut until = begun + self.convergence_time();
        if self.machines.iter().flat_map(|it| &it.node).any(|node| node.has_failed_export) {
            until += EXPORT_PAUSE;
        }
        self.probes.clear();
        self.served.clear();
        for machine_index in 0..self.machines.len() {
            let mut session = [0xfe; 16];
            session[0] = machine_index as u8;
            session[1] = u8::from(self.report.converged_permille > 0);
            let shard = ShardKey::new("sim", "ns0").expect("the shard key is valid");
            let keys = self.call_keys.as_ref();
            let session =
                keys.map_or_else(|| SessionId::new(session), |keys| keys.session(session));
            let frame = Frame::open_session(session, shard);
            self.probes.insert(machine_index, Probe { frame, in_flight: false, done: false });
        }
        while let Err(why) = self.has_converged() {
            if self.now >= until {
                for machine_index in self.members() {
                    self.log_event(|it| {
                        let machine = &it.machines[machine_index];
                        let status = machine.node.as_ref().map(Node::status);
                        format!("final status of {}: {status:?}", machine.id)
                    });
                }
                return violation(format!(
                    "not converged {:?} after healing, with timeouts of {timeout:?}: {why}",
                    self.now - begun
                ));
            }
            self.healed = self.members();
            self.probe()?;
            self.run_for(Self::poll_interval())?;
        }
        let took = (self.now - begun).as_micros() * 1000 / timeout.as_micros();
        self.report.converged_permille = self.report.converged_permille.max(took as u64).max(1);
        self.log_event(|_| format!("converged after {took} permille of an election timeout"));
        Ok(())
    }

    /// Returns the machines that must converge: honest members that are neither wiped nor
    /// permanently broken.
    pub(super) fn members(&self) -> Vec<usize> {
        let (voters, learners) = self.view();
        let members = voters.iter().chain(&learners);
        members
            .filter_map(|node| self.index_of(*node))
            .filter(|machine_index| {
                !self.machines[*machine_index].gone && !self.machines[*machine_index].wiped
            })
            .filter(|machine_index| !self.is_byzantine(*machine_index))
            .collect()
    }

    /// Returns `Ok` if the cluster has converged, and otherwise the reason why not.
    fn has_converged(&self) -> Result<(), String> {
        let members = self.members();
        if members.is_empty() {
            return Err("no member is running".to_owned());
        }
        self.has_formed()?;
        let mut leader: Option<NodeId> = None;
        let mut applied = None;
        for machine_index in &members {
            let machine = &self.machines[*machine_index];
            let id = machine.id;
            let Some(node) = &machine.node else { return Err(format!("{id} is down")) };
            let status = node.status();
            let about =
                || format!("{:?}", (status.role, status.term, status.committed, &status.reason));
            let Some(known) = status.leader else {
                return Err(format!("{id} knows no leader: {}", about()));
            };
            let has_leaders = self.votes.is_none();
            if has_leaders && *leader.get_or_insert(known) != known {
                return Err(format!("{id} follows {known}, others {leader:?}"));
            }
            if has_leaders && (status.role == Role::Leader) != (known == id) {
                return Err(format!("{id} is {:?}, and {known} leads", status.role));
            }
            if *applied.get_or_insert(status.applied) != status.applied {
                return Err(format!("{id} has applied {}, others {applied:?}", status.applied));
            }
            if self.given(*machine_index) != status.applied {
                return Err(format!(
                    "the subscriber at {id} has {} of {}",
                    self.given(*machine_index),
                    status.applied
                ));
            }
            let may_commit = self.swarm.settings.forward || status.role == Role::Leader;
            if may_commit && !self.probes.get(machine_index).is_some_and(|probe| probe.done) {
                return Err(format!("{id} has not committed a fresh write: {}", about()));
            }
            if !self.served.contains(machine_index) {
                return Err(format!("{id} has answered no read: {}", about()));
            }
        }
        match self.clients.iter().find(|client| !client.is_done()) {
            Some(client) => Err(format!("no answer for {}", client.waiting())),
            None => Ok(()),
        }
    }

    /// Runs the final checks and completes the report.
    pub(super) fn final_checks(&mut self) -> Checked {
        self.report.frames = self.oracle.finish()?;
        let before = self.check_same_state()?;
        self.audited()?;
        self.check_idle_expiry()?;
        if self.swarm.last_blackout {
            let quiet_key = self.begin_quiet_key()?;
            self.log_event(|_| "the last blackout".to_owned());
            for machine_index in 0..self.machines.len() {
                if self.machines[machine_index].is_up() {
                    let keep = self.keep();
                    self.kill(machine_index, Some(keep))?;
                    self.restart_after(machine_index, MS, MS * 20);
                }
            }
            self.converge()?;
            // Keys may have expired in the meantime, so compare the nodes only with each other.
            self.check_same_state()?;
            self.check_quiet_key(&quiet_key)?;
            self.converge()?;
            self.oracle.finish()?;
        }
        let oracle = &self.oracle;
        let judged =
            std::mem::take(&mut self.registers).check(|id| oracle.may_have_happened(id))?;
        self.report.judged = judged;
        self.report.watched = self.watcher.finish(&self.machines)?;
        for machine_index in self.members() {
            if let Some(node) = &self.machines[machine_index].node {
                self.oracle.finish_service(node)?;
            }
        }
        self.report.service = self.oracle.checker.coverage();
        self.report.answers = self.clients.iter().map(|client| client.answered).sum();
        self.report.orphans = self.clients.iter().map(|client| client.orphans).sum();
        self.report.terms = self.invariants.terms();
        if let Some(votes) = &self.votes {
            self.report.evidence = votes.evidence;
            self.report.latest_round = votes.latest_round;
            self.report.refused = votes.refused;
            self.report.changed = votes.changed;
            self.report.is_random = votes.changes_schemes();
            self.report.changes = votes.changed.all();
        }
        (self.report.messages, self.report.lost) = (self.network.sent, self.network.lost);
        self.report.virtual_ms = self.now.as_millis() as u64;
        let mut hasher = self.hasher.clone();
        before.hash(&mut hasher);
        self.report.events = hasher.finish();
        Ok(())
    }

    /// Checks that keys and locks expire in an idle group. Clients use TTLs below two seconds.
    fn check_idle_expiry(&mut self) -> Checked {
        let until = self.now + MS * 2000 + self.convergence_time();
        while self.awaits_expiry() {
            if self.now >= until {
                return violation("a key or a lock did not expire in an idle group");
            }
            self.run_for(MS * 100)?;
        }
        Ok(())
    }

    /// Returns whether any member has a key or a lock with a deadline.
    pub(super) fn awaits_expiry(&self) -> bool {
        let members = self.members().into_iter();
        let mut nodes = members.filter_map(|index| self.machines[index].node.as_ref());
        nodes.any(has_expiring_key) || self.oracle.checker.awaits_expiry()
    }

    /// Returns how long a healed cluster may take to converge.
    pub(super) fn convergence_time(&self) -> Duration {
        if self.forming.is_some() {
            return self.swarm.timeout * forming::CONVERGENCE_TIMEOUTS;
        }
        let votes = self.votes.as_ref();
        self.swarm.timeout * votes.map_or(CONVERGENCE_TIMEOUTS, Votes::convergence_timeouts)
    }

    pub(super) fn run_for(&mut self, time: Duration) -> Checked {
        let until = self.now + time;
        self.queue.push(until, Event::Poll);
        while self.now < until {
            self.step()?;
        }
        Ok(())
    }

    /// Audits the log of every validator, or of a random one.
    fn audited(&mut self) -> Checked {
        let mut audited = self.members();
        self.rng.shuffle(&mut audited);
        let Some(votes) = &self.votes else { return Ok(()) };
        if !votes.audits_all() {
            audited.truncate(1);
        }
        for machine_index in audited {
            let machine = &self.machines[machine_index];
            let node = machine.node.as_ref().expect("the cluster has converged");
            match node.history() {
                Ok((mark, log)) => votes.audits(machine.id, mark.as_deref(), &log)?,
                Err(error) => {
                    let id = machine.id;
                    return violation(format!("the log of {id} cannot be read: {error}"));
                }
            }
        }
        Ok(())
    }

    /// Checks that all members have the same keys and values, and returns them.
    fn check_same_state(&self) -> Checked<Vec<String>> {
        let mut first: Option<Vec<String>> = None;
        for machine_index in self.members() {
            let machine = &self.machines[machine_index];
            let node: &Node = machine.node.as_ref().expect("the cluster has converged");
            let state = dump_state(node);
            if first.get_or_insert_with(|| state.clone()) != &state {
                return violation(format!(
                    "the state of {} differs from that of others",
                    machine.id
                ));
            }
        }
        Ok(first.unwrap_or_default())
    }
}
