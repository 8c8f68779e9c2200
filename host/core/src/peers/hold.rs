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

/// How often a held leader tries to transfer the leadership.
const HAND_OVER_INTERVAL: Duration = Duration::from_millis(500);

/// Why a node is held.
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

/// What a hold needs to know about the group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    pub(super) has_batches: bool,
    pub(super) may_members_lie: bool,
}

#[derive(Debug)]
pub(crate) struct Hold {
    /// The oldest version that this node proposes.
    pub(super) oldest: ProtocolVersion,
    /// The newest version that each peer has announced, or `None` if it has announced nothing.
    /// Lists the connected peers, and the disconnected ones that are too old.
    peers: BTreeMap<NodeId, Option<u8>>,
    pub(super) cause: Option<Cause>,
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

    /// Returns whether [`successors`](Self::successors) has anything to do.
    #[inline]
    pub(crate) const fn is_active(&self) -> bool {
        self.cause.is_some() || self.hand_over_at.is_some()
    }

    pub(super) fn announced(&mut self, node: NodeId, supported: u8) {
        self.peers.insert(node, Some(supported));
    }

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

    fn is_old(&self, supported: Option<u8>) -> bool {
        supported.is_some_and(|it| it < self.oldest.number())
    }

    /// Returns a cause for each member that holds this node. Call it only while the group's version
    /// is below `oldest`.
    pub(super) fn causes(
        &self,
        members: BTreeSet<NodeId>,
        group: Group,
    ) -> impl Iterator<Item = Cause> {
        // Before the first batch, a Byzantine member must not block the cluster by claiming an old
        // version. A new cluster does not wait for silent members either.
        let believes_peers = group.has_batches || !group.may_members_lie;
        members.into_iter().filter_map(move |node| match *self.peers.get(&node)? {
            it @ Some(version) => (believes_peers && self.is_old(it)).then_some(Cause::Old(
                node,
                version,
                self.oldest,
            )),
            None => group.has_batches.then_some(Cause::Silent(node)),
        })
    }

    /// Returns the members to which a held leader should now offer the leadership.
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
