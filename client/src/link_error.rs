//! Why a client has no link to a node.

use std::time::Duration;

use quorate_replicator::limits::GROUPS_MAX;
use quorate_replicator::{NodeId, Timeline};
use quorate_transport_quic::{ConnectError, LaneError};
use tokio::task::JoinError;

use crate::feed::FeedError;

/// Why an attempt to open a link has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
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
    #[error("{node}: {cause}")]
    Lane { node: NodeId, cause: LaneError },
    #[error(transparent)]
    Notices(#[from] FeedError),
    #[error(
        "{node} runs quorate {version}, which this client does not support; upgrade the nodes \
         first, with a client of their own release"
    )]
    TooOld { node: NodeId, version: String },
    #[error("{node} did not report what its driver tolerates")]
    NoCapabilities { node: NodeId },
    #[error(
        "{} at {address} sent no status within {}s",
        .node.map_or_else(|| "the node".into(), |node| node.to_string()),
        .within.as_secs()
    )]
    NoStatus { node: Option<NodeId>, address: String, within: Duration },
    /// The timeout of the caller has expired.
    #[error("{node} at {address} does not answer within {within:?}")]
    NoAnswer { node: NodeId, address: String, within: Duration },
    #[error("{node}: {cause}")]
    Mismatch { node: NodeId, cause: Mismatch },
    #[error("{node} is not serving")]
    NotServing { node: NodeId },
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
    #[error("the node reports {groups} groups; expected 1 to {GROUPS_MAX}")]
    GroupsOutOfRange { groups: usize },
    #[error("the node reports {groups} groups, but this cluster has {known}")]
    OtherGroups { groups: usize, known: u32 },
    #[error(
        "the node is in timeline {found}, but a restore or recovery has replaced that with \
         {newest}; take the node out of service"
    )]
    OldTimeline { found: Timeline, newest: Timeline },
}
