//! The state of the simulated operator.

use quorate_replicator::{MemberChange, NodeId};
use quorate_storage::Index;

/// The operator's pending work and view of the membership.
#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The call number of the membership change in flight.
    pub(super) change: Option<u64>,
    /// A change with an unknown outcome. It may still commit, and is retried until it succeeds.
    pub(super) unsettled: Option<MemberChange>,
    pub(super) asked: Option<MemberChange>,
    /// The newest membership reported by any node: its index, voters and learners.
    pub(super) members: (Index, Vec<NodeId>, Vec<NodeId>),
}

impl Operator {
    /// Records a membership reported by a node, if it is the newest.
    pub(super) fn learns(&mut self, index: Index, voters: &[NodeId], learners: Vec<NodeId>) {
        if self.members.1.is_empty() || index > self.members.0 {
            self.members = (index, voters.to_vec(), learners);
        }
    }
}
