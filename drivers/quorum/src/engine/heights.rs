//! The height in progress, from its first message to its decision.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{Certificate, Header, ValueId, body_hash};
use quorate_driver_api::{Deliver, Delivery, Outgoing, Output, StateHash, TimerId};
use quorate_replicator::NodeId;
use quorate_replicator::planted;
use quorate_storage::{Body, Entry, Index, Record, Tag};

use super::candidates::{Candidate, CandidateValidity};
use super::{ANNOUNCE, QuorumEngine};
use crate::keys::Keys;
use crate::message::{self, Block, body_parts};
use crate::tendermint::{Action, ConsensusMessage, HeightParams, Tendermint};

/// Maximum buffered messages per sender for future heights: the votes of a few rounds.
const AHEAD_MAX: usize = 64;

/// Maximum batch bodies among those messages: one for each of a proposer's last two heights.
const AHEAD_BODIES_MAX: usize = 2;

/// Idle time after a decision before asking peers whether they have it. While the group is busy,
/// their votes show that.
pub(super) const ANNOUNCE_AFTER: Duration = Duration::from_millis(200);

/// The latest messages about heights that this node has not started. Each sender has its own
/// buffer, so it cannot displace the messages of others.
///
/// The oldest messages are dropped first. A lagging node fetches all decided heights and then joins
/// the current one. Without the messages of that height, it would fall behind again.
#[derive(Debug, Default)]
pub(super) struct FutureMessages(BTreeMap<NodeId, Vec<(u64, ConsensusMessage, Option<Block>)>>);

impl FutureMessages {
    fn store(&mut self, from: NodeId, consensus_message: ConsensusMessage, block: Option<Block>) {
        let buffered = self.0.entry(from).or_default();
        let mut bodies = buffered.iter().enumerate().filter(|(_, (.., block))| block.is_some());
        let oldest = bodies.next().map(|(position, _)| position);
        if block.is_some() && bodies.count() + 1 >= AHEAD_BODIES_MAX {
            oldest.map(|position| buffered.remove(position));
        } else if buffered.len() >= AHEAD_MAX {
            buffered.remove(0);
        }
        buffered.push((consensus_message.height(), consensus_message, block));
    }

    fn has(&self, height: u64) -> bool {
        self.0.values().flatten().any(|(at, ..)| *at == height)
    }

    /// Removes and returns the messages for `height`, and discards older ones.
    fn take(&mut self, height: u64) -> Vec<(NodeId, ConsensusMessage, Option<Block>)> {
        let mut taken = Vec::new();
        for (from, buffered) in &mut self.0 {
            buffered.retain(|(at, ..)| *at >= height);
            for (_, consensus_message, block) in buffered.extract_if(.., |(at, ..)| *at == height) {
                taken.push((*from, consensus_message, block));
            }
        }
        self.0.retain(|_, buffered| !buffered.is_empty());
        taken
    }
}

impl QuorumEngine {
    pub(super) fn params(&self) -> HeightParams {
        HeightParams {
            height: self.next(),
            node: self.node.number(),
            validators: self.validators().clone(),
            first: self.mark.first(self.genesis.rotate_every()),
            fault_model: self.fault_model,
            votes: true,
        }
    }

    /// Starts the next height if there is work and all earlier heights are applied. Then processes
    /// the messages buffered for that height.
    pub(super) fn drive(&mut self, out: &mut Output) {
        if self.fault.is_some() || !self.votes() || !self.has_applied_all() {
            return;
        }
        let has_buffered = self.ahead.has(self.next());
        // A decided change takes effect only after one more height, so decide that height too.
        if self.height.is_none() && (self.has_work || self.mark.is_changing() || has_buffered) {
            let mut actions = Vec::new();
            let params = self.params();
            self.height =
                Some(Tendermint::begin(params, &self.timing, &mut self.keys, &mut actions));
            self.perform(actions, out);
        }
        if has_buffered {
            for (from, consensus_message, block) in self.ahead.take(self.next()) {
                self.on_consensus(from, consensus_message, block, out);
            }
        }
    }

    /// Returns whether all decided heights are applied.
    pub(super) const fn has_applied_all(&self) -> bool {
        self.applied.0 == self.mark.height
    }

    /// Asks all validators to start the next height, because this node has pending work.
    pub(super) fn wake(&mut self, out: &mut Output) {
        let is_new = !self.has_work && self.height.is_none();
        self.has_work = true;
        if is_new {
            let wake = message::wake(&self.chain, self.next());
            self.send(self.others(), wake, out);
        }
    }

    /// Handles a consensus message from a validator.
    pub(super) fn on_consensus(
        &mut self,
        from: NodeId,
        consensus_message: ConsensusMessage,
        block: Option<Block>,
        out: &mut Output,
    ) {
        let height = consensus_message.height();
        if consensus_message.voter().is_some_and(|voter| voter != from.number()) {
            return;
        }
        if height < self.next() {
            return self.notify_lagging(from, height, out);
        }
        let peer = self.peers.entry(from).or_default();
        // A message about a height implies that its sender has all earlier heights.
        peer.height = peer.height.max(Some(height - 1));
        if height > self.next() {
            self.is_ahead(from, height - 1, out);
        }
        // A restarted node resumes its height while it may still be applying earlier ones. It
        // cannot validate a batch until those are applied.
        let is_too_early = consensus_message.proposal().is_some() && !self.has_applied_all();
        if height > self.next() || self.height.is_none() || is_too_early {
            return self.ahead.store(from, consensus_message, block);
        }
        let Some(proposed) = consensus_message.proposal() else {
            return self.core(out, |height, keys, actions| {
                height.receive(consensus_message, keys, actions)
            });
        };
        let Some(height) = &self.height else { return };
        let Some(rounds) = proposed.round.checked_sub(height.round()) else {
            // A proposal from a past round may still be the one that is decided.
            return self.proposal(proposed, consensus_message, block, out);
        };
        if rounds <= crate::tendermint::ROUNDS_AHEAD {
            self.proposal(proposed, consensus_message, block, out);
        }
    }

    /// Feeds an input to the Tendermint core and performs the resulting actions.
    pub(super) fn core(
        &mut self,
        out: &mut Output,
        absorb: impl FnOnce(&mut Tendermint, &mut Keys, &mut Vec<Action>),
    ) {
        let Some(height) = &mut self.height else { return };
        let mut actions = Vec::new();
        absorb(height, &mut self.keys, &mut actions);
        self.perform(actions, out);
    }

    /// Performs the core's actions in order.
    pub(super) fn perform(&mut self, actions: Vec<Action>, out: &mut Output) {
        let index = self.next();
        let mut decided = None;
        for action in actions {
            match action {
                Action::Persist(value) => self.store(&value, out),
                Action::Note { note, is_own } => {
                    let seq = out.write(is_own, Record::Note { index, note });
                    if is_own {
                        self.gate = seq;
                    }
                }
                Action::Broadcast(consensus_message, carries) => {
                    self.broadcast(&consensus_message, carries, out)
                }
                Action::Timer(timer, after) => out.timers.push((TimerId(timer), after)),
                Action::Decide { round, value, signatures } => {
                    match Certificate::new(index, round, value, signatures) {
                        Ok(certificate) => decided = Some((value, certificate)),
                        Err(error) => self.fault = Some(format!("height {index}: {error}")),
                    }
                }
                Action::Evidence(found) => self.store_evidence(found, out),
                Action::Fault(reason) => self.fault = Some(reason),
            }
        }
        if let Some((value, certificate)) = decided {
            self.decided(&value, &certificate, out);
        }
    }

    /// Writes a candidate to the log, unless it is already there.
    fn store(&mut self, value: &ValueId, out: &mut Output) {
        #[cfg(quorate_planted)]
        if quorate_planted::Bug::CandidateNotKept.is_planted() && self.height.is_some() {
            return;
        }
        if let Some(candidate) = self.candidates.get_mut(value)
            && !std::mem::replace(&mut candidate.is_stored, true)
        {
            self.gate = out.write(true, Record::Put(candidate.entry.clone()));
        }
    }

    fn broadcast(&mut self, consensus_message: &[u8], carries: Option<ValueId>, out: &mut Output) {
        let candidate = carries.and_then(|value| self.candidates.get(&value));
        let block = candidate.map(|candidate| (&candidate.entry.head, &candidate.entry.body));
        let urgent = block.is_none();
        let message = message::consensus(&self.chain, consensus_message, block);
        let (to, after) = (self.others(), self.gate);
        planted!(WordsNotSynced, after = 0);
        if !to.is_empty() {
            out.sends.push(Outgoing { to, after, urgent, message });
        }
    }

    /// Handles a decision that the local core reached from votes.
    fn decided(&mut self, value: &ValueId, certificate: &Certificate, out: &mut Output) {
        self.store(value, out);
        let Some(Candidate { entry, header, .. }) = self.candidates.remove(value) else {
            self.fault = Some(format!(
                "height {} is decided, but its batch is missing; this is a bug in quorate",
                self.next()
            ));
            return;
        };
        let proof = Bytes::from(certificate.encode());
        let (index, tag) = (entry.index, entry.tag);
        // No flush is needed: a quorum has persisted its precommits and the batch, so the decision
        // can be derived again after a crash.
        out.write(false, Record::Decide { index, tag, proof: proof.clone() });
        self.advance(entry, &header, proof, self.gate, out);
    }

    /// Advances past a decided height, which is delivered once write `after` is durable.
    pub(super) fn advance(
        &mut self,
        entry: Entry,
        header: &Header,
        proof: Bytes,
        after: u64,
        out: &mut Output,
    ) {
        let changed = match self.changed_by(&entry.body) {
            Ok(changed) => changed,
            Err(problem) => {
                self.fault = Some(format!(
                    "height {} is decided, but its validator change is invalid: {problem}; this \
                     is a bug in quorate, or more validators are faulty than the fault model \
                     tolerates",
                    header.height
                ));
                return;
            }
        };
        self.end_height(out);
        let first = self.first_proposer();
        let (was_changing, epoch) = (self.mark.is_changing(), self.mark.next_validators.epoch());
        let changed = changed.map(|next| (body_parts(&entry.body).1, next));
        let changed = changed.as_ref().map(|(body, next)| (&body[..], next.clone()));
        self.mark = self.mark.after(header, entry.head.clone(), proof.clone(), changed);
        if was_changing || self.mark.is_changing() {
            self.members_changed(epoch, out);
        }
        self.inspection.follow(&self.mark);
        self.note_decided(first);
        self.signed.insert(header.state_index, header.state);
        self.compare_histories();
        let (mark, delivered) = (self.mark.encode(), entry.clone());
        let what = Deliver::Batch { entry: delivered, mark, proof: proof.clone() };
        out.deliveries.push(Delivery { after, what });
        self.last = Some((entry, proof));
        self.decided_at = self.now;
        self.announce_after = ANNOUNCE_AFTER;
        if !self.others().is_empty() {
            out.timers.push((ANNOUNCE, Some(ANNOUNCE_AFTER)));
        }
    }

    /// Clears the state of the current height.
    pub(super) fn end_height(&mut self, out: &mut Output) {
        if let Some(mut height) = self.height.take() {
            let found = height.take_evidence();
            self.store_evidence(found, out);
            out.timers.extend(height.timers().map(|timer| (TimerId(timer), None)));
        }
        self.has_work = false;
        self.candidates.clear();
        self.checks.clear();
        self.clock.early.clear();
        self.withheld.clear();
        self.own = None;
        self.keys.forget();
    }

    pub(super) fn was_applied(&mut self, index: Index, state: StateHash) {
        self.applied = (index, state);
        self.compare_histories();
    }

    /// Stops the engine if the applied history hash differs from the one that a quorum signed.
    fn compare_histories(&mut self) {
        let (index, state) = self.applied;
        if self.signed.get(&index).is_some_and(|signed| *signed != state) {
            // The simulator matches "differs" in this message; it must not change.
            self.fault = Some(format!(
                "this node's history at index {index} differs from the one that a quorum of \
                 validators has signed: its state machine is not deterministic, or its data was \
                 changed; compare versions, then restore this node from another one or a backup"
            ));
        }
        self.signed.retain(|at, _| *at > index);
    }

    /// Proposes `body` at the current height, or returns it if the core does not want a value now.
    pub(super) fn propose_body(&mut self, body: Body, out: &mut Output) -> Result<ValueId, Body> {
        self.has_work = true;
        self.drive(out);
        if self.height.as_ref().is_none_or(|height| height.wants().is_none()) {
            return Err(body);
        }
        let (kind, bytes) = body_parts(&body);
        let header = Header {
            height: self.next(),
            previous: self.mark.value,
            proposer: self.node.number(),
            validators: self.mark.validators.digest(),
            next_validators: self.mark.next_validators.digest(),
            state_index: self.applied.0,
            state: self.applied.1,
            kind,
            body: body_hash(kind, &bytes),
        };
        let value = header.id();
        let head = Bytes::from(header.encode());
        let entry = Entry { index: header.height, tag: Tag(value), head, body };
        let (from, verdict) = (None, CandidateValidity::Valid);
        let candidate = Candidate { entry, header, from, verdict, is_stored: false };
        self.candidates.entry(value).or_insert(candidate);
        self.own = Some(value);
        self.core(out, |height, keys, actions| height.propose(value, keys, actions));
        Ok(value)
    }

    /// Proposes this node's batch from an earlier round again, until the height is decided.
    pub(super) fn propose_again(&mut self, out: &mut Output) {
        if let Some(value) = self.own.filter(|value| self.candidates.contains_key(value)) {
            self.core(out, |height, keys, actions| height.propose(value, keys, actions));
        }
    }
}
