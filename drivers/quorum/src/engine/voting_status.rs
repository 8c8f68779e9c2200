//! Voting status. A node that lost its disk must never vote at a height where it may have voted.
//!
//! ```text
//!   hello (directory id, validator since) ---> all peers: each stores the first id that it sees
//!   welcome (id confirmed?, claim, votes?) <---
//! ```
//!
//! A data directory is bound to a node for as long as the node is continuously a validator. A node
//! that is removed and added again votes only at later heights, so it may use a new directory. Two
//! kinds of validator do not confirm a node's directory. One that joined after the node cannot know
//! whether the node had another directory. One that votes again after losing its own disk has
//! forgotten the ids that it stored.
//!
//! A node with a new directory votes once enough peers have stored its id. Any two such sets of
//! peers share an honest validator, so a second directory is never confirmed after the first.
//!
//! If so many peers decline that confirmation is impossible, the node may have lost its disk. Let
//! `h` be the last height that a quorum precommitted to. The node may have voted up to `h + 1`, so
//! it votes from `h + 2` on. Until then it follows the other validators, which decide the remaining
//! heights even if they have no frames.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{ChainId, Evidence, FaultModel, SIGNATURE_BYTES_MAX, ValidatorSet};
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_driver_api::{Now, Outgoing, Output};
use quorate_replicator::NodeId;
use quorate_replicator::planted;
use quorate_storage::Record;

use super::claims::claimed_by_enough;
use super::{HANDSHAKE, HANDSHAKE_INTERVAL, QuorumEngine};
use crate::message::{self, Answer};

/// The random id of a data directory.
pub(crate) type Incarnation = [u8; 16];

const VERSION: u8 = 2;

/// How long to wait before concluding that more disks were lost than the fault model tolerates.
/// Nodes that start for the first time look the same, but begin to vote within this time.
const LOST_FOR: Duration = Duration::from_secs(1);

/// How often a voting node repeats its hello to peers that have not answered. A lagging peer may
/// not know yet that this node is a validator.
const HELLO_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum pieces of evidence kept per validator. The first ones are proof enough.
const EVIDENCE_EACH: usize = 2;

/// Maximum size of a piece of evidence: two signatures and the signed fields.
const EVIDENCE_BYTES_MAX: usize = 2 * SIGNATURE_BYTES_MAX + 256;

/// The persistent voting status, directory ids of peers, and evidence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct VotingStatus {
    /// The first height of the continuous membership that this voting status applies to.
    pub(super) since: u64,
    /// The first height at which this node may vote; `None` until that is known.
    pub(super) votes_from: Option<u64>,
    /// For each peer, the height since which it is a validator, and its directory id.
    known: BTreeMap<NodeId, (u64, Incarnation)>,
    /// Evidence of equivocation.
    pub(super) evidence: Vec<Evidence>,
    /// The peers' answers about this node's directory.
    answers: BTreeMap<NodeId, Answer>,
    /// Since when more disks appear lost than the fault model tolerates.
    lost_since: Option<Now>,
}

impl VotingStatus {
    /// Returns the status of a node that votes from `votes_from` on and knows no peers.
    pub(super) fn alone(votes_from: u64) -> Self {
        Self { votes_from: Some(votes_from), ..Self::default() }
    }

    /// Returns whether `node` has answered while eligible to vote.
    fn is_answered_by(&self, node: NodeId) -> bool {
        self.answers.get(&node).is_some_and(|answer| answer.votes)
    }

    pub(super) fn encode(&self, chain: &ChainId) -> Bytes {
        let mut to = Writer::default();
        to.u8(VERSION).raw(chain.as_bytes());
        to.u64(self.since).u64(self.votes_from.unwrap_or(0));
        to.count(self.known.len());
        for (node, (since, incarnation)) in &self.known {
            to.u64(node.number()).u64(*since).raw(incarnation);
        }
        to.count(self.evidence.len());
        for evidence in &self.evidence {
            to.bytes(&evidence.encode());
        }
        to.finish()
    }

    pub(super) fn decode(chain: &ChainId, stored: &[u8]) -> Result<Self, StoredError> {
        let mut from = Reader::new(stored);
        if from.u8()? != VERSION {
            return Err(StoredError::Malformed);
        }
        if from.array()? != *chain.as_bytes() {
            return Err(StoredError::Foreign);
        }
        let since = from.u64()?;
        let votes_from = Some(from.u64()?).filter(|height| *height > 0);
        let count = from.count(u16::MAX.into(), 32)?;
        let mut known = BTreeMap::new();
        for _ in 0..count {
            known.insert(NodeId::new(from.u64()?), (from.u64()?, from.array()?));
        }
        let count = from.count(u16::MAX.into(), 4)?;
        let mut evidence = Vec::with_capacity(count);
        for _ in 0..count {
            let bytes = from.bytes(EVIDENCE_BYTES_MAX)?;
            evidence.push(Evidence::decode(bytes).map_err(|_| StoredError::Malformed)?);
        }
        from.finish()?;
        Ok(Self { since, votes_from, known, evidence, ..Self::default() })
    }
}

/// The reason why a stored voting status cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoredError {
    Malformed,
    Foreign,
}

impl From<Malformed> for StoredError {
    fn from(_: Malformed) -> Self {
        Self::Malformed
    }
}

impl QuorumEngine {
    /// Returns whether this node votes at the next height.
    pub(super) fn votes(&self) -> bool {
        self.has_key() && self.knows_its_votes()
    }

    /// Returns whether this node is past all heights where it may have voted with another
    /// directory.
    fn knows_its_votes(&self) -> bool {
        self.voting_status.votes_from.is_some_and(|from| from <= self.next())
    }

    /// Returns whether this node has the key registered for it at the next height.
    pub(super) fn has_key(&self) -> bool {
        let known = self.validators().get(self.node.number());
        known.is_some_and(|known| self.keys.of(&known.key).is_some())
    }

    /// Asks peers to confirm this node's directory, until the voting status is known and all peers
    /// have answered.
    pub(super) fn run_handshake(&mut self, out: &mut Output) {
        let Some(since) = self.since(self.node) else { return };
        if since > self.voting_status.since {
            // This node was added again, so no peer knows its directory yet.
            (self.voting_status.since, self.voting_status.votes_from) = (since, None);
            self.voting_status.answers.clear();
        }
        if let Some(from) = self.voting_status.votes_from {
            if self.others().iter().any(|node| !self.voting_status.is_answered_by(*node)) {
                self.send_hello(self.others(), out);
                out.timers.push((HANDSHAKE, Some(HELLO_INTERVAL)));
            }
            return self.wake_peers_until(from, out);
        }
        if self.others().is_empty() {
            // This node founded the cluster alone, with another directory. It must wait to hear
            // from nodes that have joined since.
            return;
        }
        self.send_hello(self.others(), out);
        self.resolve_voting_status(out);
        if self.voting_status.votes_from.is_none() {
            out.timers.push((HANDSHAKE, Some(HANDSHAKE_INTERVAL)));
        }
    }

    /// Sends this node's directory id to peers that have not answered yet. Every peer should store
    /// the id, because the peers that have it may be removed.
    pub(super) fn send_hello(&self, mut others: Vec<NodeId>, out: &mut Output) {
        others.retain(|node| !self.voting_status.is_answered_by(*node));
        if self.since(self.node) == Some(self.voting_status.since) {
            let hello = message::hello(&self.chain, &self.incarnation, self.voting_status.since);
            self.send(others, hello, out);
        }
    }

    /// Handles a hello: a peer's directory id, and the height since which the peer is a validator.
    pub(super) fn on_hello(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        since: u64,
        out: &mut Output,
    ) {
        let Some(own) = self.since(self.node) else { return };
        if self.since(from) != Some(since) {
            // One side has not yet seen the sender's removal or return. The sender retries.
            return;
        }
        let known = self.voting_status.known.get(&from).filter(|(known, _)| *known == since);
        let known = known.map(|(_, incarnation)| *incarnation);
        // Store the id only if this node would know of an earlier directory of the sender.
        let is_new = known.is_none() && own <= since && self.remembers(since);
        if is_new {
            let all_validators = self.all_validators();
            self.voting_status.known.retain(|node, _| all_validators.contains(node));
            self.voting_status.known.insert(from, (since, incarnation));
            self.gate = out.write(true, Record::State(self.voting_status.encode(&self.chain)));
        }
        let is_confirmed = is_new || known == Some(incarnation);
        let known = (&incarnation, since);
        let answer = Answer { is_confirmed, claim: self.claim(), votes: self.knows_its_votes() };
        let message = message::welcome(&self.chain, known, answer);
        // The id must be durable before this node confirms it.
        out.sends.push(Outgoing { to: vec![from], after: self.gate, urgent: true, message });
    }

    /// Returns whether this node would remember a directory id announced since height `since`.
    ///
    /// A node that votes again after a disk loss has forgotten earlier announcements. A node that
    /// does not vote yet may still confirm: it counts among the tolerated failures, and the other
    /// validators all remember the id. Founders that start together also need its confirmation.
    fn remembers(&self, since: u64) -> bool {
        let from = self.voting_status.votes_from;
        from.is_none_or(|from| from == 1 || from > self.next() || from < since)
    }

    /// Returns the height since which `node` has continuously been a validator, or `None` if it is
    /// not in the latest known set.
    fn since(&self, node: NodeId) -> Option<u64> {
        self.terms.get(&node.number()).copied()
    }

    /// Recomputes `terms` after the validators may have changed.
    pub(super) fn learn_terms(&mut self) {
        let validators = self.mark.next_validators.validators().iter().map(|known| known.node);
        self.terms = match self.mark.next_validators.epoch() {
            0 => validators.map(|node| (node, 0)).collect(),
            _ => {
                let history = self.mark.known_history(&self.genesis, self.group);
                validators.filter_map(|node| Some((node, history.since(node)?))).collect()
            }
        };
    }

    /// Handles a peer's answer about this node's directory.
    pub(super) fn on_welcome(&mut self, from: NodeId, answer: Answer, out: &mut Output) {
        // Keep the first answer of a voting peer. Later claims only add heights that were decided
        // without this node.
        if !self.voting_status.is_answered_by(from) {
            self.voting_status.answers.insert(from, answer);
        }
        self.resolve_voting_status(out);
    }

    /// Determines the first height at which this node may vote, once enough peers have answered.
    fn resolve_voting_status(&mut self, out: &mut Output) {
        if self.voting_status.votes_from.is_some() {
            return;
        }
        let sets = [&self.mark.validators, &self.mark.next_validators];
        if sets.iter().all(|set| self.is_confirmed(set)) {
            return self.vote_from(1, out);
        }
        let are_lost = !sets.iter().all(|set| self.tolerates_lost_disks(set));
        let since = are_lost.then(|| self.voting_status.lost_since.unwrap_or(self.now));
        self.voting_status.lost_since = since;
        if since.is_some_and(|since| self.now < since + LOST_FOR) {
            return;
        }
        let lost: Option<Vec<_>> = sets.iter().map(|set| self.may_have_voted_at(set)).collect();
        // The claims must come from the validators of that height, so catch up to it first.
        let highest = lost.and_then(|heights| heights.into_iter().max());
        let Some(highest) = highest.filter(|height| *height <= self.mark.height + 2) else {
            return;
        };
        // The signers of the last height may no longer be validators. This node may also have known
        // that height with its old directory, and voted at the next.
        let highest = highest.max(self.next());
        planted!(WipedVotesAtOnce, highest = 0);
        self.vote_from(highest.saturating_add(1), out);
    }

    /// Returns the total power of the peers whose answer satisfies `predicate`.
    fn power_of(
        &self,
        validators: &ValidatorSet,
        predicate: impl Fn(Option<&Answer>) -> bool,
    ) -> u64 {
        let all = validators.validators().iter().filter(|known| known.node != self.node.number());
        let answer = |node| self.voting_status.answers.get(&NodeId::new(node));
        all.filter(|known| predicate(answer(known.node))).map(|known| known.power).sum()
    }

    /// Returns whether enough of `validators` have confirmed this node's directory.
    fn is_confirmed(&self, validators: &ValidatorSet) -> bool {
        let power = self.power_of(validators, |answer| answer.is_some_and(|it| it.is_confirmed));
        self.is_enough(validators, power)
    }

    /// Returns the last height at which this node may have voted with another directory. Returns
    /// `None` while confirmation is still possible, or too few of `validators` have answered.
    fn may_have_voted_at(&self, validators: &ValidatorSet) -> Option<u64> {
        let may_confirm =
            self.power_of(validators, |answer| answer.is_none_or(|it| it.is_confirmed));
        if self.is_enough(validators, may_confirm) {
            return None;
        }
        // A peer that also lost its disk has forgotten its claims, so wait for other peers. If more
        // disks are lost than tolerated, that wait might never end, so such peers count too.
        let are_tolerated = self.tolerates_lost_disks(validators);
        // The claims of enough peers bound the height that a quorum may have decided.
        let claims = self.voting_status.answers.iter().filter(|(_, it)| it.votes || !are_tolerated);
        let claims = claims.map(|(node, it)| (*node, it.claim));
        let is_enough = |power| self.intersects_every_quorum(validators, power);
        claimed_by_enough(validators, claims, is_enough).map(|claim| claim.saturating_add(1))
    }

    /// Returns whether the fault model tolerates the lost disks, including this node's. A peer that
    /// does not vote yet counts as lost.
    fn tolerates_lost_disks(&self, validators: &ValidatorSet) -> bool {
        let forgets = self.power_of(validators, |answer| answer.is_some_and(|it| !it.votes));
        let lost = forgets + self.own_power(validators);
        lost <= self.fault_model.tolerates(validators.total_power())
    }

    /// Returns whether any two sets of peers with `power` share an honest validator with an intact
    /// disk. A validator that lost its disk may confirm a second directory.
    fn is_enough(&self, validators: &ValidatorSet, power: u64) -> bool {
        let others = validators.total_power().saturating_sub(self.own_power(validators));
        2 * power > others + self.faulty_peer_power(validators)
    }

    /// Returns whether peers with `power` share an honest validator with every quorum. If this node
    /// has much power, it may have formed a quorum with few peers.
    fn intersects_every_quorum(&self, validators: &ValidatorSet, power: u64) -> bool {
        let without = validators.total_power().saturating_sub(power);
        !validators.is_quorum(without + self.byzantine_peer_power(validators), self.fault_model)
    }

    fn own_power(&self, validators: &ValidatorSet) -> u64 {
        validators.get(self.node.number()).map_or(0, |it| it.power)
    }

    /// Returns how much power may fail in addition to this node, which counts as failed.
    fn faulty_peer_power(&self, validators: &ValidatorSet) -> u64 {
        let may_fail = self.fault_model.tolerates(validators.total_power());
        may_fail.saturating_sub(self.own_power(validators))
    }

    /// Returns how much of the peers' power may be Byzantine. Under the crash model that is zero: a
    /// peer that also lost its disk reports that it does not vote.
    fn byzantine_peer_power(&self, validators: &ValidatorSet) -> u64 {
        match self.fault_model {
            FaultModel::Byzantine => self.faulty_peer_power(validators),
            FaultModel::Crash => 0,
        }
    }

    pub(super) fn vote_from(&mut self, height: u64, out: &mut Output) {
        self.voting_status.votes_from = Some(height);
        self.gate = out.write(true, Record::State(self.voting_status.encode(&self.chain)));
        out.timers.push((HANDSHAKE, Some(HELLO_INTERVAL)));
        self.wake_peers_until(height, out);
        self.report_members(out);
    }

    /// Makes the peers decide the heights below `height`, even without frames. If they stayed idle
    /// until another disk was lost, the next height could lack a quorum forever.
    fn wake_peers_until(&self, height: u64, out: &mut Output) {
        if height > self.next() {
            self.send(self.others(), message::wake(&self.chain, self.next()), out);
            out.timers.push((HANDSHAKE, Some(HANDSHAKE_INTERVAL)));
        }
    }

    /// Stores new evidence, up to the limit per validator, and reports it to the host.
    pub(super) fn store_evidence(&mut self, found: Vec<Evidence>, out: &mut Output) {
        let before = self.voting_status.evidence.len();
        for evidence in found {
            let of = |known: &&Evidence| known.validator() == evidence.validator();
            let is_known = self.voting_status.evidence.contains(&evidence);
            if is_known || self.voting_status.evidence.iter().filter(of).count() >= EVIDENCE_EACH {
                continue;
            }
            out.evidence.push(evidence.encode().into());
            self.voting_status.evidence.push(evidence);
        }
        if self.voting_status.evidence.len() > before {
            out.write(false, Record::State(self.voting_status.encode(&self.chain)));
        }
    }

    /// Describes the recorded misbehaviour of `node`, if any.
    pub(super) fn misbehaviour_of(&self, node: NodeId) -> Option<String> {
        let of = |known: &&Evidence| known.validator() == node.number();
        let evidence = self.voting_status.evidence.iter().find(of)?;
        let (misbehaviour, height, round) =
            (evidence.description(), evidence.height(), evidence.round());
        Some(format!(
            "{misbehaviour} at height {height}, round {round}: both signatures are kept; replace \
             its key or the node"
        ))
    }

    /// Returns a message that explains why this node does not vote.
    pub(super) fn why_it_does_not_vote(&self) -> String {
        if !self.has_key() {
            return self.lacks_key();
        }
        match self.voting_status.votes_from {
            Some(from) => format!(
                "this node's disk was lost: it votes from height {from} on, where it cannot have \
                 voted before"
            ),
            None if self.others().is_empty() => format!(
                "{} began this cluster alone, but its data directory is new. Other nodes may have \
                 joined and decided more heights, so it cannot decide alone. Start it with its \
                 previous directory. If that is lost, list the other nodes in \
                 `[transport.quic.peers]` so that it can catch up. If no node has the data, or \
                 nothing was ever decided, create a new cluster: `quorate init-cluster --driver \
                 quorum`",
                self.node
            ),
            None => {
                let silent: Vec<_> = self
                    .others()
                    .into_iter()
                    .filter(|node| !self.voting_status.answers.contains_key(node))
                    .map(|node| node.to_string())
                    .collect();
                // The simulator matches "new directory" in both messages; it must not change.
                if silent.is_empty() {
                    return "this node has a new directory, and votes once it has caught up".into();
                }
                format!(
                    "this node has a new directory and votes once enough peers have recorded it; \
                     no contact with {}",
                    silent.join(", ")
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::{BodyKind, ChangeProposal, Header, ValidatorChange, body_hash};

    use super::*;
    use crate::engine::testing::{genesis, genesis_with, header_after, key, open, opening};
    use crate::message::PeerMessage;

    /// Returns whether `node`, which votes from `votes_from` on, confirms the directory of `other`.
    /// Nodes 1 to 4 are founders, and node 5 joined later.
    fn confirms(node: u64, votes_from: Option<u64>, other: u64) -> bool {
        let genesis = genesis(FaultModel::Byzantine, 1..=4);
        let (chain, mut out) = (genesis.chain(0), Output::default());
        let mut engine = open(&genesis, opening(&genesis, node));
        let add = ValidatorChange::add(&genesis.key_chain(), 5, 1, &key(5)).unwrap();
        let body = ChangeProposal::new(vec![add.clone()], Vec::new()).unwrap().body(&[]).encode();
        let before = engine.mark;
        let (kind, hash) = (BodyKind::Members, body_hash(BodyKind::Members, &body));
        let header = Header { kind, body: hash, ..header_after(&before) };
        let changed = before.validators.change(&genesis.key_chain(), &[add]).unwrap();
        let head = Bytes::from(header.encode());
        engine.mark = before.after(&header, head, Bytes::new(), Some((&body, changed)));
        engine.learn_terms();
        engine.voting_status.votes_from = votes_from;
        let since = if other == 5 { 3 } else { 0 };
        engine.on_hello(NodeId::new(other), [9; 16], since, &mut out);
        // A repeated hello gets the same answer.
        engine.on_hello(NodeId::new(other), [9; 16], since, &mut out);
        let answers =
            out.sends.iter().map(|send| match PeerMessage::decode(&chain, &send.message) {
                Ok(PeerMessage::Welcome { answer, .. }) => answer.is_confirmed,
                _ => panic!("it answers"),
            });
        let answers: Vec<_> = answers.collect();
        assert_eq!(answers.len(), 2);
        assert_eq!(answers[0], answers[1]);
        answers[0]
    }

    /// The first of five validators lost its disk. It has power 3, so it forms a quorum with any
    /// one peer.
    #[test]
    fn wiped_node_waits_for_claims_that_intersect_every_quorum() {
        let power = |node| if node == 1 { 3 } else { 1 };
        let genesis = genesis_with(FaultModel::Crash, (1..=5).map(|node| (node, power(node))));
        let (mut engine, mut out) = (open(&genesis, opening(&genesis, 1)), Output::default());
        let answer = |claim| Answer { is_confirmed: false, claim, votes: true };
        for ignorant in 3..=5 {
            engine.on_welcome(NodeId::new(ignorant), answer(0), &mut out);
        }
        assert_eq!(engine.voting_status.votes_from, None, "the second may have decided with it");
        engine.on_welcome(NodeId::new(2), answer(1), &mut out);
        assert_eq!(engine.voting_status.votes_from, Some(3));
    }

    /// A validator missed the announcements before it joined, so it could mistake a replacement
    /// disk for a first one.
    #[test]
    fn newer_validator_does_not_confirm_directory_of_older_one() {
        assert!(confirms(2, Some(1), 1) && confirms(2, Some(1), 5));
        assert!(!confirms(5, Some(1), 1));
    }

    /// The next height to decide is 2.
    #[test]
    fn recovered_validator_confirms_only_newer_validators() {
        assert!(!confirms(2, Some(2), 1));
        assert!(confirms(2, Some(2), 5));
        assert!(confirms(2, None, 1) && confirms(2, Some(3), 1), "it does not vote yet");
    }
}
