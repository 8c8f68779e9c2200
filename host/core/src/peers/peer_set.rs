//! Tracks which nodes a process stays connected to: the members of its groups, members whose
//! addition it has not yet applied, and recently removed members.
//!
//! ```text
//!   unknown --in applied list--> member --not in applied list--> leaving --10 s--> unknown
//!      '--in a member's newer list--^
//! ```
//!
//! A removal is applied before it is announced. A removed member stays reachable so that it learns
//! of its removal and receives outstanding replies. A removed leader also asks the others whether
//! they can continue without it.
//!
//! A lagging or joining node may encounter a leader that its own log does not list yet, and must
//! hear from that leader to catch up. Each process therefore advertises its member list, and nodes
//! with an older list trust it. If members may be Byzantine, nodes ignore these lists, because a
//! malicious node could keep itself or a stranger connected for ever. The log then carries proofs,
//! so a node catches up from any member that it knows.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::{Member, MemberRole, NodeId, planted};
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

/// How long a removed node stays reachable. Covers a few elections and reconnect delays.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Maximum length of a member list from another process; far above any practical cluster size.
const ADVERTISED_MAX: usize = 1024;

/// A versioned list of members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberList {
    /// The index at which the list took effect, or the sum of these indexes over several groups. A
    /// larger value means a newer list, and 0 means unknown.
    pub since: Index,
    /// The members, without duplicates.
    pub members: Vec<Member>,
}

impl MemberList {
    /// Merges the member lists of all groups of a node.
    pub fn merge<'a>(groups: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut all = Self::default();
        for group in groups {
            all.since = all.since.saturating_add(group.since);
            all.add(&group.members);
        }
        all
    }

    /// Returns whether the list contains `node`.
    fn contains(&self, node: NodeId) -> bool {
        self.members.iter().any(|member| member.node == node)
    }

    fn add(&mut self, members: &[Member]) {
        for member in members {
            if !self.contains(member.node) {
                self.members.push(member.clone());
            }
        }
    }
}

/// The set of nodes that this process stays connected to.
#[derive(Debug)]
pub struct PeerSet {
    node: NodeId,
    may_members_lie: bool,
    /// The members according to the local groups. Empty until a group reports its members.
    applied: MemberList,
    /// The list advertised by another process, if it is newer.
    advertised: Option<MemberList>,
    /// Former members, and until when they stay reachable. There is no deadline while this node is
    /// not a member itself.
    leaving: BTreeMap<NodeId, Now>,
}

impl PeerSet {
    /// Creates a set with no known members.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            may_members_lie: false,
            applied: MemberList::default(),
            advertised: None,
            leaving: BTreeMap::new(),
        }
    }

    /// Makes the set ignore the lists of other processes, if members may be Byzantine.
    #[must_use]
    pub fn among_liars(self, may_members_lie: bool) -> Self {
        planted!(LiarListsMembers, may_members_lie = false);
        Self { may_members_lie, ..self }
    }

    /// Records the member list that the local groups have applied, and returns the nodes to reach
    /// from now on. `reached` holds the nodes that were reachable until now.
    ///
    /// A list that omits this node disconnects no peer. It may be an old list that a joining node
    /// finds while replaying the log, and the current leader may have been added later. Otherwise
    /// this node has been removed, and it leaves disconnecting to the others.
    pub fn members(
        &mut self,
        now: Now,
        members: MemberList,
        reached: impl IntoIterator<Item = NodeId>,
    ) -> Vec<Member> {
        let until = if members.contains(self.node) { now + GRACE_PERIOD } else { Now::MAX };
        for node in reached {
            let leaves = self.leaving.entry(node).or_insert(until);
            *leaves = until.min(*leaves);
        }
        self.advertised =
            self.advertised.take().filter(|advertised| advertised.since > members.since);
        self.applied = members;
        self.all(now)
    }

    /// Handles a member list advertised by `from`. Returns the nodes to reach from now on, or
    /// `None` if nothing changes.
    ///
    /// Ignores lists that omit this node, and lists from removed members, which may be unaware of
    /// their removal.
    pub fn receive_members(
        &mut self,
        now: Now,
        from: NodeId,
        list: MemberList,
    ) -> Option<Vec<Member>> {
        let newest =
            self.advertised.as_ref().map_or(self.applied.since, |advertised| advertised.since);
        let fits = list.members.len() <= ADVERTISED_MAX && list.contains(self.node);
        if self.may_members_lie || list.since <= newest || !fits || !self.is_member(from) {
            return None;
        }
        self.advertised = Some(list);
        Some(self.all(now))
    }

    /// Returns the nodes to reach from now on, if a removed member's grace period has ended.
    pub fn tick(&mut self, now: Now) -> Option<Vec<Member>> {
        self.leaving.values().any(|until| *until <= now).then(|| self.all(now))
    }

    /// Returns whether `node` is a member, as far as this process knows.
    ///
    /// A leaving node is not a member. It may be unaware of its removal, and would otherwise keep
    /// waiting for a leader that it considers alive.
    pub fn is_member(&self, node: NodeId) -> bool {
        let nothing_is_known = self.applied.members.is_empty();
        let stays = self.leaving.get(&node) == Some(&Now::MAX);
        nothing_is_known || self.applied.contains(node) || self.is_advertised(node) || stays
    }

    /// Returns the member list to advertise to other processes.
    pub const fn known(&self) -> &MemberList {
        &self.applied
    }

    fn is_advertised(&self, node: NodeId) -> bool {
        self.advertised.as_ref().is_some_and(|advertised| advertised.contains(node))
    }

    fn all(&mut self, now: Now) -> Vec<Member> {
        // The newer list has the newer addresses.
        let mut all = self.advertised.clone().unwrap_or_default();
        all.add(&self.applied.members);
        self.leaving.retain(|node, until| *until > now && !all.contains(*node));
        // The transport already knows the addresses of these nodes.
        let leaving = self.leaving.keys().map(|node| Member {
            node: *node,
            role: MemberRole::Learner,
            address: String::new(),
        });
        all.members.extend(leaving);
        all.members
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u64) -> NodeId {
        NodeId::new(number)
    }

    fn members(since: Index, numbers: &[u64]) -> MemberList {
        let role = MemberRole::Voter;
        let member =
            |number: &u64| Member { node: node(*number), role, address: format!("host-{number}") };
        MemberList { since, members: numbers.iter().map(member).collect() }
    }

    fn numbers(reached: impl Into<Option<Vec<Member>>>) -> Option<Vec<u64>> {
        reached.into().map(|all| all.iter().map(|member| member.node.number()).collect())
    }

    #[test]
    fn removed_node_stays_reachable_briefly_but_is_not_a_member() {
        let mut peer_set = PeerSet::new(node(1));
        let at = |seconds| Duration::from_secs(seconds);
        assert!(peer_set.is_member(node(2)), "nothing is known");
        let reached = peer_set.members(at(0), members(1, &[1, 3]), [node(2), node(3)]);
        assert_eq!(numbers(reached), Some(vec![1, 3, 2]));
        assert!(peer_set.is_member(node(3)) && !peer_set.is_member(node(2)));
        // Later lists do not extend the grace period.
        let reached = peer_set.members(at(9), members(2, &[1, 3, 4]), [node(2), node(3)]);
        assert_eq!(numbers(reached), Some(vec![1, 3, 4, 2]));
        assert_eq!(peer_set.tick(at(9)), None);
        assert_eq!(numbers(peer_set.tick(at(10))), Some(vec![1, 3, 4]));
        assert_eq!(peer_set.tick(at(11)), None);
    }

    #[test]
    fn readded_member_stays_reachable() {
        let mut peer_set = PeerSet::new(node(1));
        peer_set.members(Duration::ZERO, members(1, &[1]), [node(2)]);
        let reached = peer_set.members(Duration::from_secs(1), members(2, &[1, 2]), [node(2)]);
        assert_eq!(reached, members(2, &[1, 2]).members);
        assert_eq!(peer_set.tick(Duration::from_secs(60)), None);
    }

    #[test]
    fn list_without_this_node_disconnects_no_peer() {
        let mut peer_set = PeerSet::new(node(4));
        let reached = peer_set.members(Duration::ZERO, members(1, &[1, 2]), [node(1), node(3)]);
        assert_eq!(numbers(reached), Some(vec![1, 2, 3]));
        assert!(peer_set.is_member(node(3)), "the node may have been added later");
        let now = Duration::from_secs(60);
        assert_eq!(peer_set.tick(now), None);
        assert_eq!(
            peer_set.receive_members(now, node(1), members(2, &[1, 2])),
            None,
            "an advertised list without this node is ignored"
        );
        // Node 4 has joined, and node 3 has been removed.
        let reached = peer_set.members(now, members(3, &[1, 2, 4]), [node(1), node(2), node(3)]);
        assert_eq!(numbers(reached), Some(vec![1, 2, 4, 3]));
        assert_eq!(numbers(peer_set.tick(now + GRACE_PERIOD)), Some(vec![1, 2, 4]));
    }

    #[test]
    fn newer_list_from_a_member_makes_new_nodes_reachable() {
        let mut peer_set = PeerSet::new(node(3));
        let now = Duration::ZERO;
        peer_set.members(now, members(5, &[1, 2, 3]), [node(1), node(2), node(9)]);
        // A list is ignored if it comes from a removed member or is not newer.
        assert_eq!(peer_set.receive_members(now, node(9), members(8, &[1, 3, 4])), None);
        assert_eq!(peer_set.receive_members(now, node(1), members(5, &[1, 3, 4])), None);
        assert!(!peer_set.is_member(node(4)));

        let reached = peer_set.receive_members(now, node(1), members(8, &[1, 3, 4]));
        assert_eq!(numbers(reached), Some(vec![1, 3, 4, 2, 9]));
        assert!(peer_set.is_member(node(4)));
        assert_eq!(
            peer_set.receive_members(now, node(2), members(8, &[1, 3, 4])),
            None,
            "the list is not newer"
        );
        assert_eq!(peer_set.known(), &members(5, &[1, 2, 3]), "only applied lists are advertised");
        // Applying a list older than the advertised one disconnects no peer.
        let reached = peer_set.members(now, members(7, &[1, 2, 3]), [node(1), node(2), node(4)]);
        assert_eq!(numbers(reached), Some(vec![1, 3, 4, 2, 9]));
        let reached = peer_set.members(now, members(8, &[1, 3, 4]), [node(1), node(2), node(4)]);
        assert_eq!(numbers(reached), Some(vec![1, 3, 4, 2, 9]));
        let reached = peer_set.members(now, members(9, &[1, 3]), [node(1), node(2), node(4)]);
        assert_eq!(numbers(reached), Some(vec![1, 3, 2, 4, 9]));
    }

    #[test]
    fn merged_list_sums_the_indexes_of_all_groups() {
        let all = MemberList::merge(&[members(5, &[1, 2]), members(7, &[2, 3])]);
        assert_eq!(all, members(12, &[1, 2, 3]));
    }
}
