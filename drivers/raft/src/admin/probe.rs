//! The query for the incarnation of a joining node, which the entry that adds it must contain.

use quorate_replicator::{AdminError, NodeId};

use crate::errors::refused;
use crate::hello::Hello;
use crate::membership::{Change, MemberGoal, Members, NewLearner};
use crate::timing::HELLO_TICKS;

/// An admin request that waits for the hello of the node that it adds.
#[derive(Debug)]
pub(super) struct Probe {
    ticket: u64,
    learner: NewLearner,
    goal: MemberGoal,
    waited_ticks: usize,
}

impl Probe {
    pub(super) const fn new(ticket: u64, learner: NewLearner, goal: MemberGoal) -> Self {
        Self { ticket, learner, goal, waited_ticks: 0 }
    }

    pub(super) const fn ticket(&self) -> u64 {
        self.ticket
    }

    pub(super) const fn node(&self) -> NodeId {
        self.learner.node
    }

    /// Advances time by one tick. Returns the node if the query should be repeated, and an error if
    /// it has timed out.
    pub(super) fn tick(&mut self, timeout_ticks: usize) -> Result<Option<NodeId>, AdminError> {
        self.waited_ticks += 1;
        if self.waited_ticks > timeout_ticks {
            return Err(refused(format!(
                "{} did not answer at {:?}; start it with an empty directory and the group's \
                 founding members in its configuration, then retry",
                self.learner.node, self.learner.address
            )));
        }
        Ok(self.waited_ticks.is_multiple_of(HELLO_TICKS).then_some(self.learner.node))
    }

    /// Returns the change that adds the sender of `hello`, and the goal of the request. Fails
    /// unless the sender's data directory is empty.
    pub(super) fn finish(
        self,
        members: &Members,
        hello: &Hello,
    ) -> Result<(Change, MemberGoal), AdminError> {
        let NewLearner { node, address, target } = self.learner;
        if hello.raft_id != 0 || !hello.stored_founders.is_empty() {
            let detail = match hello.raft_id {
                0 => String::new(),
                raft_id => format!(" under raft id {raft_id}"),
            };
            return Err(refused(format!(
                "{node} has already joined a group{detail}; start {node} with an empty data \
                 directory"
            )));
        }
        let (raft_id, incarnation) = (members.next_raft_id(), hello.incarnation);
        Ok((Change::AddLearner { raft_id, node, incarnation, address, target }, self.goal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::{founders, hello, node};
    use crate::membership::TargetRole;

    fn probe() -> Probe {
        let learner = NewLearner { node: node(4), address: "a".into(), target: TargetRole::Voter };
        Probe::new(7, learner, MemberGoal::Voter(node(4)))
    }

    #[test]
    fn query_is_repeated_until_it_times_out() {
        let mut probe = probe();
        let repeats = (0..8).filter(|_| probe.tick(8).unwrap().is_some()).count();
        assert_eq!(repeats, 8 / HELLO_TICKS);
        assert!(probe.tick(8).is_err());
    }

    #[test]
    fn only_an_empty_directory_is_added() {
        let members = Members::founding(&founders(3));
        let added = probe().finish(&members, &hello(4));
        assert!(matches!(added, Ok((Change::AddLearner { raft_id: 4, .. }, _))), "{added:?}");
        let used = Hello { stored_founders: founders(1), ..hello(4) };
        assert!(probe().finish(&members, &used).is_err());
    }
}
