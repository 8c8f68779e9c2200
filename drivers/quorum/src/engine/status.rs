//! The engine's status report.

use quorate_driver_api::EngineStatus;
use quorate_replicator::{NodeId, PeerStatus, Role};

use super::QuorumEngine;

impl QuorumEngine {
    pub(super) fn explain(&self) -> EngineStatus {
        let is_validator = self.is_validator();
        let role = if is_validator { Role::Validator } else { Role::Learner };
        let members = self.validators().validators().iter().map(|known| NodeId::new(known.node));
        EngineStatus {
            term: self.next(),
            proposer: Some(self.proposer_in(0)),
            decided: self.mark.height,
            members: members.collect(),
            peers: self.others().into_iter().map(|node| self.peer_status(node)).collect(),
            reason: self.reason(is_validator),
            ..EngineStatus::new(role)
        }
    }

    fn peer_status(&self, node: NodeId) -> PeerStatus {
        let mut status = PeerStatus::new(node);
        if self.foreign.contains(&node) {
            status.note =
                "belongs to another cluster or has another genesis: compare the genesis files"
                    .into();
        }
        if let Some(misbehaviour) = self.misbehaviour_of(node) {
            status.note = misbehaviour;
        }
        if let Some(change_proposal) = self.approved_by(node).filter(|_| status.note.is_empty()) {
            status.note = format!("approves: {change_proposal}");
        }
        let Some(peer) = self.peers.get(&node) else { return status };
        status.last_contact = peer.last_contact.map(|at| self.now.saturating_sub(at));
        status.matched = peer.height;
        status.lag = peer.height.map(|height| self.mark.height.saturating_sub(height));
        if peer.is_sent_snapshot && status.note.is_empty() {
            status.note = "is receiving a snapshot".into();
        }
        status
    }

    /// Returns the reason why this node does not vote or is waiting for peers.
    fn reason(&self, is_validator: bool) -> Option<String> {
        if let Some(fault) = &self.fault {
            return Some(fault.clone());
        }
        if !is_validator {
            return Some(format!(
                "this node is not a validator of height {}: it only applies decided batches",
                self.next()
            ));
        }
        if !self.votes() {
            return Some(self.why_it_does_not_vote());
        }
        if let Some(missing) = self.missing() {
            return Some(missing);
        }
        let round = self.height.as_ref()?.round();
        (round > 1).then(|| {
            format!(
                "height {} is in round {round}: too few validators answer, or they do not agree",
                self.next()
            )
        })
    }

    /// Names the unreachable validators if there is no quorum without them.
    fn missing(&self) -> Option<String> {
        let validators = self.validators();
        let is_there = |node: NodeId| {
            node == self.node || self.peers.get(&node).is_some_and(|peer| peer.is_alive)
        };
        let (mut power, mut silent) = (0, Vec::new());
        for known in validators.validators() {
            match NodeId::new(known.node) {
                node if is_there(node) => power += known.power,
                node => silent.push(node.to_string()),
            }
        }
        if validators.is_quorum(power, self.fault_model) {
            return None;
        }
        let total = validators.total_power();
        let needed = total - self.fault_model.tolerates(total);
        let have_one_each = total == validators.validators().len() as u64;
        Some(format!(
            "nothing can be decided: {needed} of {total} {} are needed; no contact with {}",
            if have_one_each { "validators" } else { "votes" },
            silent.join(" and ")
        ))
    }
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
        assert!(nobody_else.ends_with("no contact with n2 and n3"), "{nobody_else}");
        assert_eq!(reason_when(2, true), None, "one may fail");
        assert_eq!(reason_when(3, true), None);
        assert_eq!(reason_when(3, false), None);
        assert_eq!(
            reason_when(2, false).as_deref(),
            Some("nothing can be decided: 3 of 4 validators are needed; no contact with n2 and n3")
        );
    }
}
