//! Voting status. A node that lost its disk must never vote at a height where it may have voted.
//!
//! ```text
//!   hello (directory id, validator since) ---> all peers: each stores the first id that it sees
//!   welcome (id confirmed?, frontier, votes?) <---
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
mod tally;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_certificate::Evidence;
use quorate_driver_api::{Now, Outgoing, Output, Record};
use quorate_replicator::{NodeId, planted};

use self::tally::Tally;
use super::evidence::EvidenceStore;
use super::gate::Gate;
use super::timers::HANDSHAKE;
use super::view::View;
use super::{own_key, send};
use crate::keys::Keys;
use crate::message::{self, Answer};
use crate::state_record::{Incarnation, StateRecord};

/// How often a node with a new data directory asks its peers to confirm the directory.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(200);

/// How long to wait before concluding that more disks were lost than the fault model tolerates.
/// Nodes that start for the first time look the same, but begin to vote within this time.
const LOST_FOR: Duration = Duration::from_secs(1);

/// How often a voting node repeats its hello to peers that have not answered. A lagging peer may
/// not know yet that this node is a validator.
const HELLO_INTERVAL: Duration = Duration::from_secs(5);

/// How the status of a node begins while it waits for its peers to confirm its directory.
pub(crate) const UNCONFIRMED: &str = "this node has a new directory";

/// A directory id, and the height since which its node has been a validator.
type Directory = (Incarnation, u64);

/// Since when a node has continuously been a validator.
#[derive(Clone, Copy, Debug, Default)]
struct Term {
    height: u64,
    /// The first epoch of this term in which it had its present key.
    key_epoch: u64,
}

/// The heights at which this node may vote, and the handshake that determines them.
#[derive(Debug)]
pub(super) struct VotingStatus {
    incarnation: Incarnation,
    record: StateRecord,
    terms: BTreeMap<u64, Term>,
    /// The peers' answers about this node's directory.
    answers: BTreeMap<NodeId, Answer>,
    /// Since when more disks appear lost than the fault model tolerates.
    lost_since: Option<Now>,
    /// Why the only validator of the genesis may not found the cluster.
    pub(super) missing_permission: Option<String>,
}

impl VotingStatus {
    pub(super) fn new(incarnation: Incarnation, record: StateRecord, view: &View) -> Self {
        Self {
            incarnation,
            record,
            terms: terms(view),
            answers: BTreeMap::new(),
            lost_since: None,
            missing_permission: None,
        }
    }

    /// Returns whether this node votes at the next height.
    pub(super) fn votes(&self, view: &View, keys: &Keys) -> bool {
        own_key::is_present(view, keys) && self.is_eligible(view)
    }

    /// Returns whether this node knows the first height at which it may vote.
    pub(super) const fn is_resolved(&self) -> bool {
        self.record.votes_from.is_some()
    }

    /// Returns the stored evidence, which shares a log record with the voting status.
    pub(super) fn evidence(&self) -> &[Evidence] {
        &self.record.evidence
    }

    /// Returns the validators with evidence against them since they have joined or got a new key.
    pub(super) fn offenders(&self) -> Vec<NodeId> {
        let has_offended = |(node, term): &(&u64, &Term)| {
            self.evidence()
                .iter()
                .any(|it| it.validator() == **node && it.epoch() >= term.key_epoch)
        };
        self.terms.iter().filter(has_offended).map(|(node, _)| NodeId::new(*node)).collect()
    }

    pub(super) const fn evidence_store(&mut self) -> EvidenceStore<'_> {
        EvidenceStore::new(&mut self.record)
    }

    /// Recomputes since when each node is a validator, after the validators have changed.
    pub(super) fn learn_terms(&mut self, view: &View) {
        self.terms = terms(view);
    }

    /// Asks peers to confirm this node's directory, until the voting status is known and all peers
    /// have answered. Returns whether this call has resolved the status.
    #[must_use]
    pub(super) fn run_handshake(&mut self, view: &View, gate: &mut Gate, out: &mut Output) -> bool {
        let Some(since) = self.since(view.node) else { return false };
        if since > self.record.since {
            // This node was added again, so no peer knows its directory yet.
            (self.record.since, self.record.votes_from) = (since, None);
            self.answers.clear();
        }
        let others = view.others();
        if let Some(from) = self.record.votes_from {
            if others.iter().any(|node| !self.is_answered_by(*node)) {
                self.send_hello(others, view, out);
                out.timers.push((HANDSHAKE, Some(HELLO_INTERVAL)));
            }
            wake_peers_until(from, view, out);
            return false;
        }
        if others.is_empty() {
            // This node founded the cluster alone, with another directory. It must wait for a
            // message from a node that has joined since.
            return false;
        }
        self.send_hello(others, view, out);
        let is_resolved = self.resolve(view, gate, out);
        if !is_resolved {
            out.timers.push((HANDSHAKE, Some(HANDSHAKE_INTERVAL)));
        }
        is_resolved
    }

    /// Sends this node's directory id to peers that have not answered yet. Every peer should store
    /// the id, because the peers that have it may be removed.
    pub(super) fn send_hello(&self, mut to: Vec<NodeId>, view: &View, out: &mut Output) {
        to.retain(|node| !self.is_answered_by(*node));
        if self.since(view.node) == Some(self.record.since) {
            let hello = message::hello(&view.chain, &self.incarnation, self.record.since);
            send::urgent(to, hello, out);
        }
    }

    /// Answers a peer that announces its directory. `frontier` is this node's
    /// [frontier](super::frontiers).
    pub(super) fn on_hello(
        &mut self,
        from: NodeId,
        (incarnation, since): Directory,
        frontier: u64,
        view: &View,
        gate: &mut Gate,
        out: &mut Output,
    ) {
        let Some(own) = self.since(view.node) else { return };
        if self.since(from) != Some(since) {
            // One side has not yet seen the sender's removal or return. The sender retries.
            return;
        }
        let known = self.record.known.get(&from).filter(|(known, _)| *known == since);
        let known = known.map(|(_, incarnation)| *incarnation);
        // Store the id only if this node would know of an earlier directory of the sender.
        let is_new = known.is_none() && own <= since && self.remembers(since, view);
        if is_new {
            let all_validators = view.all_validators();
            self.record.known.retain(|node, _| all_validators.contains(node));
            self.record.known.insert(from, (since, incarnation));
            gate.write(Record::State(self.record.encode(&view.chain)), out);
        }
        let is_confirmed = is_new || known == Some(incarnation);
        let answer = Answer { is_confirmed, frontier, votes: self.is_eligible(view) };
        let message = message::welcome(&view.chain, (&incarnation, since), answer);
        // The id must be durable before this node confirms it.
        out.sends.push(Outgoing { to: vec![from], after: gate.seq(), urgent: true, message });
    }

    /// Handles a peer's answer about `directory`. Returns whether it has resolved the status.
    #[must_use]
    pub(super) fn on_welcome(
        &mut self,
        from: NodeId,
        directory: Directory,
        answer: Answer,
        view: &View,
        gate: &mut Gate,
        out: &mut Output,
    ) -> bool {
        if directory != (self.incarnation, self.record.since) {
            return false;
        }
        // Keep the first answer of a voting peer. Later frontiers only add heights that were
        // decided without this node.
        if !self.is_answered_by(from) {
            self.answers.insert(from, answer);
        }
        !self.is_resolved() && self.resolve(view, gate, out)
    }

    /// Persists that this node may vote from `height` on.
    pub(super) fn vote_from(
        &mut self,
        height: u64,
        view: &View,
        gate: &mut Gate,
        out: &mut Output,
    ) {
        self.record.votes_from = Some(height);
        gate.write(Record::State(self.record.encode(&view.chain)), out);
        out.timers.push((HANDSHAKE, Some(HELLO_INTERVAL)));
        wake_peers_until(height, view, out);
    }

    /// Returns a message that explains why this node does not vote.
    pub(super) fn why_not_voting(&self, view: &View, keys: &Keys) -> String {
        if !own_key::is_present(view, keys) {
            return own_key::missing(view).to_string();
        }
        match self.record.votes_from {
            Some(from) => format!(
                "this node's disk was lost: it votes from height {from} onwards, because it may \
                 have already voted at earlier heights"
            ),
            None if view.others().is_empty() => format!(
                "{}{} began this cluster alone, but its data directory is new. Other nodes may \
                 have joined and decided more heights, so it cannot decide alone. Start it with \
                 its previous directory. If that is lost, list the other nodes in \
                 `[transport.quic.peers]` so that it can catch up. If no node has the data, or \
                 nothing was ever decided, create a new cluster: `quorate init-cluster --driver \
                 quorum`",
                self.missing_permission
                    .as_ref()
                    .map(|it| format!("{it}. Otherwise, "))
                    .unwrap_or_default(),
                view.node
            ),
            None => {
                let silent: Vec<_> = view
                    .others()
                    .into_iter()
                    .filter(|node| !self.answers.contains_key(node))
                    .map(|node| node.to_string())
                    .collect();
                if silent.is_empty() {
                    return format!("{UNCONFIRMED}, and votes once it has caught up");
                }
                format!(
                    "{UNCONFIRMED} and votes once enough peers have recorded it; no contact with {}",
                    silent.join(", ")
                )
            }
        }
    }

    /// Returns whether this node is past all heights where it may have voted with another
    /// directory.
    fn is_eligible(&self, view: &View) -> bool {
        self.record.votes_from.is_some_and(|from| from <= view.next())
    }

    /// Returns whether `node` has answered while eligible to vote.
    fn is_answered_by(&self, node: NodeId) -> bool {
        self.answers.get(&node).is_some_and(|answer| answer.votes)
    }

    /// Returns whether this node would remember a directory id announced since height `since`.
    ///
    /// A node that votes again after a disk loss has forgotten earlier announcements. A node that
    /// does not vote yet may still confirm: it counts among the tolerated failures, and the other
    /// validators all remember the id. Founders that start together also need its confirmation.
    fn remembers(&self, since: u64, view: &View) -> bool {
        let from = self.record.votes_from;
        from.is_none_or(|from| from == 1 || from > view.next() || from < since)
    }

    /// Returns the height since which `node` has continuously been a validator, or `None` if it is
    /// not in the latest known set.
    fn since(&self, node: NodeId) -> Option<u64> {
        self.terms.get(&node.number()).map(|term| term.height)
    }

    /// Sets the first height at which this node may vote. Returns false if more answers are needed.
    fn resolve(&mut self, view: &View, gate: &mut Gate, out: &mut Output) -> bool {
        let Some(height) = self.first_safe_height(view) else { return false };
        self.vote_from(height, view, gate, out);
        true
    }

    /// Returns the first height at which this node cannot have voted with another directory.
    fn first_safe_height(&mut self, view: &View) -> Option<u64> {
        let sets = [&view.mark.validators, &view.mark.next_validators];
        let tallies = sets.map(|validators| Tally::new(&self.answers, validators, view));
        if tallies.iter().all(Tally::is_confirmed) {
            return Some(1);
        }
        let are_lost = !tallies.iter().all(Tally::tolerates_lost_disks);
        self.lost_since = are_lost.then(|| self.lost_since.unwrap_or(view.now));
        if self.lost_since.is_some_and(|since| view.now < since + LOST_FOR) {
            return None;
        }
        let [current, next] = tallies.map(|tally| tally.may_have_voted_at());
        let highest = current?.max(next?);
        // The frontiers must come from the validators of that height, so catch up to it first.
        if highest > view.mark.height + 2 {
            return None;
        }
        // The signers of the last height may no longer be validators. This node may also have known
        // that height with its old directory, and voted at the next.
        let highest = highest.max(view.next());
        planted!(WipedVotesAtOnce, highest = 0);
        Some(highest.saturating_add(1))
    }
}

/// Returns the term of each of the latest validators.
fn terms(view: &View) -> BTreeMap<u64, Term> {
    let validators = view.mark.next_validators.validators().iter().map(|known| known.node);
    match view.mark.next_validators.epoch() {
        0 => validators.map(|node| (node, Term::default())).collect(),
        newest => {
            let history = view.mark.known_history(&view.genesis, view.group);
            let term = |node| {
                let key = |epoch| Some(&history.of_epoch(epoch)?.get(node)?.key);
                let key_epoch =
                    (0..=newest).rev().take_while(|it| key(*it) == key(newest)).last()?;
                Some((node, Term { height: history.since(node)?, key_epoch }))
            };
            validators.filter_map(term).collect()
        }
    }
}

/// Makes the peers decide the heights below `height`, even without frames. If they stayed idle
/// until another disk was lost, the next height could lack a quorum forever.
fn wake_peers_until(height: u64, view: &View, out: &mut Output) {
    if height > view.next() {
        send::urgent(view.others(), message::wake(&view.chain, view.next()), out);
        out.timers.push((HANDSHAKE, Some(HANDSHAKE_INTERVAL)));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_certificate::{
        BodyKind, ChangeProposal, FaultModel, Header, ValidatorChange, body_hash,
    };

    use super::*;
    use crate::engine::testing::{genesis, genesis_with, header_after, key, view};
    use crate::message::PeerMessage;

    const INCARNATION: Incarnation = [1; 16];

    /// Returns whether `node`, which votes from `votes_from` on, confirms the directory of `other`.
    /// Nodes 1 to 4 are founders, and node 5 joined later.
    fn confirms(node: u64, votes_from: Option<u64>, other: u64) -> bool {
        let genesis = genesis(FaultModel::Byzantine, 1..=4);
        let (chain, mut out) = (genesis.chain(0), Output::default());
        let mut view = view(&genesis, node);
        let add = ValidatorChange::add(&genesis.key_chain(), 5, 1, &key(5)).unwrap();
        let body = ChangeProposal::new(vec![add.clone()], Vec::new()).unwrap().body(&[]).encode();
        let before = view.mark;
        let (kind, hash) = (BodyKind::Members, body_hash(BodyKind::Members, &body));
        let header = Header { kind, body: hash, ..header_after(&before) };
        let changed = before.validators.change(&genesis.key_chain(), &[add]).unwrap();
        let head = Bytes::from(header.encode());
        view.mark = before.after(&header, head, Bytes::new(), Some((&body, changed)));
        let record = StateRecord { votes_from, ..StateRecord::default() };
        let (mut status, mut gate) =
            (VotingStatus::new(INCARNATION, record, &view), Gate::default());
        let directory = ([9; 16], if other == 5 { 3 } else { 0 });
        status.on_hello(NodeId::new(other), directory, 1, &view, &mut gate, &mut out);
        // A repeated hello gets the same answer.
        status.on_hello(NodeId::new(other), directory, 1, &view, &mut gate, &mut out);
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
    fn wiped_node_waits_for_frontiers_that_intersect_every_quorum() {
        let power = |node| if node == 1 { 3 } else { 1 };
        let genesis = genesis_with(FaultModel::Crash, (1..=5).map(|node| (node, power(node))));
        let (view, mut gate, mut out) = (view(&genesis, 1), Gate::default(), Output::default());
        let mut status = VotingStatus::new(INCARNATION, StateRecord::default(), &view);
        let mut decline = |node, frontier| {
            let answer = Answer { is_confirmed: false, frontier, votes: true };
            let (from, directory) = (NodeId::new(node), (INCARNATION, 0));
            let is_resolved =
                status.on_welcome(from, directory, answer, &view, &mut gate, &mut out);
            assert_eq!(is_resolved, status.is_resolved());
            status.record.votes_from
        };
        for ignorant in 3..=5 {
            assert_eq!(decline(ignorant, 0), None, "the second may have decided with it");
        }
        assert_eq!(decline(2, 1), Some(3));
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
