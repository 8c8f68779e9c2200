//! The cluster as one node sees it. The fields are named as in `quorate status -o json`.

use axum::Json;
use axum::extract::State;
use quorate::{GroupStatus, Health, NodeId, PeerStatus, Problem};
use serde::Serialize;
use utoipa::ToSchema;

use super::query::Query;
use crate::error::ApiError;
use crate::state::Monitor;

/// The status of the node that answers.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Status {
    node: u64,
    version: String,
    driver: String,
    /// `disk` or `memory`.
    durability: String,
    /// Whether the node can commit now.
    ready: bool,
    /// The same as text, with the reason if it cannot.
    health: String,
    /// The timeline of the node's data: `first`, or the id that a restore or a recovery gave it.
    /// It is equal on all nodes that have data.
    timeline: Option<String>,
    /// Conditions that need an operator, although the node may be ready.
    problems: Vec<NodeProblem>,
    groups: Vec<Group>,
}

/// A failing background task, or a state that blocks writes or soon will.
#[derive(Debug, Serialize, ToSchema)]
struct NodeProblem {
    /// A fixed word, such as `move_unfinished` or `backup_failing`.
    kind: String,
    /// Whether some writes fail or wait now.
    blocks_writes: bool,
    message: String,
    /// What to do.
    advice: String,
}

/// The node's view of a consensus group.
#[derive(Debug, Serialize, ToSchema)]
struct Group {
    group: u32,
    /// `leader`, `follower`, `candidate`, `learner` or `validator`.
    role: String,
    /// The term with driver `raft`, and the height with `quorum`.
    term: u64,
    leader: Option<u64>,
    /// The index of the last batch that the node knows to be decided.
    committed: u64,
    /// The index of the last batch that the node has applied.
    applied: u64,
    /// The log time of that batch.
    log_time_ms: u64,
    /// The hash of the history up to that batch, equal on all nodes.
    history: String,
    /// The voters.
    members: Vec<u64>,
    learners: Vec<u64>,
    /// Why the node does not participate, or knows no leader.
    reason: Option<String>,
    /// The protocol version that the members have agreed on.
    protocol: Option<u8>,
    peers: Vec<Peer>,
}

/// The node's view of another member.
#[derive(Debug, Serialize, ToSchema)]
struct Peer {
    node: u64,
    /// How many batches the member is behind. Only a leader knows it.
    lag: Option<u64>,
    /// The time since the last message of the member.
    last_contact_ms: Option<u64>,
    /// Misbehaviour of the member, why it is unreachable, or the progress of its snapshot.
    note: String,
}

/// Show the cluster as this node sees it
///
/// With access rules, this needs the right `read` on the namespace `quorate/status`.
#[utoipa::path(
    get,
    path = "/v1/status",
    responses((status = 200, description = "The status. It needs no quorum.", body = Status))
)]
pub(super) async fn get_status(
    State(monitor): State<Monitor>,
    query: Query,
) -> Result<Json<Status>, ApiError> {
    query.finish()?;
    let status = monitor.permitted()?.node().status();
    Ok(Json(Status {
        node: status.node.number(),
        timeline: status.timeline().map(|timeline| timeline.id.to_string()),
        problems: status.problems.into_iter().map(NodeProblem::from).collect(),
        version: status.version,
        driver: status.driver,
        durability: status.durability.to_string(),
        ready: status.health == Health::Ready,
        health: status.health.to_string(),
        groups: status.groups.into_iter().map(Group::from).collect(),
    }))
}

impl From<Problem> for NodeProblem {
    fn from(Problem { kind, blocks_writes, message, advice, .. }: Problem) -> Self {
        Self { kind, blocks_writes, message, advice }
    }
}

impl From<GroupStatus> for Group {
    fn from(group: GroupStatus) -> Self {
        Self {
            group: group.group.number(),
            role: group.role.to_string(),
            term: group.term,
            leader: group.leader.map(NodeId::number),
            committed: group.committed,
            applied: group.applied,
            log_time_ms: group.log_time.as_ms(),
            history: blake3::Hash::from(group.history).to_string(),
            members: group.members.into_iter().map(NodeId::number).collect(),
            learners: group.learners.into_iter().map(NodeId::number).collect(),
            reason: group.reason,
            protocol: group.protocol,
            peers: group.peers.into_iter().map(Peer::from).collect(),
        }
    }
}

impl From<PeerStatus> for Peer {
    fn from(peer: PeerStatus) -> Self {
        let last_contact_ms = peer.last_contact.map(|ago| ago.as_millis() as u64);
        Self { node: peer.node.number(), lag: peer.lag, last_contact_ms, note: peer.note }
    }
}
