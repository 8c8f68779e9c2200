//! Why a client has no link (connection) to a node.

use std::time::Duration;

use quorate_replicator::limits::GROUPS_MAX;
use quorate_replicator::{NodeId, Timeline};
use quorate_transport_quic::{ConnectError, LaneError};
use tokio::task::JoinError;

use crate::feed::FeedError;

/// Why an attempt to open a link has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    /// The node is not among those that the client knows.
    #[error("{node} is no member")]
    NoMember { node: NodeId },
    #[error("no node reports the address of {node}")]
    NoAddress { node: NodeId },
    #[error("{node}: {cause}")]
    Connect { node: NodeId, cause: ConnectError },
    /// The connection to a seed address failed. The message names no node, because the client does
    /// not know which node is there.
    #[error(transparent)]
    ConnectToSeed(ConnectError),
    #[error(
        "expected {expected} at {address}, but found {found}; unless that node is replacing it, \
         correct [client.nodes]"
    )]
    OtherNode { expected: NodeId, address: String, found: NodeId },
    /// The node is connected, but a stream to it could not be opened.
    #[error("{node}: {cause}")]
    Lane { node: NodeId, cause: LaneError },
    /// The stream on which the node sends its status has failed.
    #[error(transparent)]
    Notices(#[from] FeedError),
    #[error(
        "{node} runs quorate {version}, which this client does not support; upgrade the nodes \
         first, with a client of their own release"
    )]
    TooOld { node: NodeId, version: String },
    /// The node did not report its driver's capabilities, such as the faults that it tolerates.
    #[error("{node} did not report what its driver tolerates")]
    NoCapabilities { node: NodeId },
    /// The attempt has timed out. `node` is `None` if the client knows only the address.
    #[error(
        "{} at {address} sent no status within {}s",
        .node.map_or_else(|| "the node".into(), |node| node.to_string()),
        .within.as_secs()
    )]
    NoStatus { node: Option<NodeId>, address: String, within: Duration },
    /// The timeout of the caller has expired.
    #[error("{node} at {address} does not answer within {within:?}")]
    NoAnswer { node: NodeId, address: String, within: Duration },
    /// The node's status conflicts with what the client knows about the cluster.
    #[error("{node}: {cause}")]
    Mismatch { node: NodeId, cause: Mismatch },
    #[error("{node} is not serving")]
    NotServing { node: NodeId },
    /// The task that dialled the node has panicked or was cancelled.
    #[error(transparent)]
    Task(#[from] JoinError),
    /// The error of each node that was dialled.
    #[error("{}", sorted(.0))]
    All(Vec<Self>),
}

impl LinkError {
    /// Returns whether no attempt has reported an error, as when no node is known.
    pub(crate) const fn is_empty(&self) -> bool {
        matches!(self, Self::All(errors) if errors.is_empty())
    }
}

/// Sorts the messages, so that the result does not depend on which node has answered first.
fn sorted(errors: &[LinkError]) -> String {
    let mut messages: Vec<_> = errors.iter().map(LinkError::to_string).collect();
    messages.sort();
    messages.join("; ")
}

/// How the status of a node conflicts with what the client knows about the cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Mismatch {
    /// The number of consensus groups is impossible.
    #[error("the node reports {groups} groups; expected 1 to {GROUPS_MAX}")]
    GroupsOutOfRange { groups: usize },
    /// The number of consensus groups differs from the one that the client knows.
    #[error("the node reports {groups} groups, but this cluster has {known}")]
    OtherGroups { groups: usize, known: u32 },
    /// The node has outdated data. A timeline identifies one history of the data, and each restore
    /// or recovery begins a new one.
    #[error(
        "the node is in timeline {found}, but a restore or recovery has replaced that with \
         {newest}; take the node out of service"
    )]
    OldTimeline { found: Timeline, newest: Timeline },
}
