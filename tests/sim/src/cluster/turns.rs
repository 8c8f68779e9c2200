//! Runs a node's turn, then checks its output, sends its messages and schedules its I/O.

use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use quorate_driver_api::Input;
use quorate_driver_quorum::simulation::awaits_confirmation;
use quorate_host_core::{Packet, Sent};
use quorate_replicator::{Channel, LogTime, NodeId, Position};
use quorate_storage::Tag;

use super::Cluster;
use super::event::Event;
use super::machine::Machine;
use super::quorum::DRIFT_MS;
use super::quorum::votes::Votes;
use super::swarm::MS;
use super::watched::Observation;
use crate::lies;
use crate::node::GROUP;
use crate::violation::{Checked, violation};

impl Cluster<'_> {
    /// Runs a node's turn and processes all of its output.
    pub(super) fn after(&mut self, machine_index: usize) -> Checked {
        loop {
            let machine = &mut self.machines[machine_index];
            let local = machine.local(self.now);
            let Some(node) = &mut machine.node else { return Ok(()) };
            node.set_calendar(self.now);
            node.turn(local);
            let node_events = std::mem::take(&mut node.node_events);
            self.check_observations(machine_index)?;
            self.applied(machine_index)?;
            let mut again = false;
            for event in node_events {
                again |= self.handle_event(machine_index, event)?;
            }
            if !again {
                break;
            }
        }
        self.ship(machine_index)?;
        self.arm(machine_index)?;
        self.check_node(machine_index)
    }

    /// Checks the actions that the engine took during its turn.
    pub(super) fn check_observations(&mut self, machine_index: usize) -> Checked {
        let observations = Arc::clone(&self.machines[machine_index].observations);
        let mut observations = observations.lock();
        let id = self.machines[machine_index].id;
        for seen in observations.drain(..) {
            match seen {
                Observation::Leads { term } => {
                    self.log_event(|_| format!("{id} leads in term {term}"));
                    self.invariants.leads(id, term)?;
                    if let Some(node) = &self.machines[machine_index].node {
                        self.invariants.is_complete(id, term, &node.copies.written_out())?;
                    }
                    // A leader persisted its own vote before the other voters could grant theirs.
                    let machine = &mut self.machines[machine_index];
                    if machine.voters[0].len() > 1 {
                        machine.led = machine.led.max(term);
                    }
                }
                // Validators' log time is checked against total elapsed time instead, in
                // `check_node`.
                Observation::Placed(_) if self.votes.is_some() => {}
                Observation::Placed(placed) => self.invariants.placed(placed, self.latest_clock()),
                Observation::Delivered { entry, mark, .. } if self.votes.is_some() => {
                    // The delivery may be waiting for the node's own vote to become durable, so
                    // count the entry as decided only once it is applied.
                    self.machines[machine_index].delivered.push_back((entry, mark));
                }
                Observation::Delivered { entry, leads, .. } => {
                    let (index, tag) = (entry.index, entry.tag);
                    if self.invariants.delivered(id, index, tag, leads)? {
                        self.check_durable_on_quorum(machine_index, index, tag)?;
                        self.invariants.check_log_time(&entry)?;
                    }
                }
                Observation::Evidence(evidence) => {
                    if let Some(votes) = &mut self.votes {
                        votes.found(id, &evidence)?;
                    }
                }
                Observation::Counted { index, term } => {
                    self.check_commit_term(machine_index, index, term)?
                }
                Observation::SentTooEarly { term } => {
                    return violation(format!(
                        "{id} sends a message of term {term} that does not wait for its vote to \
                         be durable"
                    ));
                }
                Observation::Installed { index, mark } => {
                    self.log_event(|_| format!("{id} installs a snapshot at {index}"));
                    if let Some(votes) =
                        self.votes.as_ref().filter(|_| index <= self.invariants.newest)
                    {
                        votes.check_mark(id, index, &mark)?;
                    }
                }
                Observation::Members { index, voters, learners } => {
                    self.operator.learns(index, &voters, learners);
                    let known = &mut self.machines[machine_index].voters;
                    if known[0] != voters {
                        known[1] = std::mem::replace(&mut known[0], voters.clone());
                        self.log_event(|_| format!("{id} reports voters {voters:?}"));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks the delivered entries that a validator has now applied.
    pub(super) fn applied(&mut self, machine_index: usize) -> Checked {
        let machine = &mut self.machines[machine_index];
        let (id, applied) = match &machine.node {
            Some(node) => (machine.id, node.status().applied),
            None => return Ok(()),
        };
        while let Some((entry, mark)) =
            self.machines[machine_index].delivered.pop_front_if(|(entry, _)| entry.index <= applied)
        {
            if self.invariants.delivered(id, entry.index, entry.tag, None)? {
                self.check_durable_on_quorum(machine_index, entry.index, entry.tag)?;
                let pick = self.rng.u64(..);
                if let Some(votes) = &mut self.votes {
                    votes.delivered(&entry, &mark, pick)?;
                }
            }
            if let Some(votes) = &self.votes {
                votes.check_mark(id, entry.index, &mark)?;
            }
        }
        Ok(())
    }

    /// Checks Raft 5.4.2: a leader counts replicas only for entries of its own term, which commit
    /// earlier entries indirectly.
    fn check_commit_term(&self, machine_index: usize, index: u64, term: u64) -> Checked {
        // A candidate can learn of an earlier commit from the vote that elects it.
        if self.invariants.was_decided_before(index, term) {
            return Ok(());
        }
        let machine = &self.machines[machine_index];
        let tag = machine.node.as_ref().and_then(|node| node.copies.tag(index));
        match tag.zip(self.term_of).and_then(|(tag, term_of)| term_of(tag)) {
            Some(earlier) if earlier < term && machine.voters[0].len() > 1 => violation(format!(
                "{} leads in term {term} and committed {index} from term {earlier} by counting \
                 replicas",
                machine.id
            )),
            _ => Ok(()),
        }
    }

    /// Checks that a decided entry is durable on a quorum. During a membership change, a majority
    /// of either the old or the new voters suffices.
    pub(super) fn check_durable_on_quorum(
        &self,
        machine_index: usize,
        index: u64,
        tag: Tag,
    ) -> Checked {
        if let Some(votes) = &self.votes {
            let has = |machine: &&Machine| machine.lies.is_none() && machine.has(index, tag);
            let holders = self.machines.iter().filter(has).map(|machine| machine.id);
            if votes.is_quorum(index, holders) {
                return Ok(());
            }
            let id = self.machines[machine_index].id;
            return violation(format!("{id} decided {index} before it was durable on a quorum"));
        }
        let is_majority = |voters: &Vec<NodeId>| {
            let has =
                |voter: &&NodeId| self.machine_of(**voter).is_some_and(|it| it.has(index, tag));
            !voters.is_empty() && 2 * voters.iter().filter(has).count() > voters.len()
        };
        if self.machines[machine_index].voters.iter().any(is_majority) {
            return Ok(());
        }
        let [voters, before] = &self.machines[machine_index].voters;
        violation(format!(
            "{} decided {index} before it was durable on a majority of {voters:?} or {before:?}",
            self.machines[machine_index].id
        ))
    }

    pub(super) fn machine_of(&self, node: NodeId) -> Option<&Machine> {
        self.machines.get(self.index_of(node)?)
    }

    pub(super) fn index_of(&self, node: NodeId) -> Option<usize> {
        if let Some(forming) = &self.forming {
            return forming.machine_of(node);
        }
        usize::try_from(node.number()).ok()?.checked_sub(1).filter(|it| *it < self.machines.len())
    }

    /// Sends a node's outgoing messages and snapshots, and updates its peers.
    pub(super) fn ship(&mut self, machine_index: usize) -> Checked {
        let lies = self.is_byzantine(machine_index);
        let machine = &mut self.machines[machine_index];
        let id = machine.id;
        let Some(node) = &mut machine.node else { return Ok(()) };
        let outbox = std::mem::take(&mut node.outbox);
        let snapshots = std::mem::take(&mut node.snapshots);
        let members = node.members.take();
        if let (Some(votes), false) = (&mut self.votes, lies) {
            let messages = outbox.iter().filter_map(|sent| match &sent.packet {
                Packet::Engine(message) => Some(message),
                _ => None,
            });
            votes.check_messages(id, &node.copies, messages)?;
        }
        for Sent { to, urgent, packet } in outbox {
            let channel = packet.channel(urgent);
            let bytes = packet.encode(GROUP);
            for to in to {
                self.send(machine_index, to, channel, &bytes);
            }
            if self.effect(machine_index)? {
                return Ok(());
            }
        }
        for (to, index, head) in snapshots {
            self.begin_stream(machine_index, to, index, head);
        }
        let machine = &mut self.machines[machine_index];
        let local = machine.local(self.now);
        if let Some(members) = members {
            let reached = machine.reach.members(local, members, machine.peers.clone());
            machine.reaches(&reached);
        }
        Ok(())
    }

    pub(super) fn send(
        &mut self,
        machine_index: usize,
        to: NodeId,
        channel: Channel,
        bytes: &Bytes,
    ) {
        let from = self.machines[machine_index].id;
        // Both twins receive the messages sent to their id.
        for receiver in 0..self.machines.len() {
            if self.machines[receiver].id != to
                || to == from
                || !self.are_peers(machine_index, receiver)
            {
                continue;
            }
            let arrivals = self.network.send(machine_index, receiver, channel, self.now);
            for at in arrivals.into_iter().flatten() {
                self.queue.push(at, Event::Packet { to: receiver, from, bytes: bytes.clone() });
            }
        }
    }

    /// Returns whether two nodes list each other as peers, which a connection requires.
    pub(super) fn are_peers(&self, one: usize, other: usize) -> bool {
        let knows =
            |of: usize, whom: usize| self.machines[of].peers.contains(&self.machines[whom].id);
        knows(one, other) && knows(other, one)
    }

    pub(super) fn arrived(&mut self, to: usize, from: NodeId, bytes: &Bytes) -> Checked {
        bytes.len().hash(&mut self.hasher);
        let censor = self.votes.as_ref().and_then(Votes::censor);
        let machine = &mut self.machines[to];
        let local = machine.local(self.now);
        let censors = censor == Some(machine.id);
        let Some(node) = &mut machine.node else { return Ok(()) };
        let packet = match Packet::decode(bytes) {
            Ok((_, packet)) => packet,
            Err(error) => {
                let (to, bytes) = (machine.id, bytes.len());
                return violation(format!("{to} cannot decode {bytes} bytes from {from}: {error}"));
            }
        };
        let returned = machine.liveness.heard(from, local);
        if returned {
            node.input(Input::Peer { node: from, alive: true });
        }
        let silent = matches!(packet, Packet::Alive(_)) && !returned;
        match packet {
            Packet::Alive(members) => {
                if let Some(reached) = machine.reach.receive_members(local, from, members) {
                    machine.reaches(&reached);
                }
            }
            Packet::Forward(_) if censors => {}
            packet => node.packet(local, from, packet),
        }
        if silent { Ok(()) } else { self.after(to) }
    }

    /// Sends a node's liveness heartbeats and reports silent peers to its engine.
    pub(super) fn send_heartbeats(&mut self, machine_index: usize, incarnation: u32) -> Checked {
        if !self.is_current(machine_index, incarnation) {
            return Ok(());
        }
        let machine = &mut self.machines[machine_index];
        let local = machine.local(self.now);
        let (is_due, gone) = machine.liveness.tick(local);
        let wake = machine.when(machine.liveness.wake_at());
        if is_due {
            if let Some(reached) = machine.reach.tick(local) {
                machine.reaches(&reached);
            }
            let mut peers = machine.peers.clone();
            peers.retain(|peer| machine.reach.is_member(*peer));
            let bytes = Packet::Alive(machine.reach.known().clone()).encode(GROUP);
            for peer in peers {
                self.send(machine_index, peer, Channel::Control, &bytes);
            }
        }
        self.forge_packets(machine_index);
        self.queue.push(wake.max(self.now + MS), Event::Alive { machine_index, incarnation });
        if gone.is_empty() {
            return Ok(());
        }
        self.with(machine_index, incarnation, |node, _| {
            for peer in gone {
                node.input(Input::Peer { node: peer, alive: false });
            }
        })
    }

    /// Sends false packets to all peers, if the node is a forger.
    fn forge_packets(&mut self, machine_index: usize) {
        if !self.is_byzantine(machine_index)
            || !self.votes.as_ref().is_some_and(Votes::forges_packets)
        {
            return;
        }
        let position = Position { index: self.invariants.newest, ..Position::origin(GROUP) };
        for peer in self.machines[machine_index].peers.repeat(3) {
            let packet = lies::any(&mut self.rng, peer, position);
            self.send(machine_index, peer, packet.channel(true), &packet.encode(GROUP));
        }
    }

    /// Schedules a node's disk completions and its next wake-up.
    pub(super) fn arm(&mut self, machine_index: usize) -> Checked {
        let (now, incarnation) = (self.now, self.machines[machine_index].incarnation);
        let local = self.machines[machine_index].local(now);
        let Some(node) = &mut self.machines[machine_index].node else { return Ok(()) };
        let begun = node.begin_commit();
        let full = node.is_full();
        let (job, fetch, machine_job) = (node.has_job(), node.has_fetch(), node.has_machine_job());
        let (install, wake) = (node.wants_install(), node.wake_at(local));
        if begun && !self.machines[machine_index].syncing {
            self.machines[machine_index].syncing = true;
            let time = self.disk_time(machine_index);
            self.plan(time, Event::Synced { machine_index, incarnation });
            if self.effect(machine_index)? {
                return Ok(());
            }
        } else if full && !std::mem::replace(&mut self.machines[machine_index].retrying, true) {
            self.plan(MS * 20, Event::LogRetry { machine_index, incarnation });
        }
        if job && !self.machines[machine_index].storing {
            self.machines[machine_index].storing = true;
            let time = self.disk_time(machine_index) * 4;
            self.plan(time, Event::Stored { machine_index, incarnation });
        }
        if machine_job && !std::mem::replace(&mut self.machines[machine_index].applying, true) {
            let time = self.job_time();
            self.plan(time, Event::JobDone { machine_index, incarnation });
        }
        if fetch && !self.machines[machine_index].fetching {
            self.machines[machine_index].fetching = true;
            let time = self.disk_time(machine_index) / 2;
            self.plan(time, Event::Fetched { machine_index, incarnation });
        }
        if install && !self.machines[machine_index].installing {
            self.machines[machine_index].installing = true;
            let time = self.disk_time(machine_index) * 2;
            self.plan(time, Event::Installed { machine_index, incarnation });
        }
        if let Some(wake) = wake {
            // A real shell wakes up slightly late, never early.
            let at = self.machines[machine_index].when(wake).max(now + MS / 20);
            if self.machines[machine_index].wake.is_none_or(|planned| at < planned) {
                self.machines[machine_index].wake = Some(at);
                self.queue.push(at, Event::Wake { machine_index, incarnation });
            }
        }
        Ok(())
    }

    pub(super) fn synced(&mut self, machine_index: usize, incarnation: u32) -> Checked {
        if self.is_current(machine_index, incarnation) {
            self.machines[machine_index].syncing = false;
            if self.effect(machine_index)? {
                return Ok(());
            }
        }
        self.with(machine_index, incarnation, |node, _| {
            node.end_commit();
            node.maintain();
        })
    }

    /// Returns an upper bound on the time elapsed on any honest node's clock.
    fn latest_clock(&self) -> LogTime {
        let fastest = 1_000_000 + self.swarm.clock_ppm.unsigned_abs();
        let passed = self.now.as_micros() as u64 * fastest / 1_000_000;
        LogTime::from_ms(passed / 1000).plus_ms(self.jumped.as_millis() as u64)
    }

    /// Checks a node's status after its turn. Schedules a restart if the node has faulted.
    pub(super) fn check_node(&mut self, machine_index: usize) -> Checked {
        let latest = self.latest_clock();
        let machine = &mut self.machines[machine_index];
        let lies = machine.lies.is_some();
        let Some(node) = &machine.node else { return Ok(()) };
        if let Some(cause) = node.faulted() {
            let cause = cause.to_owned();
            if !lies && node.has_bug() {
                return violation(format!("{} stopped: {cause}", machine.id));
            }
            if !lies && !machine.corrupted && node.found_corruption() {
                return violation(format!(
                    "{} reported corruption on an intact disk: {cause}",
                    machine.id
                ));
            }
            self.log_event(|it| format!("{} stopped: {cause}", it.machines[machine_index].id));
            let keep = if self.rng.bool() { Some(self.keep()) } else { None };
            self.kill(machine_index, keep)?;
            // A wiped node is refused on every start, so restart it less often.
            let soon = if self.machines[machine_index].wiped { self.swarm.timeout } else { MS * 5 };
            self.restart_after(machine_index, soon, soon + MS * 200);
            return Ok(());
        }
        if lies {
            return Ok(());
        }
        if machine.peers.contains(&lies::STRANGER) {
            return violation(format!(
                "{} connects to a node that only a liar has named",
                machine.id
            ));
        }
        machine.lacks_database &= node.awaits_snapshot();
        let status = node.status();
        machine.is_founded |= !awaits_confirmation(&status);
        self.oracle.seen(&status)?;
        self.oracle.follow(node)?;
        self.report.upgrades += u64::from(self.upgrades.check(&status, &machine.voters[0])?);
        if self.votes.is_some() && status.log_time > latest.plus_ms(DRIFT_MS) {
            let (id, at) = (machine.id, status.log_time);
            return violation(format!(
                "log time at {id} is {at}, but no honest node's clock is past {latest}"
            ));
        }
        self.invariants.check_status(machine.id, &mut machine.last_status, &status)
    }
}
