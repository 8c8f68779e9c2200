//! What a node knows about itself before it talks to any other.

use quorate_replicator::NodeId;

use crate::fault::Fault;
use crate::membership::{Incarnation, MEMBERS_MAX};

/// This node, its data directory, and the founders in its configuration.
#[derive(Clone, Debug)]
pub(crate) struct LocalNode {
    pub(super) node: NodeId,
    pub(super) incarnation: Incarnation,
    /// Sorted, and without duplicates.
    pub(super) founders: Vec<NodeId>,
}

impl LocalNode {
    /// Fails if there are too many founders.
    pub(crate) fn new(
        node: NodeId,
        incarnation: Incarnation,
        mut founders: Vec<NodeId>,
    ) -> Result<Self, Fault> {
        founders.sort_unstable();
        founders.dedup();
        if founders.len() > MEMBERS_MAX {
            return Err(Fault::TooManyFounders(founders.len()));
        }
        Ok(Self { node, incarnation, founders })
    }

    /// Returns the configured founders, except this node.
    pub(super) fn other_founders(&self) -> impl Iterator<Item = NodeId> {
        self.founders.iter().copied().filter(|founder| *founder != self.node)
    }
}
