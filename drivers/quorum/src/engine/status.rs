//! The engine's status report.

use quorate_driver_api::EngineStatus;
use quorate_replicator::{NodeId, PeerStatus, Role, Voting};

use super::catch_up::Peers;
use super::consensus::Consensus;
use super::members::MemberChanges;
use super::shortfall::Shortfall;
use super::view::View;
use super::voting_status::VotingStatus;
use crate::keys::Keys;

const WAY_OUT: &str = "start them with their data and keys, or, if those are lost, see \"No \
                       quorum\" in docs/troubleshooting.md";

/// The sources of a status report.
pub(super) struct StatusReport<'a> {
    pub(super) view: &'a View,
    pub(super) keys: &'a Keys,
    pub(super) peers: &'a Peers,
    pub(super) voting_status: &'a VotingStatus,
    pub(super) member_changes: &'a MemberChanges,
    pub(super) consensus: &'a Consensus,
    pub(super) fault: Option<&'a str>,
    /// The current proposer, or `None` unless this node can reach both the proposer and a quorum.
    pub(super) leader: Option<NodeId>,
}

impl StatusReport<'_> {
    pub(super) fn build(&self) -> EngineStatus {
        let view = self.view;
        let role = if view.is_validator() { Role::Validator } else { Role::Learner };
        let members = view.validators().validators().iter().map(|known| NodeId::new(known.node));
        EngineStatus {
            term: view.next(),
            proposer: self.leader,
            decided: view.mark.height,
            members: members.collect(),
            peers: view.others().into_iter().map(|node| self.peer_status(node)).collect(),
            reason: self.reason(),
            ..EngineStatus::new(role)
        }
    }

    fn peer_status(&self, node: NodeId) -> PeerStatus {
        let mut status = self.peers.progress_of(node, self.view);
        status.note = self.note_on(node).unwrap_or_default();
        status
    }

    /// Returns the most important fact about a peer, apart from its progress.
    fn note_on(&self, node: NodeId) -> Option<String> {
        let mut evidence = self.voting_status.evidence().iter();
        if let Some(evidence) = evidence.find(|known| known.validator() == node.number()) {
            let (misbehaviour, height, round) =
                (evidence.description(), evidence.height(), evidence.round());
            return Some(format!(
                "{misbehaviour} at height {height}, round {round}: both signatures are stored; \
                 replace its key or the node"
            ));
        }
        if self.peers.is_foreign(node) {
            let note =
                "belongs to another cluster or has another genesis: compare the genesis files";
            return Some(note.into());
        }
        if let Some(change_proposal) = self.member_changes.approved_by(node) {
            return Some(format!("approves: {change_proposal}"));
        }
        self.peers.is_receiving_snapshot(node).then(|| "is receiving a snapshot".into())
    }

    /// Returns the reason why this node does not vote or is waiting for peers.
    fn reason(&self) -> Option<String> {
        let (view, keys, round) = (self.view, self.keys, self.consensus.round());
        if let Some(fault) = self.fault {
            return Some(fault.into());
        }
        if !view.is_validator() {
            return Some(format!(
                "this node is not a validator at height {}: it only applies decided batches",
                view.next()
            ));
        }
        if !self.voting_status.votes(view, keys) {
            return Some(self.voting_status.why_not_voting(view, keys));
        }
        if let Some(missing) = self.missing() {
            return Some(missing);
        }
        (round > 1).then(|| {
            format!(
                "height {} is in round {round}: too few validators answer, or they do not agree",
                view.next()
            )
        })
    }

    /// Names the validators that are unreachable or do not vote, if the rest do not form a quorum.
    fn missing(&self) -> Option<String> {
        let Self { view, peers, consensus, .. } = *self;
        let shortfall = |takes_part: &dyn Fn(NodeId) -> bool| {
            Shortfall::of(view.validators(), view.fault_model, |node| {
                node == view.node || takes_part(node)
            })
        };
        let (Shortfall { needed, missing }, lack) = match shortfall(&|node| peers.is_alive(node)) {
            Some(unreachable) => (unreachable, "no contact with"),
            None => (
                shortfall(&|node| peers.is_alive(node) && !consensus.misses_vote_of(node, view))?,
                "no votes from",
            ),
        };
        Some(format!("nothing can be decided: {needed} are needed; {lack} {missing}; {WAY_OUT}"))
    }
}

/// Returns the power of the validators, and how much of it is a quorum.
pub(super) fn voting(view: &View, voting_status: &VotingStatus) -> Voting {
    let (validators, total) = (view.validators().validators(), view.validators().total_power());
    let powers = validators.iter().map(|known| (NodeId::new(known.node), known.power));
    let keys = validators.iter().filter_map(|known| known.key.as_bytes().first_chunk());
    let keys = keys.fold(0, |sum, key| sum ^ u64::from_le_bytes(*key));
    Voting::new(powers, total - view.fault_model.tolerates(total))
        .signed(keys, voting_status.offenders())
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::{Engine, Input};

    use super::*;
    use crate::engine::testing::Voter;

    /// In an idle group no round ever ends, so the round number cannot reveal the problem.
    #[test]
    fn status_names_missing_validators_without_quorum() {
        let mut voter = Voter::new();
        let mut reason_when = |node, alive| {
            voter.step(Input::Peer { node: NodeId::new(node), alive });
            voter.engine.status().reason
        };
        let nobody_else = reason_when(1, true).expect("two peers are not connected yet");
        assert!(nobody_else.contains("no contact with n2 and n3"), "{nobody_else}");
        assert_eq!(reason_when(2, true), None, "one may fail");
        assert_eq!(reason_when(3, true), None);
        assert_eq!(reason_when(3, false), None);
        assert_eq!(
            reason_when(2, false).as_deref(),
            Some(&*format!(
                "nothing can be decided: 3 of 4 validators are needed; no contact with n2 and n3; \
                 {WAY_OUT}"
            ))
        );
    }
}
