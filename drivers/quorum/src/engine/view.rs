//! The facts that all parts of the engine read, and that only the engine changes.

use std::collections::BTreeSet;

use quorate_certificate::{ChainId, FaultModel, Genesis, MembersBody, ValidatorSet};
use quorate_driver_api::{Body, Index, Now, StateHash};
use quorate_replicator::NodeId;

use super::decision::Decision;
use super::far_behind::FarBehind;
use crate::mark::Mark;
use crate::tendermint::proposer_position;

/// Why a batch with a change of the validators is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidChange {
    #[error(transparent)]
    Malformed(#[from] quorate_certificate::Malformed),
    #[error(transparent)]
    Refused(#[from] quorate_certificate::ChangeError),
}

/// This node's view of its group.
#[derive(Debug)]
pub(crate) struct View {
    pub(super) node: NodeId,
    pub(super) genesis: Genesis,
    pub(super) group: u32,
    pub(super) chain: ChainId,
    pub(super) fault_model: FaultModel,
    /// The time of the current input.
    pub(super) now: Now,
    /// The state of the group after the last locally decided height.
    pub(super) mark: Mark,
    /// When this node last decided or fetched a height.
    pub(super) decided_at: Now,
    /// The last applied index and its history hash.
    pub(super) applied: (Index, StateHash),
    /// Whether the host has lost its state. This node then starts no height, and asks only for a
    /// snapshot, which may be at its own height.
    pub(super) is_state_lost: bool,
    /// The peers whose links have no capacity for further batches.
    pub(super) congested: Vec<NodeId>,
    pub(super) far_behind: FarBehind,
}

impl View {
    /// Creates the view of a node that has applied the height of `mark`, with history hash `state`.
    pub(super) fn new(
        node: NodeId,
        genesis: Genesis,
        group: u32,
        mark: Mark,
        state: StateHash,
    ) -> Self {
        Self {
            node,
            group,
            chain: genesis.chain(group),
            fault_model: genesis.fault_model(),
            genesis,
            now: Now::ZERO,
            applied: (mark.height, state),
            mark,
            decided_at: Now::ZERO,
            is_state_lost: false,
            congested: Vec::new(),
            far_behind: FarBehind::default(),
        }
    }

    /// Returns the next height to decide.
    pub(super) const fn next(&self) -> u64 {
        self.mark.height + 1
    }

    /// Returns whether all decided heights are applied.
    pub(super) const fn has_applied_all(&self) -> bool {
        self.applied.0 == self.mark.height && !self.is_state_lost
    }

    /// Returns the least height that a peer or a snapshot must have to be of use.
    pub(super) const fn first_wanted(&self) -> u64 {
        if self.is_state_lost { self.mark.height } else { self.next() }
    }

    /// Returns the validators of the next height.
    pub(super) const fn validators(&self) -> &ValidatorSet {
        &self.mark.validators
    }

    /// Returns whether this node is a validator at the next height.
    pub(super) fn is_validator(&self) -> bool {
        self.validators().get(self.node.number()).is_some()
    }

    /// Returns whether `node` is a validator at either of the next two heights.
    pub(super) fn knows(&self, node: NodeId) -> bool {
        let known = |set: &ValidatorSet| set.get(node.number()).is_some();
        known(&self.mark.validators) || known(&self.mark.next_validators)
    }

    /// Returns the validators of the next two heights.
    pub(super) fn all_validators(&self) -> BTreeSet<NodeId> {
        let all =
            self.validators().validators().iter().chain(self.mark.next_validators.validators());
        all.map(|known| NodeId::new(known.node)).collect()
    }

    /// Returns the validators of the next two heights, except this node.
    pub(super) fn others(&self) -> Vec<NodeId> {
        self.all_validators().into_iter().filter(|node| *node != self.node).collect()
    }

    /// Returns the highest value that at least one honest validator has reached, given reports as
    /// `(value, node)` pairs.
    pub(super) fn highest_honest<T: Ord>(
        &self,
        reports: impl Iterator<Item = (T, u64)>,
    ) -> Option<T> {
        let validators = self.validators();
        let mut reports: Vec<_> = reports.collect();
        reports.sort_unstable_by(|one, other| other.cmp(one));
        let mut power = 0;
        let highest = reports.into_iter().find(|(_, node)| {
            power += validators.get(*node).map_or(0, |known| known.power);
            self.fault_model.has_honest(power, validators.total_power())
        });
        highest.map(|(value, _)| value)
    }

    /// Returns the position of the round 0 proposer among the validators of the next height.
    pub(super) fn first_position(&self) -> usize {
        self.mark.first(self.genesis.rotate_every())
    }

    /// Returns the proposer of `round` at the next height.
    pub(super) fn proposer_of(&self, round: u32) -> NodeId {
        let validators = self.validators().validators();
        let position = proposer_position(self.first_position(), round, validators.len());
        NodeId::new(validators.get(position).map_or(0, |known| known.node))
    }

    /// Returns whether a round before `round` must have had a correct proposer.
    pub(super) fn outlasts_faulty_proposers(&self, round: u32) -> bool {
        let validators = self.validators();
        let earlier = (0..round).take(validators.validators().len());
        let power =
            earlier.filter_map(|it| Some(validators.get(self.proposer_of(it).number())?.power));
        round > 1 && power.sum::<u64>() > self.fault_model.tolerates(validators.total_power())
    }

    /// Returns the nodes to forward frames to during `round`: its proposer, then the successor,
    /// then all validators including this node. This way no validator can censor a frame.
    pub(super) fn forwarding_order(&self, round: u32) -> Vec<NodeId> {
        let mut order = vec![self.proposer_of(round)];
        let successor = self.proposer_of(round.saturating_add(1));
        let own = self.is_validator().then_some(self.node);
        for node in [successor].into_iter().chain(self.others()).chain(own) {
            if !order.contains(&node) {
                order.push(node);
            }
        }
        order
    }

    /// Returns the encoded change and the resulting validators, if `body` is a validator change.
    pub(super) fn changed_by<'a>(
        &self,
        body: &'a Body,
    ) -> Result<Option<(&'a [u8], ValidatorSet)>, InvalidChange> {
        let Body::Members(bytes) = body else { return Ok(None) };
        let body = MembersBody::decode(bytes)?;
        let changed = self.mark.next_validators.change(&self.genesis.key_chain(), &body.changes);
        Ok(Some((&bytes[..], changed?)))
    }

    /// Returns the mark after the next height, or the problem with its validator change.
    pub(super) fn mark_after(&self, decision: &Decision) -> Result<Mark, InvalidChange> {
        let Decision { entry, header, proof } = decision;
        let changed = self.changed_by(&entry.body)?;
        Ok(self.mark.after(header, entry.head.clone(), proof.clone(), changed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::{genesis, nodes, view};

    #[test]
    fn frames_go_to_proposer_then_successor_then_all_validators() {
        let genesis = genesis(FaultModel::Byzantine, 1..=4);
        assert_eq!(view(&genesis, 1).forwarding_order(2), nodes([3, 4, 2, 1]));
        assert_eq!(view(&genesis, 9).forwarding_order(3), nodes([4, 1, 2, 3]));
    }

    #[test]
    fn one_byzantine_validator_cannot_raise_highest_honest_value() {
        let view = view(&genesis(FaultModel::Byzantine, 1..=4), 1);
        assert_eq!(view.highest_honest([(5, 1), (900, 2), (7, 3)].into_iter()), Some(7));
        assert_eq!(view.highest_honest([(900, 2), (900, 9)].into_iter()), None);
    }
}
