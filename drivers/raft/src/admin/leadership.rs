//! Requests that move the leadership to a given node.

use quorate_replicator::{AdminError, NodeId};

use crate::core::Core;
use crate::errors::{format_nodes, refused, unfinished};

/// Waits for `node` to lead in `term` or later. Fails if another node leads after `term`.
#[derive(Debug)]
pub(super) struct LeaderGoal {
    node: NodeId,
    term: u64,
    waited_ticks: usize,
}

/// Starts an election on this node. Returns `None` if it is already the leader.
pub(super) fn campaign(core: &mut Core) -> Result<Option<LeaderGoal>, AdminError> {
    if core.is_leader() {
        return Ok(None);
    }
    let Some(voter) = core.members().by_raft_id(core.id()).filter(|member| member.votes) else {
        return Err(refused("this node is not a voter and cannot lead; promote it first"));
    };
    let goal = LeaderGoal { node: voter.node, term: core.term() + 1, waited_ticks: 0 };
    core.campaign_without_pre_vote();
    Ok(Some(goal))
}

/// On the leader, starts a leadership transfer. Returns `None` if `to` is the leader itself.
pub(super) fn transfer(core: &mut Core, to: NodeId) -> Result<Option<LeaderGoal>, AdminError> {
    let raft_id = match core.members().by_node(to) {
        Some(member) if member.raft_id == core.id() => return Ok(None),
        Some(member) if member.votes => member.raft_id,
        _ => {
            let voters = format_nodes(core.members().voter_nodes());
            return Err(refused(format!("{to} is not a voter; the voters are {voters}")));
        }
    };
    let goal = LeaderGoal { node: to, term: core.term(), waited_ticks: 0 };
    core.transfer_leadership(raft_id);
    Ok(Some(goal))
}

impl LeaderGoal {
    pub(super) const fn tick(&mut self) {
        self.waited_ticks += 1;
    }

    /// Returns the outcome given the current leader and term, or `None` while it is open.
    pub(super) fn outcome(
        &self,
        leader: Option<NodeId>,
        term: u64,
        timeout_ticks: usize,
    ) -> Option<Result<(), AdminError>> {
        match leader {
            Some(leader) if leader == self.node && term >= self.term => Some(Ok(())),
            Some(other) if term > self.term => {
                Some(Err(refused(format!("{other} has become the leader instead"))))
            }
            _ if self.waited_ticks > timeout_ticks => Some(Err(unfinished(format!(
                "{} has not become the leader within two election timeouts",
                self.node
            )))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::{Cluster, node};

    #[test]
    fn transfer_ends_with_the_next_leader_or_a_timeout() {
        let mut cluster = Cluster::elected(3);
        let mut goal = transfer(cluster.core(1), node(2)).unwrap().unwrap();
        assert_eq!(goal.outcome(Some(node(1)), 1, 0), None);
        assert_eq!(goal.outcome(Some(node(2)), 2, 0), Some(Ok(())));
        assert!(matches!(goal.outcome(Some(node(3)), 2, 0), Some(Err(AdminError::Refused { .. }))));
        goal.tick();
        assert!(matches!(goal.outcome(None, 2, 0), Some(Err(AdminError::Unfinished { .. }))));
    }

    #[test]
    fn leadership_goes_only_to_another_voter() {
        let mut cluster = Cluster::elected(3);
        assert!(transfer(cluster.core(1), node(1)).unwrap().is_none());
        assert!(transfer(cluster.core(1), node(4)).is_err());
        assert_eq!(cluster.core(1).transferee(), None);
    }
}
