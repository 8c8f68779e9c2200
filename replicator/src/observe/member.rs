//! Members of a cluster, and how they are changed.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::NodeId;

/// One member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The member's id.
    pub node: NodeId,
    /// The member's role.
    pub role: MemberRole,
    /// The member's address. Empty if the transport's configuration provides it, as for founders.
    pub address: String,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(clippy::exhaustive_enums, reason = "a member either votes or does not")]
pub enum MemberRole {
    /// Votes, and counts in every quorum.
    Voter,
    /// Replicates the log, but does not count towards a quorum.
    Learner,
}

impl fmt::Display for MemberRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
        })
    }
}

/// A membership change.
///
/// Changes run one at a time. A change that is already in effect succeeds immediately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberChange {
    /// Adds a node, which must be running and waiting to join. The node starts as a learner. If
    /// `role` is voter, the current leader promotes it once it has caught up.
    Add {
        /// The node; its id must be new to the cluster, or have been removed.
        node: NodeId,
        /// The node's address.
        address: String,
        /// The node's final role.
        role: MemberRole,
    },
    /// Makes a learner a voter once it has caught up.
    Promote {
        /// The learner.
        node: NodeId,
    },
    /// Removes a member. Its data stays on its disk, and the cluster no longer uses it.
    Remove {
        /// The member.
        node: NodeId,
    },
    /// Swaps two nodes atomically once the new one has caught up, so the number of voters never
    /// drops.
    Replace {
        /// The member that leaves.
        old: NodeId,
        /// The node that takes its place.
        new: NodeId,
        /// The new node's address.
        address: String,
    },
    /// Approves a change as this node's operator, for drivers whose members do not trust each
    /// other.
    ///
    /// The change takes effect once enough operators have approved it, each on their own node. The
    /// request completes at that point, and is never forwarded.
    Approve {
        /// The change, in the driver's encoding.
        change: Vec<u8>,
        /// The addresses of the nodes that the change adds.
        new: Vec<(NodeId, String)>,
    },
    /// Stores the application's data with a member, such as its zone or the address of its API.
    ///
    /// Every node reports it in [`GroupStatus::member_data`](crate::GroupStatus::member_data) until
    /// the member is removed. Only driver `raft` supports this.
    SetData {
        /// The member.
        node: NodeId,
        /// At most [`MEMBER_DATA_BYTES_MAX`](crate::limits::MEMBER_DATA_BYTES_MAX) bytes. Empty
        /// data removes the previous data.
        data: Bytes,
    },
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { node, role, .. } => write!(f, "add {node} as a {role}"),
            Self::Promote { node } => write!(f, "promote {node}"),
            Self::Remove { node } => write!(f, "remove {node}"),
            Self::Replace { old, new, .. } => write!(f, "replace {old} by {new}"),
            Self::Approve { .. } => f.write_str("approve a change"),
            Self::SetData { node, .. } => write!(f, "set the data of {node}"),
        }
    }
}
