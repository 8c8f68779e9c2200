//! Keeps a node from proposing while a member could not read its batches.
//!
//! Each build has a minimum protocol version that it proposes. If the group is still below that
//! version, the node's first batch would stop every member whose build is too old for it. The node
//! is therefore *held*: it follows and votes, but refuses writes, proposes nothing, and transfers
//! the leadership to an older member.
//!
//! Only members that have connected to this process can hold it. Otherwise a dead member would
//! block all writes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quorate_driver_api::{Now, ProtocolVersion};
use quorate_replicator::NodeId;

/// How often a held leader tries to transfer the leadership to a member that can propose.
const HAND_OVER_INTERVAL: Duration = Duration::from_millis(500);

/// Why a node is *held*: it refuses writes and proposes nothing, because a member with an older
/// build might be unable to read its batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A member's build is too old. The fields are the member, the newest version that it supports,
    /// and the version that this node needs.
    Old(NodeId, u8, ProtocolVersion),
    /// A member is connected, but has not announced its versions. The oldest releases never do.
    Silent(NodeId),
    /// This group was added to the cluster later, and cannot upgrade before the first group, which
    /// is held.
    FirstGroup,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let needed = match self {
            Self::Old(_, _, needed) => *needed,
            Self::Silent(_) | Self::FirstGroup => ProtocolVersion::OLDEST_PROPOSED,
        };
        write!(f, "this node takes no writes until all members support protocol version {needed}")?;
        let node = match self {
            Self::Old(node, version, _) => {
                write!(f, ", but {node} has {version}").map(|()| node)?
            }
            Self::Silent(node) => write!(f, ", but {node} has announced none").map(|()| node)?,
            Self::FirstGroup => return write!(f, "; the status names the member to upgrade"),
        };
        write!(f, "; upgrade {node} and unset its node.protocol_max, or remove that member")
    }
}

/// The facts about the group that decide which members can hold this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    /// Whether the group has applied any log entry, and so is not new.
    pub(super) has_batches: bool,
    /// Whether the driver tolerates Byzantine members, which may announce a false version.
    pub(super) may_members_lie: bool,
}

/// Tracks the protocol versions that the peers support. If a peer is too old to read this node's
/// batches, this node is *held*: it refuses writes and proposes nothing.
#[derive(Debug)]
pub(crate) struct Hold {
    /// This node's minimum protocol version: it proposes no batch in an older one.
    pub(super) oldest: ProtocolVersion,
    /// The newest version that each peer has announced, or `None` if it has announced nothing. It
    /// is a plain number, because this build may not know that version. Lists the connected peers,
    /// and the disconnected ones that are too old.
    peers: BTreeMap<NodeId, Option<u8>>,
    /// Why this node is held, or `None` if it may propose.
    pub(super) cause: Option<Cause>,
    /// The time of the next attempt to transfer the leadership. `None` unless this node is a held
    /// leader.
    hand_over_at: Option<Now>,
}

impl Hold {
    pub(super) const fn new(oldest: ProtocolVersion) -> Self {
        Self { oldest, peers: BTreeMap::new(), cause: None, hand_over_at: None }
    }

    #[inline]
    pub(crate) const fn cause(&self) -> Option<Cause> {
        self.cause
    }

    /// Returns whether [`successors`](Self::successors) must be called: the node is held, or the
    /// timer of an earlier hold still has to be cleared.
    #[inline]
    pub(crate) const fn is_active(&self) -> bool {
        self.cause.is_some() || self.hand_over_at.is_some()
    }

    /// Records the newest protocol version that `node` supports.
    pub(super) fn announced(&mut self, node: NodeId, supported: u8) {
        self.peers.insert(node, Some(supported));
    }

    /// Records that `node` has connected. It counts as silent until it announces a version.
    pub(super) fn peer_up(&mut self, node: NodeId) {
        self.peers.entry(node).or_default();
    }

    /// Forgets a disconnected peer, because it may come back with an older build. A peer that is
    /// known to be too old stays listed, and still holds this node.
    pub(super) fn peer_down(&mut self, node: NodeId) {
        if !self.peers.get(&node).is_some_and(|it| self.is_old(*it)) {
            self.peers.remove(&node);
        }
    }

    /// Returns whether a peer's newest version is below this node's minimum. Returns `false` for
    /// `None`, a peer that has announced nothing.
    fn is_old(&self, supported: Option<u8>) -> bool {
        supported.is_some_and(|it| it < self.oldest.number())
    }

    /// Returns a cause for each member that keeps this node from proposing, because it might be
    /// unable to read this node's batches: its build is too old, or it has announced no version.
    ///
    /// Call this only while the group's version is below this node's minimum, `self.oldest`.
    pub(super) fn causes(
        &self,
        members: BTreeSet<NodeId>,
        group: Group,
    ) -> impl Iterator<Item = Cause> {
        // Before the first batch, a Byzantine member must not block the cluster by claiming an old
        // version. A new cluster does not wait for silent members either.
        let believes_peers = group.has_batches || !group.may_members_lie;
        // The `?` skips members that are not listed, because they are not connected.
        members.into_iter().filter_map(move |node| match *self.peers.get(&node)? {
            it @ Some(version) => (believes_peers && self.is_old(it)).then_some(Cause::Old(
                node,
                version,
                self.oldest,
            )),
            None => group.has_batches.then_some(Cause::Silent(node)),
        })
    }

    /// Returns the members to which this node should now offer the leadership.
    ///
    /// A leader is *held*, and proposes nothing, while older members could not read its batches. So
    /// that writes can continue, it hands over to one of those members, whose batches all can read.
    /// A member that has announced no version counts as older.
    ///
    /// `leads` says whether this node is the leader. The result is empty between two attempts.
    pub(crate) fn successors(&mut self, now: Now, leads: bool) -> Vec<NodeId> {
        if !leads || self.cause.is_none() {
            self.hand_over_at = None;
        } else if self.hand_over_at.is_none_or(|at| at <= now) {
            self.hand_over_at = Some(now + HAND_OVER_INTERVAL);
            let old = self.peers.iter().filter(|(_, it)| it.is_none() || self.is_old(**it));
            return old.map(|(node, _)| *node).collect();
        }
        Vec::new()
    }

    /// Returns when [`successors`](Self::successors) must be called again.
    pub(super) const fn wake_at(&self) -> Option<Now> {
        self.hand_over_at
    }
}
