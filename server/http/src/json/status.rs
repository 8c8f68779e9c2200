//! The status of a node.

use quorate::status::{GroupStatus, PeerStatus, Problem};
use quorate::{Health, NodeId};
use serde::Serialize;

/// The status of a node.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Status {
    node: u64,
    version: String,
    driver: String,
    /// The driver's tolerance: `single_node`, `crashes` or `lies`. Null if it states nothing.
    driver_tolerates: Option<String>,
    /// The capabilities that the driver lacks: `repair`, `member_changes` or `take_over`. Null if
    /// the driver states nothing.
    driver_lacks: Option<Vec<String>>,
    /// `disk` or `memory`.
    durability: String,
    /// Whether the node can commit now.
    ready: bool,
    /// `ready`, `waiting`, `storage_full`, `closed` or `faulted`.
    state: &'static str,
    /// The same as text, with the reason if it cannot.
    health: String,
    /// The timeline of the node's data: `first`, or the id that a restore or a recovery gave it.
    /// It is equal on all nodes that have data.
    timeline: Option<String>,
    /// Whether the node approves changes of validators only for the operators that it names.
    has_operators: Option<bool>,
    /// Conditions that need an operator, although the node may be ready.
    problems: Vec<NodeProblem>,
    groups: Vec<Group>,
}

/// A failing background task, or a state that blocks writes or soon will.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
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
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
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
    /// The index of the first batch that the log still has.
    log_first: u64,
    /// The index of the last checkpoint.
    checkpoint: u64,
    /// The log time of the last applied batch.
    log_time_ms: u64,
    /// The hash of the history up to that batch, equal on all nodes.
    history: String,
    /// The voters.
    members: Vec<u64>,
    learners: Vec<u64>,
    /// Why the node does not participate, or knows no leader.
    reason: Option<String>,
    /// The number of accepted frames.
    accepted: u64,
    /// The number of rejected frames.
    rejected: u64,
    /// The number of proposals that timed out.
    timeouts: u64,
    /// The number of proposals that wait for a decision.
    in_flight: u64,
    /// The number of open sessions.
    sessions: u64,
    /// The protocol version that the members have agreed on.
    protocol: Option<u8>,
    peers: Vec<Peer>,
}

/// The node's view of another member.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
struct Peer {
    node: u64,
    /// The index of the last batch that the member is known to have.
    matched: Option<u64>,
    /// How many batches the member is behind. Only a leader knows it.
    lag: Option<u64>,
    /// The time since the last message of the member.
    last_contact_ms: Option<u64>,
    /// Misbehaviour of the member, why it is unreachable, or the progress of its snapshot.
    note: String,
}

impl From<quorate::Status> for Status {
    fn from(status: quorate::Status) -> Self {
        Self {
            node: status.node.number(),
            timeline: status.timeline().map(|timeline| timeline.id.to_string()),
            has_operators: status.has_operators,
            problems: status.problems.into_iter().map(NodeProblem::from).collect(),
            version: status.version,
            driver: status.driver,
            driver_tolerates: status.capabilities.map(|it| it.tolerance().to_string()),
            driver_lacks: status
                .capabilities
                .map(|it| it.lacking().map(|it| it.to_string()).collect()),
            durability: status.durability.to_string(),
            ready: status.health == Health::Ready,
            state: state(&status.health),
            health: status.health.to_string(),
            groups: status.groups.into_iter().map(Group::from).collect(),
        }
    }
}

/// Returns the field `state`. Scripts match these values, so they must not change.
fn state(health: &Health) -> &'static str {
    match health {
        Health::Ready => "ready",
        Health::Waiting { .. } => "waiting",
        Health::StorageFull => "storage_full",
        Health::Closed => "closed",
        Health::Faulted { .. } => "faulted",
        _ => "unknown",
    }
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
            log_first: group.log_first,
            checkpoint: group.checkpoint,
            accepted: group.accepted,
            rejected: group.rejected,
            timeouts: group.timeouts,
            in_flight: group.in_flight,
            sessions: group.sessions,
            reason: group.reason,
            protocol: group.protocol,
            peers: group.peers.into_iter().map(Peer::from).collect(),
        }
    }
}

impl From<PeerStatus> for Peer {
    fn from(peer: PeerStatus) -> Self {
        let last_contact_ms = peer.last_contact.map(|ago| ago.as_millis() as u64);
        let PeerStatus { node, matched, lag, note, .. } = peer;
        Self { node: node.number(), matched, lag, last_contact_ms, note }
    }
}
