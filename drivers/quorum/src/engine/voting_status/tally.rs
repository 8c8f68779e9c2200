//! The conclusions that a node with a new directory can draw from the answers of its peers.

use std::collections::BTreeMap;

use quorate_certificate::{FaultModel, ValidatorSet};
use quorate_replicator::NodeId;

use crate::engine::frontiers::covered_by_enough;
use crate::engine::view::View;
use crate::message::Answer;

/// The peers' replies to this node's `Hello`, weighted by voting power in one validator set.
pub(super) struct Tally<'a> {
    answers: &'a BTreeMap<NodeId, Answer>,
    validators: &'a ValidatorSet,
    node: u64,
    fault_model: FaultModel,
}

impl<'a> Tally<'a> {
    pub(super) const fn new(
        answers: &'a BTreeMap<NodeId, Answer>,
        validators: &'a ValidatorSet,
        view: &View,
    ) -> Self {
        Self { answers, validators, node: view.node.number(), fault_model: view.fault_model }
    }

    /// Returns whether enough validators have confirmed this node's directory.
    pub(super) fn is_confirmed(&self) -> bool {
        self.is_enough(self.power_of(|answer| answer.is_some_and(|it| it.is_confirmed)))
    }

    /// Returns the last height at which this node may have voted with another directory. Returns
    /// `None` while confirmation is still possible, or too few validators have answered.
    pub(super) fn may_have_voted_at(&self) -> Option<u64> {
        let may_confirm = self.power_of(|answer| answer.is_none_or(|it| it.is_confirmed));
        if self.is_enough(may_confirm) {
            return None;
        }
        // A peer that also lost its disk has forgotten its frontiers, so wait for other peers. If
        // more disks are lost than tolerated, that wait might never end, so such peers count too.
        let are_tolerated = self.tolerates_lost_disks();
        // The frontiers of enough peers bound the height that a quorum may have decided.
        let frontiers = self.answers.iter().filter(|(_, it)| it.votes || !are_tolerated);
        let frontiers = frontiers.map(|(node, it)| (*node, it.frontier));
        let is_enough = |power| self.intersects_every_quorum(power);
        covered_by_enough(self.validators, frontiers, is_enough)
            .map(|frontier| frontier.saturating_add(1))
    }

    /// Returns whether the fault model tolerates the lost disks, including this node's. A peer that
    /// does not vote yet counts as lost.
    pub(super) fn tolerates_lost_disks(&self) -> bool {
        let lost = self.power_of(|answer| answer.is_some_and(|it| !it.votes)) + self.own_power();
        lost <= self.fault_model.tolerates(self.validators.total_power())
    }

    /// Returns the total power of the peers whose answer satisfies `predicate`.
    fn power_of(&self, predicate: impl Fn(Option<&Answer>) -> bool) -> u64 {
        let peers = self.validators.validators().iter().filter(|known| known.node != self.node);
        let answer = |node| self.answers.get(&NodeId::new(node));
        peers.filter(|known| predicate(answer(known.node))).map(|known| known.power).sum()
    }

    /// Returns whether any two sets of peers with `power` share an honest validator with an intact
    /// disk. A validator that lost its disk may confirm a second directory.
    fn is_enough(&self, power: u64) -> bool {
        let others = self.validators.total_power().saturating_sub(self.own_power());
        2 * power > others + self.faulty_peer_power()
    }

    /// Returns whether peers with `power` share an honest validator with every quorum. If this node
    /// has much power, it may have formed a quorum with few peers.
    fn intersects_every_quorum(&self, power: u64) -> bool {
        let without = self.validators.total_power().saturating_sub(power);
        !self.validators.is_quorum(without + self.byzantine_peer_power(), self.fault_model)
    }

    fn own_power(&self) -> u64 {
        self.validators.get(self.node).map_or(0, |it| it.power)
    }

    /// Returns how much power may fail in addition to this node, which counts as failed.
    fn faulty_peer_power(&self) -> u64 {
        let may_fail = self.fault_model.tolerates(self.validators.total_power());
        may_fail.saturating_sub(self.own_power())
    }

    /// Returns how much of the peers' power may be Byzantine. Under the crash model that is zero: a
    /// peer that also lost its disk reports that it does not vote.
    fn byzantine_peer_power(&self) -> u64 {
        match self.fault_model {
            FaultModel::Byzantine => self.faulty_peer_power(),
            FaultModel::Crash => 0,
        }
    }
}
