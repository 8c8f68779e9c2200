//! The status of a node, its groups and its peers.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Capabilities, GroupId, LogTime, NodeId, Problem, Timeline, Voting};

/// Whether accepted frames survive a power loss. Reported with all measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(clippy::exhaustive_enums, reason = "there is no third level of durability")]
pub enum Durability {
    /// Frames are on the stable storage of a quorum (or the only node) before they are
    /// acknowledged.
    #[default]
    Disk,
    /// In memory only: a restart forgets everything.
    Memory,
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disk => "disk",
            Self::Memory => "memory",
        })
    }
}

/// Whether a node can commit now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Health {
    /// Frames proposed now can be decided.
    Ready,
    /// The node replays its log, no proposer is known, or the disk is stalled.
    Waiting {
        /// The reason why the node is waiting.
        reason: String,
    },
    /// The disk of this node, or those of too many voters, are too full for new frames.
    StorageFull,
    /// The node was closed.
    Closed,
    /// A fatal fault stopped the node.
    Faulted {
        /// The cause, and how to recover.
        cause: String,
    },
}

/// The text completes the phrase "the node is".
impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ready => f.write_str("ready"),
            Self::Waiting { reason } => write!(f, "waiting: {reason}"),
            Self::StorageFull => {
                f.write_str("out of disk space: it serves reads and refuses proposals")
            }
            Self::Closed => f.write_str("closed"),
            Self::Faulted { cause } => write!(f, "stopped: {cause}"),
        }
    }
}

/// The status of a node at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// This node.
    pub node: NodeId,
    /// The driver's name.
    pub driver: String,
    /// The durability of accepted frames.
    pub durability: Durability,
    /// The worst health among the groups.
    pub health: Health,
    /// Each group, in the order of their ids.
    pub groups: Vec<GroupStatus>,
    /// The node's quorate version. Use new features only when all nodes support them.
    pub version: String,
    /// How many of `groups` were added after the first start. They come last.
    // Released clients refuse a status with more fields, so nodes report no added groups to them.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub added_groups: u32,
    /// The conditions that need an operator, apart from `health`. Only the status of a `Node` has
    /// them, and that which a client gets when it requests the status of all nodes.
    #[serde(skip)]
    pub problems: Vec<Problem>,
    /// What the driver tolerates and offers, or `None` if it declares no capabilities.
    // Released clients refuse a status with more fields, so clients ask for this one separately.
    #[serde(skip)]
    pub capabilities: Option<Capabilities>,
    /// Whether only the node's configured operators can make it approve a change of validators.
    /// This field is filled in whenever `problems` is.
    #[serde(skip)]
    pub has_operators: Option<bool>,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl Status {
    /// Returns how long a poller should wait before it fetches the status again. The pause grows
    /// with the number of groups, so that polling takes a constant share of the CPU.
    pub fn poll_pause(&self) -> Duration {
        Duration::from_micros(100) * u32::try_from(self.groups.len()).unwrap_or(u32::MAX)
    }

    /// Creates a status for a driver to fill in.
    pub fn new(
        node: NodeId,
        driver: impl Into<String>,
        durability: Durability,
        health: Health,
    ) -> Self {
        let version = env!("CARGO_PKG_VERSION").into();
        let (driver, groups) = (driver.into(), Vec::new());
        let problems = Vec::new();
        Self {
            node,
            driver,
            durability,
            health,
            groups,
            version,
            added_groups: 0,
            problems,
            capabilities: None,
            has_operators: None,
        }
    }

    /// Returns whether the driver assumes [Byzantine members](Capabilities::members_may_lie).
    pub fn members_may_lie(&self) -> bool {
        self.capabilities.is_some_and(Capabilities::members_may_lie)
    }

    /// Returns the [home groups](GroupId::of), which are all but the added ones.
    pub fn home_groups(&self) -> &[GroupStatus] {
        &self.groups[..self.groups.len().saturating_sub(self.added_groups as usize)]
    }

    /// Returns the timeline of the node's data, or `None` if it has applied nothing yet.
    pub fn timeline(&self) -> Option<Timeline> {
        // A group that was added after a fork does not know of it, so the first group decides.
        let GroupStatus { timeline, applied, .. } = *self.groups.first()?;
        (applied > 0 || timeline != Timeline::FIRST).then_some(timeline)
    }

    /// Returns the groups that this node needs to serve: the home groups, and the added groups that
    /// it has joined. An added group exists only once all nodes have been restarted with it.
    pub fn active_groups(&self) -> impl Iterator<Item = &GroupStatus> {
        let (home, added) = self.groups.split_at(self.home_groups().len());
        home.iter().chain(added.iter().filter(|group| group.has_joined()))
    }
}

/// The role of a node in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Role {
    /// Proposes batches.
    Leader,
    /// Votes on the proposals of other nodes.
    Follower,
    /// Campaigns to become the leader.
    Candidate,
    /// Replicates the log without voting.
    Learner,
    /// Votes, and proposes when it is its turn.
    Validator,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // `pad` lets columns be aligned.
        f.pad(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Validator => "validator",
        })
    }
}

/// A node's view of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// This node's role in the group.
    pub role: Role,
    /// The term with `raft`, the height with `quorum`, or 0 if the driver has neither.
    pub term: u64,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The index of the last batch that this node knows to be decided.
    pub committed: u64,
    /// The index of the last batch applied on this node.
    pub applied: u64,
    /// The index of the oldest batch in the log.
    pub log_first: u64,
    /// The index of the newest durable checkpoint; 0 if there is none.
    pub checkpoint: u64,
    /// The log time of the last applied batch.
    pub log_time: LogTime,
    /// Hash of the history up to `applied`, equal on all nodes.
    pub history: [u8; 32],
    /// Voting members.
    pub members: Vec<NodeId>,
    /// The voting power of `members`, or `None` if a majority decides. Clients do not get it.
    #[serde(skip)]
    pub voting: Option<Voting>,
    /// Non-voting members.
    pub learners: Vec<NodeId>,
    /// Why this node does not participate or knows no leader; `None` if it is healthy.
    pub reason: Option<String>,
    /// Frames accepted on this node since it started.
    pub accepted: u64,
    /// Frames rejected on this node since it started.
    pub rejected: u64,
    /// Proposals on this node that timed out since it started.
    pub timeouts: u64,
    /// Frames waiting for a decision.
    pub in_flight: u64,
    /// Live sessions.
    pub sessions: u64,
    /// The other members as this node sees them.
    pub peers: Vec<PeerStatus>,
    /// The protocol version that the members have agreed on, or `None` if it was not reported.
    // Released clients refuse a status with more fields, so clients ask for this one separately.
    #[serde(skip)]
    pub protocol: Option<u8>,
    /// The [data](crate::MemberChange::SetData) of the members that have any. A client gets it only
    /// when it requests the status of all nodes.
    #[serde(skip)]
    pub member_data: BTreeMap<NodeId, Bytes>,
    /// The timeline of the applied state.
    #[serde(skip)]
    pub timeline: Timeline,
    /// The panic or tie at which the group has halted. A node reports it among its problems.
    #[serde(skip)]
    pub halt: Option<String>,
    /// How the state differs from that of a peer. A node reports it among its problems.
    #[serde(skip)]
    pub difference: Option<String>,
    /// What the engine knows about this node's place in the group.
    #[serde(skip)]
    pub membership: Membership,
}

impl GroupStatus {
    /// Returns whether this node votes in the group, or has received some of its data.
    pub fn has_joined(&self) -> bool {
        self.role != Role::Learner || self.applied > 0
    }

    /// Returns how many more members may fail, or `None` if those that are up have no quorum.
    pub fn failures_tolerated(&self, is_up: impl Fn(NodeId) -> bool) -> Option<usize> {
        match &self.voting {
            Some(voting) => voting.failures_tolerated(is_up),
            None => Voting::majority(&self.members).failures_tolerated(is_up),
        }
    }

    /// Creates a status for a driver to fill in.
    pub fn new(group: GroupId, role: Role) -> Self {
        Self {
            group,
            role,
            term: 0,
            leader: None,
            committed: 0,
            applied: 0,
            log_first: 1,
            checkpoint: 0,
            log_time: LogTime::ZERO,
            history: [0; 32],
            members: Vec::new(),
            voting: None,
            learners: Vec::new(),
            reason: None,
            accepted: 0,
            rejected: 0,
            timeouts: 0,
            in_flight: 0,
            sessions: 0,
            peers: Vec::new(),
            protocol: None,
            member_data: BTreeMap::new(),
            timeline: Timeline::FIRST,
            halt: None,
            difference: None,
            membership: Membership::default(),
        }
    }
}

/// The state of a node's membership in its group. It has the default value if the engine does not
/// report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "engines build it from its fields")]
pub struct Membership {
    /// Identifies the founding of the group. It distinguishes groups that share a cluster id, but
    /// were founded, restored or recovered separately.
    pub founding: Option<u64>,
    /// The index of the last change of the members, if this node is among them.
    pub listed_at: Option<u64>,
    /// Whether the node still waits to become a voter, or the replacement of a member is
    /// unfinished.
    pub is_pending: bool,
    /// Whether the node was removed for good.
    pub is_removed: bool,
}

/// A node's view of another member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The member.
    pub node: NodeId,
    /// The last batch that the peer is known to have stored, if this node leads.
    pub matched: Option<u64>,
    /// How many batches the peer is behind, if this node leads.
    pub lag: Option<u64>,
    /// The time since the last message from the peer.
    pub last_contact: Option<Duration>,
    /// Proven misbehaviour of the peer, why it is unreachable, or the progress of a snapshot
    /// transfer. May be empty.
    pub note: String,
}

impl PeerStatus {
    /// Creates a status for a driver to fill in.
    pub fn new(node: NodeId) -> Self {
        Self { node, matched: None, lag: None, last_contact: None, note: String::new() }
    }
}
