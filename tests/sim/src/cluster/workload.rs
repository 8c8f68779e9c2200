//! The requests of clients and subscribers, and the checks on the answers.

use std::hash::Hash;
use std::time::Duration;

use quorate_host_core::SubscriptionEndReason;
use quorate_replicator::{
    Consistency, Cursor, Decision, Frame, FrameId, Position, ProposeError, ReadError, Rejection,
    SubscribeError,
};

use super::Cluster;
use super::calls::{Caller, DecisionQuery, Read};
use super::event::Event;
use super::quorum::votes::Votes;
use super::swarm::MS;
use crate::client::refuses_all;
use crate::node::{GROUP, NodeEvent};
use crate::registers;
use crate::violation::{Checked, violation};

impl Cluster<'_> {
    pub(super) const fn call(&mut self) -> u64 {
        self.next_call += 1;
        self.next_call
    }

    pub(super) fn client_acts(&mut self, client: usize) -> Checked {
        let think = self.draw(self.swarm.think / 2, self.swarm.think * 3 / 2);
        self.plan(think, Event::Client(client));
        let runs = |machine_index: &usize| {
            self.machines[*machine_index].runs(self.now)
                && !self.is_byzantine(*machine_index)
                && (self.faults_on || self.healed.contains(machine_index))
        };
        let up: Vec<_> = (0..self.machines.len()).filter(runs).collect();
        if up.is_empty() {
            return Ok(());
        }
        let any = up[self.rng.usize(..up.len())];
        let leader = self.hints.remove(&client).and_then(|leader| self.index_of(leader));
        let machine_index = leader.filter(|leader| up.contains(leader)).unwrap_or(any);
        let machine_index = self.censor_of(client).unwrap_or(machine_index);
        if !self.faults_on {
            return self.propose(client, machine_index);
        }
        match self.rng.u8(..100) {
            0..3 => self.abandon_call(client),
            3..15 => return self.read(machine_index),
            15..23 => return self.query_decision(client, machine_index),
            23..26 => return self.propose_duplicate(machine_index),
            26..29 => return self.propose_impostor(machine_index),
            _ => {}
        }
        self.propose(client, machine_index)
    }

    /// Returns the censoring validator's machine, if `client` is the one that it serves.
    fn censor_of(&self, client: usize) -> Option<usize> {
        let censor = self.index_of(self.votes.as_ref()?.censor()?)?;
        let is_own = client == 0 && self.faults_on && self.machines[censor].runs(self.now);
        is_own.then_some(censor)
    }

    fn is_censor(&self, machine_index: usize) -> bool {
        let censor = self.votes.as_ref().and_then(Votes::censor);
        censor == Some(self.machines[machine_index].id)
    }

    /// Makes a client abandon a pending call, so that it can retry on another node at once.
    fn abandon_call(&mut self, client: usize) {
        let Some(call) = self.clients[client].waits_for() else { return };
        self.clients[client].lost(call);
        if let Some(waits) = self.calls.get_mut(&call)
            && let Caller::Client(_, ids) = waits
        {
            *waits = Caller::Abandoned(std::mem::take(ids));
        }
    }

    fn propose(&mut self, client: usize, machine_index: usize) -> Checked {
        let call = self.call();
        let frames = if self.faults_on {
            self.clients[client].next(&mut self.rng, &self.oracle, call)
        } else {
            self.clients[client].retry(call)
        };
        let Some(frames) = frames else { return Ok(()) };
        self.oracle.proposed(&frames);
        for made in self.clients[client].made() {
            self.registers.called(client, made, self.now);
        }
        let ids = frames.iter().map(|frame| frame.id).collect();
        self.calls.insert(call, Caller::Client(client, ids));
        let within = self.within();
        self.submit(machine_index, call, frames, within)
    }

    pub(super) fn submit(
        &mut self,
        machine_index: usize,
        call: u64,
        mut frames: Vec<Frame>,
        within: Duration,
    ) -> Checked {
        if let Some(keys) = &self.call_keys {
            keys.sign(&mut frames);
        }
        let machine = &mut self.machines[machine_index];
        machine.calls.insert(call);
        let incarnation = machine.incarnation;
        self.with(machine_index, incarnation, |node, now| node.propose(frames, now + within, call))
    }

    /// Returns a timeout for a call.
    fn within(&mut self) -> Duration {
        let election = self.swarm.timeout;
        if self.faults_on { self.draw(MS * 20, election * 3) } else { election }
    }

    /// Proposes a late duplicate of an answered frame, sometimes after a duplicate of the frame
    /// that opened its session. The frame must not be applied again.
    fn propose_duplicate(&mut self, machine_index: usize) -> Checked {
        let frames = self.oracle.duplicates(&mut self.rng);
        if frames.is_empty() {
            return Ok(());
        }
        let call = self.call();
        self.calls.insert(call, Caller::Duplicate(frames.iter().map(|frame| frame.id).collect()));
        let within = self.within();
        self.submit(machine_index, call, frames, within)
    }

    /// Proposes different content under the id of an accepted frame.
    fn propose_impostor(&mut self, machine_index: usize) -> Checked {
        let Some(frame) = self.oracle.impostor(&mut self.rng) else { return Ok(()) };
        let call = self.call();
        self.calls.insert(call, Caller::Impostor(frame.id));
        let within = self.within();
        self.submit(machine_index, call, vec![frame], within)
    }

    fn read(&mut self, machine_index: usize) -> Checked {
        let (call, within) = (self.call(), self.within());
        let (level, floor) = if self.rng.u8(..4) == 0 {
            let bound = self.draw(MS, self.swarm.timeout);
            // Allow for a few per cent of clock drift.
            let since = self.now.saturating_sub(bound + bound / 16);
            (Consistency::Bounded(bound), self.acknowledged_before(since))
        } else {
            (Consistency::Linearizable, self.oracle.read_floor())
        };
        let strict = level == Consistency::Linearizable;
        let register = strict.then(|| (self.rng.u32(..registers::KEYS), self.now));
        self.reads.insert(call, Read { floor, register });
        self.machines[machine_index].calls.insert(call);
        let incarnation = self.machines[machine_index].incarnation;
        self.with(machine_index, incarnation, |node, now| node.read(now, level, now + within, call))
    }

    /// Returns the newest position that had been acknowledged by `moment`.
    fn acknowledged_before(&self, moment: Duration) -> Option<Position> {
        let later = self.acknowledged.partition_point(|(at, _)| *at <= moment);
        later.checked_sub(1).map(|last| self.acknowledged[last].1)
    }

    fn query_decision(&mut self, client: usize, machine_index: usize) -> Checked {
        let duplicate = self.oracle.duplicate(&mut self.rng).map(|frame| frame.id);
        let Some(id) = self.clients[client].unresolved().or(duplicate) else { return Ok(()) };
        let (call, within) = (self.call(), self.within());
        let acknowledged = self.oracle.is_acknowledged(id);
        self.queries.insert(call, DecisionQuery { client, id, acknowledged });
        self.machines[machine_index].calls.insert(call);
        let incarnation = self.machines[machine_index].incarnation;
        self.with(machine_index, incarnation, |node, now| node.decision(id, now + within, call))
    }

    /// Sends a fresh write and a read to every machine that must converge.
    pub(super) fn probe(&mut self) -> Checked {
        for machine_index in self.healed.clone() {
            if self.machines[machine_index].runs(self.now) && !self.served.contains(&machine_index)
            {
                self.read(machine_index)?;
            }
            let Some(probe) = self.probes.get_mut(&machine_index) else { continue };
            if probe.done || probe.in_flight || !self.machines[machine_index].runs(self.now) {
                continue;
            }
            probe.in_flight = true;
            let frame = probe.frame.clone();
            let call = self.call();
            self.calls.insert(call, Caller::Probe(machine_index));
            let within = self.within();
            self.submit(machine_index, call, vec![frame], within)?;
        }
        Ok(())
    }

    /// Forgets a call that will never be answered.
    pub(super) fn lost(&mut self, call: u64) {
        match self.calls.remove(&call) {
            Some(Caller::Client(client, _)) => self.clients[client].lost(call),
            Some(Caller::Probe(machine_index)) => self.probe_ended(machine_index, false),
            Some(Caller::Abandoned(_) | Caller::Duplicate(_) | Caller::Impostor(_)) | None => {}
        }
        self.reads.remove(&call);
        self.queries.remove(&call);
        self.operator_lost(call);
        self.approval_lost(call);
    }

    fn probe_ended(&mut self, machine_index: usize, done: bool) {
        if let Some(probe) = self.probes.get_mut(&machine_index) {
            (probe.in_flight, probe.done) = (false, done);
        }
    }

    // ----- answers

    /// Handles one output of a node. Returns `true` if the node needs another turn.
    pub(super) fn handle_event(&mut self, machine_index: usize, event: NodeEvent) -> Checked<bool> {
        match event {
            // Ignore the answers of Byzantine nodes, except a censor's answers to its own client.
            _ if self.is_byzantine(machine_index) && !self.is_censor(machine_index) => Ok(false),
            NodeEvent::Proposed(call, answer) => {
                self.proposed(machine_index, call, &answer).map(|()| false)
            }
            NodeEvent::Read(call, answer) => {
                self.machines[machine_index].calls.remove(&call);
                if let (Some(read), Ok(reached)) = (self.reads.remove(&call), answer) {
                    self.report.reads += 1;
                    reached.hash(&mut self.hasher);
                    self.oracle.read(read.floor, reached, read.register.is_some())?;
                    if read.register.is_some() {
                        self.served.insert(machine_index);
                    }
                    if let (Some((key, asked)), Some(node)) =
                        (read.register, &self.machines[machine_index].node)
                    {
                        self.registers.read(node, key, asked, self.now);
                        // A censor may apply a batch before any honest node shows it to the model.
                        if !self.is_byzantine(machine_index) {
                            self.oracle.query(node, reached)?;
                        }
                    }
                }
                Ok(false)
            }
            NodeEvent::Decided(call, answer) => {
                self.machines[machine_index].calls.remove(&call);
                self.decided(call, answer).map(|()| false)
            }
            NodeEvent::Subscribed(Ok(id)) => {
                self.machines[machine_index].subscription = Some(id);
                Ok(true)
            }
            NodeEvent::Subscribed(Err(error)) => {
                self.not_subscribed(machine_index, &error).map(|()| false)
            }
            NodeEvent::Accepted(frames, reached) => {
                let machine = &mut self.machines[machine_index];
                self.oracle.given(&mut machine.observer, &frames, reached)?;
                machine.cursor.advance(reached);
                let (false, Some(id), Some(node)) =
                    (frames.is_empty(), machine.subscription, &mut machine.node)
                else {
                    return Ok(false);
                };
                if self.faults_on && self.rng.u8(..50) == 0 {
                    let incarnation = machine.incarnation;
                    let after = self.draw(MS, self.swarm.timeout * 3);
                    self.plan(after, Event::Handled { machine_index, incarnation, id });
                    return Ok(false);
                }
                node.handled(id);
                Ok(true)
            }
            NodeEvent::Over(SubscriptionEndReason::Compacted { oldest, .. }) => {
                self.machines[machine_index].subscription = None;
                self.cut_off(machine_index, oldest).map(|()| false)
            }
            NodeEvent::Over(SubscriptionEndReason::Faulted { .. }) => Ok(false),
            NodeEvent::Admin(call, answer) => {
                self.machines[machine_index].calls.remove(&call);
                self.operated(machine_index, call, &answer)?;
                self.approved(machine_index, call, &answer)?;
                Ok(false)
            }
        }
    }

    fn proposed(
        &mut self,
        machine_index: usize,
        call: u64,
        answer: &Result<Vec<Decision>, ProposeError>,
    ) -> Checked {
        self.machines[machine_index].calls.remove(&call);
        let Some(waits) = self.calls.remove(&call) else { return Ok(()) };
        let counted = matches!(waits, Caller::Client(..) | Caller::Abandoned(_));
        let (client, ids) = match waits {
            Caller::Client(client, ids) => (Some(client), ids),
            Caller::Abandoned(ids) => (None, ids),
            Caller::Duplicate(ids) => (None, ids),
            Caller::Impostor(id) => {
                return match answer.as_deref() {
                    Ok([decision]) => self.oracle.impostor_answered(id, decision),
                    _ => Ok(()),
                };
            }
            Caller::Probe(probed) => {
                // Each probe opens its own session, so `SessionEnded` also proves a commit.
                let decided = matches!(
                    answer.as_deref(),
                    Ok([Decision::Accept(_)]) | Err(ProposeError::SessionEnded)
                );
                self.probe_ended(probed, decided);
                return Ok(());
            }
        };
        let log_time =
            self.machines[machine_index].node.as_ref().map(|node| node.status().log_time);
        if let (Err(ProposeError::SessionEnded), Some(_), Some(id), Some(now)) =
            (answer, client, ids.first(), log_time)
        {
            self.oracle.ended(*id, self.swarm.settings.session_idle_ms, now)?;
        }
        if let (Err(ProposeError::NotLeader { leader: Some(leader) }), Some(client)) =
            (answer, client)
        {
            self.hints.insert(client, *leader);
        }
        if let Err(error) = answer
            && counted
            && self.swarm.keeps_contract
            && refuses_all(error, ids.len())
        {
            self.log_event(|it| {
                format!("{} refuses {ids:?}: {error}", it.machines[machine_index].id)
            });
            for id in &ids {
                self.oracle.refused(*id)?;
            }
        }
        if let Ok(decisions) = answer {
            for (id, decision) in ids.into_iter().zip(decisions) {
                self.oracle.answered(id, decision)?;
                self.registers.answered(id, decision, self.now);
                if let (Decision::Reject(Rejection::Expired), Some(now)) = (decision, log_time) {
                    self.oracle.expired(id, now)?;
                }
                if let Decision::Accept(commit) = decision {
                    let position = commit.position;
                    if id.serial == FrameId::OPEN || id.serial == FrameId::CLOSE {
                        self.log_event(|_| format!("{id} accepted at {position}"));
                    }
                    commit.position.hash(&mut self.hasher);
                    if self.acknowledged.last().is_none_or(|(_, newest)| *newest < position) {
                        self.acknowledged.push((self.now, position));
                    }
                    // A Byzantine node may apply a decided batch before any honest node does.
                    if commit.position.index > self.invariants.newest
                        && !self.is_byzantine(machine_index)
                    {
                        return violation(format!(
                            "{id} was acknowledged at {}, which no node decided",
                            commit.position
                        ));
                    }
                }
            }
        }
        match client {
            Some(client) => self.clients[client].answered(call, answer),
            None => Ok(()),
        }
    }

    fn decided(&mut self, call: u64, answer: Result<Decision, ReadError>) -> Checked {
        let (Some(query), Ok(decision)) = (self.queries.remove(&call), answer) else {
            return Ok(());
        };
        let DecisionQuery { client, id, acknowledged } = query;
        if acknowledged && decision == Decision::Undecided {
            return violation(format!("{id} was acknowledged, but later reported as undecided"));
        }
        self.oracle.answered(id, &decision)?;
        self.registers.answered(id, &decision, self.now);
        self.clients[client].learned(id, &decision);
        Ok(())
    }

    fn not_subscribed(&mut self, machine_index: usize, error: &SubscribeError) -> Checked {
        match error {
            SubscribeError::Compacted { oldest, .. } => self.cut_off(machine_index, *oldest)?,
            // A restarted node needs time to learn the commit index.
            SubscribeError::Ahead { .. } => {
                let incarnation = self.machines[machine_index].incarnation;
                self.plan(MS * 50, Event::Subscribe { machine_index, incarnation });
            }
            SubscribeError::Faulted { .. } | SubscribeError::Closed => {}
            error => return violation(format!("a subscriber cannot resume: {error}")),
        }
        Ok(())
    }

    /// Resumes a subscriber at the oldest available position after the log it needs was trimmed.
    fn cut_off(&mut self, machine_index: usize, oldest: Position) -> Checked {
        let (given, node) = (self.given(machine_index), self.machines[machine_index].node.as_ref());
        let first = node.map_or(u64::MAX, |node| node.status().log_first);
        if oldest.index > first || given + 1 >= first {
            return violation(format!(
                "a subscriber at index {given} was told to resume at {oldest}, but the log begins \
                 at {first}"
            ));
        }
        self.report.cut_off += 1;
        let from = Position { index: oldest.index.saturating_sub(1), slot: u32::MAX, ..oldest };
        let machine = &mut self.machines[machine_index];
        machine.cursor = Cursor::after([from]);
        self.oracle.cut_off(&mut machine.observer, from);
        let incarnation = machine.incarnation;
        self.plan(Duration::ZERO, Event::Subscribe { machine_index, incarnation });
        Ok(())
    }

    /// Returns the index up to which a machine's subscriber has received all batches.
    pub(super) fn given(&self, machine_index: usize) -> u64 {
        self.machines[machine_index].cursor.position(GROUP).map_or(0, |position| position.index)
    }
}
