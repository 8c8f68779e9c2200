//! The status that an engine reports.

use quorate_replicator::{NodeId, PeerStatus, Role};

use crate::Index;

/// An engine's view of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineStatus {
    /// This node's role.
    pub role: Role,
    /// The ballot number: term or height.
    pub term: u64,
    /// The node that proposes the next batch, if known.
    ///
    /// The status shows this node as the leader. An engine whose proposers take turns therefore
    /// reports `None` while it cannot reach the current proposer or a quorum.
    pub proposer: Option<NodeId>,
    /// The last index that this node knows to be decided.
    pub decided: Index,
    /// Voting members.
    pub members: Vec<NodeId>,
    /// Members that do not vote.
    pub learners: Vec<NodeId>,
    /// The other members as this node sees them.
    pub peers: Vec<PeerStatus>,
    /// Why this node is not participating or knows no proposer. `None` if the node is healthy.
    pub reason: Option<String>,
}

impl EngineStatus {
    /// Creates an empty status for an engine to fill in.
    pub const fn new(role: Role) -> Self {
        Self {
            role,
            term: 0,
            proposer: None,
            decided: 0,
            members: Vec::new(),
            learners: Vec::new(),
            peers: Vec::new(),
            reason: None,
        }
    }
}
