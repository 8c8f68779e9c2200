//! Everything that the metrics and the status page know about a node at one moment.

use std::collections::BTreeSet;

use quorate::shard::{ColdStatus, StateLimit};
use quorate::status::{GroupStatus, NetworkStatus, PeerStatus};
use quorate::{Metrics, NodeId, Shards, Status};

use crate::server::served::Served;

/// A reading of a node's local state. Taking it sends no message, and waits for no round.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) status: Status,
    pub(crate) metrics: Metrics,
    /// `None` if the node has another transport, or none.
    pub(crate) network: Option<NetworkStatus>,
    pub(crate) state_limits: Vec<StateLimit>,
    /// `None` if the node has a custom state machine.
    pub(crate) namespaces: Option<usize>,
    pub(crate) cold: ColdStatus,
}

impl Observation {
    pub(crate) fn of(served: &Served) -> Self {
        let (node, shards) = (&served.node, served.shards());
        Self {
            status: node.status(),
            metrics: node.metrics(),
            network: node.network_status().ok(),
            state_limits: shards.map(Shards::state_limits).unwrap_or_default(),
            namespaces: shards.map(Shards::count),
            cold: shards.map(Shards::cold_status).unwrap_or_default(),
        }
    }

    /// Returns the voters and learners of all groups, in order of their ids.
    pub(crate) fn members(&self) -> Vec<NodeId> {
        let groups = self.status.groups.iter();
        let listed = groups.flat_map(|group| group.members.iter().chain(&group.learners));
        let members: BTreeSet<_> = listed.copied().collect();
        members.into_iter().collect()
    }

    /// Returns the members other than this node.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.members().into_iter().filter(|member| *member != self.status.node)
    }

    /// Returns whether a peer's heartbeats arrive.
    pub(crate) fn is_alive(&self, peer: NodeId) -> bool {
        self.metrics.peers.get(&peer).is_some_and(|peer| peer.is_alive)
    }

    /// Returns by how many batches a member lags in its worst group, if this node knows.
    pub(crate) fn lag_of(&self, member: NodeId) -> Option<u64> {
        let groups = self.status.groups.iter();
        if member == self.status.node {
            return groups.map(apply_lag).max();
        }
        let views = groups.flat_map(|group| &group.peers).filter(|peer| peer.node == member);
        views.filter_map(|peer| self.peer_lag(peer)).max()
    }

    /// Returns by how many batches a peer lags in one group, if this node knows.
    pub(crate) fn peer_lag(&self, peer: &PeerStatus) -> Option<u64> {
        // A new leader assumes that a peer has nothing, until that peer answers.
        peer.lag.filter(|_| peer.matched != Some(0) || self.is_alive(peer.node))
    }

    /// Returns whether the proposers take turns, so that a new one is no election.
    pub(crate) fn proposers_rotate(&self) -> bool {
        self.status.driver == "quorum"
    }
}

/// Returns the number of batches that are decided but not yet applied.
pub(crate) const fn apply_lag(group: &GroupStatus) -> u64 {
    group.committed.saturating_sub(group.applied)
}

#[cfg(test)]
impl Observation {
    /// Returns the view of n1 in a healthy Raft cluster of three, in which n2 leads.
    pub(crate) fn example(groups: u32) -> Self {
        use quorate::config::Durability;
        use quorate::status::Role;
        use quorate::{GroupId, Health};

        let members = [1, 2, 3].map(NodeId::new);
        let mut status = Status::new(members[0], "raft", Durability::Disk, Health::Ready);
        for number in 0..groups {
            let mut group = GroupStatus::new(GroupId::new(number), Role::Follower);
            (group.term, group.leader, group.members) = (1, Some(members[1]), members.into());
            status.groups.push(group);
        }
        let mut metrics = Metrics::default();
        for peer in &members[1..] {
            metrics.peers.entry(*peer).or_default().is_alive = true;
        }
        Self {
            status,
            metrics,
            network: None,
            state_limits: Vec::new(),
            namespaces: Some(0),
            cold: ColdStatus::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_of_a_peer_that_never_answered_this_leader_is_unknown() {
        let (mut observed, peer) = (Observation::example(1), NodeId::new(3));
        observed.status.groups[0].peers.push(PeerStatus::new(peer));
        for (matched, is_alive, lag) in [(0, false, None), (0, true, Some(9)), (1, false, Some(9))]
        {
            let view = &mut observed.status.groups[0].peers[0];
            (view.matched, view.lag) = (Some(matched), Some(9));
            observed.metrics.peers.entry(peer).or_default().is_alive = is_alive;
            assert_eq!(observed.lag_of(peer), lag);
        }
    }
}
