//! Voting invariants that must hold despite Byzantine validators. They cover the messages of honest
//! validators, the certificates of decided heights, and the nodes that evidence accuses.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_certificate::{
    Audit, BodyKind, Certificate, ChainId, ChangeProposal, Decided, Evidence, FaultModel, Genesis,
    HEADER_BYTES, Header, MembersBody, Signature, ValidatorHistory, ValidatorSet, ValueId,
    VoteType, is_provable, vote_bytes,
};
use quorate_driver_api::Message;
use quorate_driver_quorum::changes_in;
use quorate_driver_quorum::simulation::{self, Ballot, Heard};
use quorate_replicator::NodeId;
use quorate_storage::{Body, Entry, Index, Tag};

use super::forgery;
use super::keyring::Keyring;
use super::scenario::{Control, Scenario};
use crate::call_keys::CallKeys;
use crate::cluster::report::Changed;
use crate::cluster::swarm::CONVERGENCE_TIMEOUTS;
use crate::copies::Copies;
use crate::violation::{Checked, violation};

/// The per-seed configuration of a group of validators.
#[derive(Debug)]
pub(super) struct VotesConfig {
    pub(super) scenario: Scenario,
    pub(super) control: Control,
    pub(super) genesis: Genesis,
    /// All nodes that can ever be validators.
    pub(super) nodes: Vec<NodeId>,
    /// The genesis validators.
    pub(super) founders: Vec<NodeId>,
    pub(super) byzantine_nodes: BTreeSet<NodeId>,
    /// The number of nodes that may lose their disks.
    pub(super) losses: usize,
    pub(super) keyring: Keyring,
    /// Whether operators also change the signature scheme.
    pub(super) schemes: bool,
    /// Whether the final audit covers every node's log or just one.
    pub(super) audits_all: bool,
}

/// The voting history of a group, across all nodes and restarts.
#[derive(Debug)]
pub(crate) struct Votes {
    of: VotesConfig,
    chain: ChainId,
    /// The nodes that have lost their disks.
    lost: BTreeSet<NodeId>,
    /// The nodes whose operators approved each change proposal, by its digest.
    asked: BTreeMap<[u8; 32], BTreeSet<NodeId>>,
    /// An epoch, and the validator sets that its change proposals would produce.
    possible: (u64, Vec<ValidatorSet>),
    /// The changes that were decided.
    pub(crate) changed: Changed,
    /// An audit of every decided height.
    audit: Audit,
    /// The votes of honest nodes, by height, round, type and node.
    sent: BTreeMap<(u64, u32, bool, NodeId), Option<ValueId>>,
    /// How many pieces of evidence honest nodes found.
    pub(crate) evidence: u64,
    /// The highest round in which a height was decided.
    pub(crate) latest_round: u64,
    /// The number of tampered certificates that were rejected.
    pub(crate) refused: u64,
}

impl Votes {
    pub(super) fn new(of: VotesConfig) -> Self {
        Self {
            chain: of.genesis.chain(0),
            audit: Audit::new(&of.genesis, 0),
            of,
            lost: BTreeSet::new(),
            asked: BTreeMap::new(),
            possible: (0, Vec::new()),
            changed: Changed::default(),
            sent: BTreeMap::new(),
            evidence: 0,
            latest_round: 0,
            refused: 0,
        }
    }

    /// Returns signing keys for clients, if the genesis requires signed frames.
    pub(crate) fn call_keys(&self) -> Option<CallKeys> {
        self.of.genesis.signed_frames().then(|| CallKeys::new(self.of.genesis.clone()))
    }

    /// Returns all nodes that can ever be validators.
    pub(crate) fn nodes(&self) -> &[NodeId] {
        &self.of.nodes
    }

    /// Returns the genesis validators.
    pub(crate) fn founders(&self) -> &[NodeId] {
        &self.of.founders
    }

    pub(crate) const fn keyring(&self) -> &Keyring {
        &self.of.keyring
    }

    pub(crate) const fn genesis(&self) -> &Genesis {
        &self.of.genesis
    }

    /// Returns whether operators also change the signature scheme.
    pub(crate) const fn changes_schemes(&self) -> bool {
        self.of.schemes
    }

    pub(crate) fn is_byzantine(&self, node: NodeId) -> bool {
        self.of.byzantine_nodes.contains(&node)
    }

    /// Returns whether the liars also forge the packets of their hosts.
    pub(crate) fn forges_packets(&self) -> bool {
        self.of.scenario == Scenario::Forge
    }

    /// Returns the nodes that run as two processes.
    pub(crate) fn twins(&self) -> Vec<NodeId> {
        match self.of.scenario {
            Scenario::Twins => self.of.byzantine_nodes.iter().copied().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns whether the honest nodes are partitioned into halves, each with one of every twin.
    pub(crate) fn is_split(&self) -> bool {
        self.of.control == Control::TooManyLiars && self.of.scenario == Scenario::Twins
    }

    /// Returns whether the final audit covers every node's log.
    pub(crate) const fn audits_all(&self) -> bool {
        self.of.audits_all
    }

    pub(super) fn byzantine_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.of.byzantine_nodes.iter().copied()
    }

    pub(super) const fn chain(&self) -> &ChainId {
        &self.chain
    }

    /// Returns whether the node sends forged snapshots.
    pub(crate) fn forges(&self, node: NodeId) -> bool {
        self.of.scenario == Scenario::LyingPeer && self.is_byzantine(node)
    }

    /// Returns the Byzantine validator that serves only its own client, if any.
    pub(crate) fn censor(&self) -> Option<NodeId> {
        match self.of.scenario {
            Scenario::Censor => self.of.byzantine_nodes.first().copied(),
            _ => None,
        }
    }

    /// Returns whether founders can finish their first start while a minority is permanently down.
    pub(crate) fn founds_without_some(&self) -> bool {
        self.of.genesis.fault_model() == FaultModel::Byzantine
    }

    /// Returns whether a restart loses the node's journal, and whether it loses undecided batches.
    pub(crate) fn forgets(&self, node: NodeId) -> (bool, bool) {
        match self.of.control {
            _ if self.is_byzantine(node) => {
                let forgets = self.of.scenario == Scenario::Amnesia;
                (forgets, forgets)
            }
            Control::NoJournal => (true, false),
            Control::NoBodies => (false, true),
            _ => (false, false),
        }
    }

    /// Returns whether nodes treat unflushed writes as durable.
    pub(crate) fn is_unflushed(&self) -> bool {
        self.of.control == Control::NoFlush
    }

    /// Returns whether the group can tolerate the loss of this node's disk.
    pub(crate) fn may_lose(&self, node: NodeId) -> bool {
        let is_next = self.lost.contains(&node) || self.lost.len() < self.of.losses;
        !self.is_byzantine(node) && is_next && self.tolerates_failures(&[node].into())
    }

    /// Returns whether the group tolerates the failure of `others` on top of its Byzantine nodes
    /// and lost disks. Checks the upcoming validator sets and all that pending changes may produce.
    pub(crate) fn tolerates_failures(&self, others: &BTreeSet<NodeId>) -> bool {
        let newest = self.validators().at(u64::MAX);
        let (epoch, possible) = &self.possible;
        let possible = possible.iter().filter(|_| *epoch == newest.epoch());
        [newest, self.next_validators()]
            .into_iter()
            .chain(possible)
            .all(|set| self.is_tolerated_by(set, others))
    }

    fn is_tolerated_by(&self, set: &ValidatorSet, others: &BTreeSet<NodeId>) -> bool {
        let fails = |node: NodeId| {
            self.is_byzantine(node) || self.lost.contains(&node) || others.contains(&node)
        };
        let all = set.validators().iter();
        let power = all.filter(|known| fails(NodeId::new(known.node))).map(|known| known.power);
        power.sum::<u64>() <= self.of.genesis.fault_model().tolerates(set.total_power())
    }

    /// Returns the time in which a healed group must converge, in multiples of `Swarm::timeout`.
    ///
    /// A Byzantine validator can waste every round that it proposes in, and round timeouts grow. A
    /// node that lost its disk resumes voting two heights after the one it learns of. In 1,200
    /// runs, the maximum was 9.8 and the median below 1.
    pub(crate) fn convergence_timeouts(&self) -> u32 {
        if self.of.byzantine_nodes.is_empty() && self.lost.is_empty() {
            CONVERGENCE_TIMEOUTS
        } else {
            15
        }
    }

    pub(crate) fn loses(&mut self, node: NodeId) {
        self.lost.insert(node);
    }

    // ----- validator set changes

    /// Returns the validator sets by height.
    pub(crate) const fn validators(&self) -> &ValidatorHistory {
        self.audit.validators()
    }

    fn tip(&self) -> u64 {
        self.audit.tip().map_or(0, |(height, _)| height)
    }

    /// Returns the validators of the next height to be decided.
    pub(crate) fn next_validators(&self) -> &ValidatorSet {
        self.validators().at(self.tip() + 1)
    }

    /// Returns the set that a new change applies to, or `None` while a decided change is not yet in
    /// effect.
    pub(crate) fn base(&self) -> Option<&ValidatorSet> {
        let base = self.next_validators();
        (self.validators().at(u64::MAX).epoch() == base.epoch()).then_some(base)
    }

    /// Returns whether operators may propose `change_proposal`, and if so records the resulting
    /// set. The change must be valid, and the set must tolerate the Byzantine nodes, the lost disks
    /// and the `corrupted` nodes, which may lose theirs at the next start.
    pub(crate) fn may_propose(
        &mut self,
        change_proposal: &ChangeProposal,
        corrupted: &BTreeSet<NodeId>,
    ) -> bool {
        let Some(base) = self.base() else { return false };
        let Ok(changed) = base.change(&self.of.genesis.key_chain(), change_proposal.changes())
        else {
            return false;
        };
        let epoch = base.epoch();
        if !self.is_tolerated_by(&changed, corrupted) {
            return false;
        }
        if self.possible.0 != epoch {
            self.possible = (epoch, Vec::new());
        }
        self.possible.1.push(changed);
        true
    }

    /// Records that the operator of `node` approves `change_proposal`.
    pub(crate) fn asks(&mut self, node: NodeId, change_proposal: &ChangeProposal) {
        self.asked.entry(change_proposal.digest()).or_default().insert(node);
    }

    /// Returns whether the validator set of any epoch reflects `change_proposal`.
    pub(crate) fn took_effect(&self, change_proposal: &ChangeProposal) -> bool {
        let epochs = 0..=self.validators().at(u64::MAX).epoch();
        let mut sets = epochs.filter_map(|epoch| self.validators().of_epoch(epoch));
        sets.any(|set| change_proposal.is_done(set))
    }

    /// Checks a decided change: every honest approval came from that node's operator, and the
    /// change takes effect two heights later.
    fn changes(&mut self, height: u64, body: &[u8]) -> Checked {
        let change_proposal = MembersBody::decode(body).and_then(|body| ChangeProposal::of(&body));
        let Ok((change_proposal, approvals)) = change_proposal else {
            return violation(format!("height {height} has a malformed change proposal"));
        };
        let epoch = |height| self.validators().at(height).epoch();
        let epochs = [height, height + 1, height + 2, u64::MAX].map(epoch);
        let before = epochs[0];
        if epochs != [before, before, before + 1, before + 1] {
            return violation(format!(
                "the change at height {height} did not take effect exactly two heights later; \
                 epochs: {epochs:?}"
            ));
        }
        let asked = self.asked.get(&change_proposal.digest());
        for (node, _) in approvals {
            let node = NodeId::new(node);
            if !self.is_byzantine(node) && !asked.is_some_and(|asked| asked.contains(&node)) {
                return violation(format!(
                    "height {height} has an approval of {node}, whose operator never approved: \
                     {change_proposal}"
                ));
            }
        }
        change_proposal.changes().iter().for_each(|change| self.changed.add(change));
        Ok(())
    }

    /// Checks that a node's mark after `height` has the right validators for the next two heights.
    pub(crate) fn check_mark(&self, node: NodeId, height: u64, mark: &[u8]) -> Checked {
        let Some(sets) = simulation::validators_after(&self.chain, mark) else {
            return violation(format!("{node} has a malformed mark after height {height}"));
        };
        for (height, set) in (height + 1..).zip(sets) {
            let known = self.validators().at(height);
            if set != *known {
                return violation(format!(
                    "{node} has validators of epoch {} at height {height}, expected epoch {}",
                    set.epoch(),
                    known.epoch()
                ));
            }
        }
        Ok(())
    }

    /// Audits a node's log and checkpoint mark. The audit must find the same changes and approvers
    /// as the audit of the whole run.
    pub(crate) fn audits(
        &self,
        node: NodeId,
        mark: Option<&[u8]>,
        log: &[(Entry, Bytes)],
    ) -> Checked {
        let first = log.first().map_or(1, |(entry, _)| entry.index);
        let wrong =
            |why: String| violation(format!("the audit of the log of {node} failed: {why}"));
        let mut history = ValidatorHistory::new(&self.of.genesis, 0);
        let stored = match mark.map(|mark| changes_in(&self.of.genesis, 0, mark)).transpose() {
            Ok(stored) => stored.unwrap_or_default(),
            Err(why) => return wrong(why.to_string()),
        };
        for [header, body, certificate] in &stored {
            let is_before = Header::decode(header).is_ok_and(|header| header.height < first);
            let decided = Decided { header, body, certificate };
            if is_before && let Err(why) = history.push(decided) {
                return wrong(why.to_string());
            }
        }
        let mut audit = match first {
            1 => Audit::new(&self.of.genesis, 0),
            _ => Audit::after(history, first - 1),
        };
        for (entry, certificate) in log {
            let (header, body) = (&entry.head, &bytes_of(&entry.body));
            if let Err(why) = audit.add(Decided { header, body, certificate }) {
                return wrong(why.to_string());
            }
        }
        let (local, all) = match (audit.finish(), self.audit.finish()) {
            (Ok(local), Ok(all)) => (local, all),
            (Err(why), _) | (_, Err(why)) => return wrong(why.to_string()),
        };
        let expected: Vec<_> = all.changes.iter().filter(|it| it.height <= local.height).collect();
        if local.changes.iter().collect::<Vec<_>>() != expected {
            return wrong(format!("found changes {:?}, expected {expected:?}", local.changes));
        }
        for change in &local.changes {
            let set = self.validators().at(change.height + 1);
            if !self.is_quorum_of(set, change.approved_by.iter().copied().map(NodeId::new)) {
                return wrong(format!("a change lacks a quorum of approvals: {change:?}"));
            }
        }
        Ok(())
    }

    /// Returns whether `honest` and the Byzantine validators together form a quorum at `height`.
    pub(crate) fn is_quorum(&self, height: u64, honest: impl Iterator<Item = NodeId>) -> bool {
        let all = honest.chain(self.of.byzantine_nodes.iter().copied());
        self.is_quorum_of(self.validators().at(height), all)
    }

    fn is_quorum_of(&self, set: &ValidatorSet, nodes: impl Iterator<Item = NodeId>) -> bool {
        let nodes: BTreeSet<_> = nodes.collect();
        let power = |node: &NodeId| set.get(node.number()).map_or(0, |known| known.power);
        set.is_quorum(nodes.iter().map(power).sum(), self.of.genesis.fault_model())
    }

    /// Checks the messages that an honest node sends.
    pub(crate) fn check_messages<'a>(
        &mut self,
        node: NodeId,
        copies: &Copies,
        messages: impl Iterator<Item = &'a Message>,
    ) -> Checked {
        let decoded = messages.filter_map(|message| simulation::hear(&self.chain, message));
        let decoded: Vec<_> = decoded.collect();
        // Record all votes first. Messages sent together are unordered, so a precommit may precede
        // the prevote that justifies it.
        for sent in &decoded {
            match sent {
                Heard::Vote(ballot) if ballot.node == node.number() => self.record_vote(ballot)?,
                // Record relayed votes too, which the honest sender has verified. Their signer may
                // have crashed before sending them directly.
                Heard::Votes(ballots) => {
                    ballots.iter().try_for_each(|ballot| self.record_vote(ballot))?;
                }
                _ => {}
            }
        }
        for sent in decoded {
            match sent {
                Heard::Vote(ballot) if ballot.node == node.number() => {
                    self.votes(node, copies, &ballot)?;
                }
                Heard::Proposal { node: proposer, height, value, line, .. }
                    if proposer == node.number() =>
                {
                    if !copies.has_note(height, &line) {
                        return early(node, height, "a proposal that");
                    }
                    if copies.decided() < height && !copies.has(height, Tag(value)) {
                        return early(node, height, "a proposal whose batch");
                    }
                }
                Heard::Heights(proofs) => {
                    Self::check_own_vote(node, copies, proofs.iter().flatten())?;
                }
                Heard::Votes(ballots) => Self::check_own_vote(node, copies, ballots.iter())?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Records a vote. An honest validator casts one vote per type and round, even across restarts.
    fn record_vote(&mut self, ballot: &Ballot) -> Checked {
        let Ballot { is_precommit, height, round, value, .. } = *ballot;
        let node = NodeId::new(ballot.node);
        if self.is_byzantine(node) {
            return Ok(());
        }
        let known = *self.sent.entry((height, round, is_precommit, node)).or_insert(value);
        if known == value {
            return Ok(());
        }
        let kind = if is_precommit { "precommits" } else { "prevotes" };
        violation(format!("{node} {kind} twice at height {height}, round {round}"))
    }

    /// Checks that an honest node's own vote among `ballots` is durable.
    fn check_own_vote<'a>(
        node: NodeId,
        copies: &Copies,
        mut ballots: impl Iterator<Item = &'a Ballot>,
    ) -> Checked {
        match ballots.find(|ballot| ballot.node == node.number()) {
            Some(own) if !copies.has_note(own.height, &own.line) => {
                early(node, own.height, "a certificate with a vote of its own that")
            }
            _ => Ok(()),
        }
    }

    fn votes(&self, node: NodeId, copies: &Copies, ballot: &Ballot) -> Checked {
        let Ballot { is_precommit, height, round, value, .. } = *ballot;
        if !copies.has_note(height, &ballot.line) {
            return early(node, height, "a vote that");
        }
        let Some(value) = value else { return Ok(()) };
        if copies.decided() < height && !copies.has(height, Tag(value)) {
            return early(node, height, "a vote whose batch");
        }
        if is_precommit && !self.may_have_polka(node, height, round, value) {
            return violation(format!(
                "{node} precommits at height {height}, round {round}, without a quorum of prevotes"
            ));
        }
        let locked = self
            .sent
            .range((height, 0, false, NodeId::new(0))..(height, round, false, NodeId::new(0)));
        let locked = locked
            .filter(|((_, _, is_precommit, by), _)| *is_precommit && *by == node)
            .filter_map(|((_, at, ..), value)| Some((*at, (*value)?)))
            .next_back();
        // A prevote must be justified by an earlier round.
        let end = round + u32::from(is_precommit);
        if let Some((at, other)) = locked
            && other != value
            && !(at + 1..end).any(|newer| self.may_have_polka(node, height, newer, value))
        {
            return violation(format!(
                "{node} is locked at height {height} since round {at}, and votes for another \
                 batch in round {round} without a newer quorum for it"
            ));
        }
        Ok(())
    }

    /// Returns whether `node` may have seen a quorum of prevotes for `value` in `round`. Its own
    /// vote always counts, because it may have crashed between persisting and sending that vote.
    fn may_have_polka(&self, node: NodeId, height: u64, round: u32, value: ValueId) -> bool {
        let first = (height, round, false, NodeId::new(0));
        let votes = self.sent.range(first..(height, round, true, NodeId::new(0)));
        let voters = votes.filter(|(_, it)| **it == Some(value)).map(|((.., by), _)| *by);
        self.is_quorum(height, voters.chain([node]))
    }

    /// Checks a height when an honest node first delivers it. `pick` selects how to tamper with its
    /// certificate.
    pub(crate) fn delivered(&mut self, entry: &Entry, mark: &[u8], pick: u64) -> Checked {
        let index = entry.index;
        let Some((header, certificate)) = simulation::proved(&self.chain, mark) else {
            return violation(format!("height {index} is delivered without a certificate"));
        };
        let body = bytes_of(&entry.body);
        if matches!(entry.body, Body::Frames(_)) && !is_provable(&body) {
            return violation(format!("height {index} has frames that cannot be proven"));
        }
        let decided = Decided { header: &header, body: &body, certificate: &certificate };
        self.check_tampering(index, decided, pick)?;
        match self.audit.add(decided) {
            Ok(found) if found.id() != entry.tag.0 || found.height != index => {
                violation(format!("height {index} is delivered with the header of another entry"))
            }
            Ok(found) => {
                let round = Certificate::decode(&certificate).map_or(0, |it| it.round());
                self.latest_round = self.latest_round.max(u64::from(round));
                if found.kind == BodyKind::Members { self.changes(index, &body) } else { Ok(()) }
            }
            Err(error) => violation(format!("height {index} has no valid proof: {error}")),
        }
    }

    /// Checks that a tampered copy of the certificate is rejected.
    fn check_tampering(&mut self, index: Index, decided: Decided<'_>, pick: u64) -> Checked {
        let Ok(certificate) = Certificate::decode(decided.certificate) else { return Ok(()) };
        let (height, round, value) = (index, certificate.round(), *certificate.value());
        let mut signed = certificate.signatures().to_vec();
        let (signers, mut is_doubled) = (signed.len(), false);
        let mut header = decided.header.to_vec();
        let set = self.validators().at(height);
        let few = |signed: &mut Vec<(u64, Signature)>| {
            while self.is_quorum_of(set, signed.iter().map(|(node, _)| NodeId::new(*node))) {
                signed.pop();
            }
        };
        let changed = match pick % 8 {
            // One signature fewer than a quorum.
            0 => {
                few(&mut signed);
                Certificate::new(height, round, value, signed)
            }
            1 => Certificate::new(height, round + 1, value, signed),
            2 => Certificate::new(height + 1, round, value, signed),
            3 if signed.len() > 1 => {
                // Two signers trade signatures.
                let (one, other) = (signed[0].1.clone(), signed[1].1.clone());
                (signed[0].1, signed[1].1) = (other, one);
                Certificate::new(height, round, value, signed)
            }
            4 => {
                header[(pick >> 8) as usize % HEADER_BYTES] ^= 1 << (pick >> 3 & 7);
                Ok(certificate)
            }
            // Signatures of former validators and retired keys must not count.
            5 if set.epoch() > 0 => {
                few(&mut signed);
                for node in &self.of.nodes {
                    let has_signed = |(signer, _): &(u64, Signature)| *signer == node.number();
                    let Some(key) = self.of.keyring.outdated(*node, set) else { continue };
                    let (kind, number) = (VoteType::Precommit, node.number());
                    let epoch = set.epoch() - (pick >> 3 & 1);
                    let vote =
                        vote_bytes(&self.chain, epoch, kind, height, round, Some(&value), number);
                    let signature = key.sign(&vote).expect("signing succeeds");
                    if !signed.iter().any(has_signed) {
                        signed.push((number, signature));
                    }
                }
                signed.sort_by_key(|(node, _)| *node);
                Certificate::new(height, round, value, signed)
            }
            // Duplicates of one signer replace the missing ones.
            6 => {
                few(&mut signed);
                is_doubled = true;
                Certificate::new(height, round, value, signed)
            }
            // Skip the remaining picks: each check costs a full certificate verification.
            _ => return Ok(()),
        };
        let Ok(changed) = changed else { return Ok(()) };
        let certificate = match is_doubled {
            true => forgery::doubled(&changed, signers),
            false => changed.encode(),
        };
        let changed = Decided { header: &header, certificate: &certificate, ..decided };
        self.refused += 1;
        match self.audit.validators().verify(changed) {
            Ok(_) => violation(format!("a tampered certificate of height {index} is accepted")),
            Err(_) => Ok(()),
        }
    }

    /// Checks that evidence found by an honest node is valid and accuses a Byzantine node.
    pub(crate) fn found(&mut self, node: NodeId, evidence: &Bytes) -> Checked {
        self.evidence += 1;
        let evidence = match Evidence::decode(evidence) {
            Ok(evidence) => evidence,
            Err(error) => return violation(format!("{node} has malformed evidence: {error}")),
        };
        let accused = NodeId::new(evidence.validator());
        let set = self.validators().of_epoch(evidence.epoch());
        match set.map(|set| evidence.verify(&self.chain, set)) {
            None => return violation(format!("{node} has evidence of an unknown epoch")),
            Some(Err(error)) => {
                return violation(format!("evidence found by {node} is invalid: {error}"));
            }
            Some(Ok(())) => {}
        }
        if !self.is_byzantine(accused) {
            let misbehaviour = evidence.description();
            return violation(format!(
                "{node} has evidence that {accused}, which is honest, {misbehaviour}"
            ));
        }
        Ok(())
    }
}

fn early(node: NodeId, height: u64, what: &str) -> Checked {
    violation(format!("at height {height}, {node} sent {what} is not durable"))
}

fn bytes_of(body: &Body) -> Bytes {
    match body {
        Body::Empty => Bytes::new(),
        Body::Frames(bytes) | Body::Members(bytes) => bytes.clone(),
    }
}
