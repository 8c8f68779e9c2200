//! How a leader that removed itself learns that the remaining voters have persisted the removal.
//!
//! It has stepped down and gets no more append responses, so it polls the voters with hellos.

use std::collections::BTreeSet;

use quorate_replicator::NodeId;

use crate::hello::{Hello, ReceiverView};
use crate::membership::{Members, RaftId};
use crate::timing::HELLO_TICKS;

#[derive(Debug, Default)]
pub(super) struct OwnRemoval {
    confirmed_by: BTreeSet<RaftId>,
    /// Ticks spent polling.
    ticks: usize,
}

impl OwnRemoval {
    /// Advances time by one tick. Returns whether to poll the voters now.
    pub(super) const fn tick(&mut self) -> bool {
        let is_due = self.ticks.is_multiple_of(HELLO_TICKS);
        self.ticks += 1;
        is_due
    }

    pub(super) const fn ticks(&self) -> usize {
        self.ticks
    }

    /// Records the hello if it is a voter's confirmation of the latest change.
    pub(super) fn receive_hello(&mut self, members: &Members, from: NodeId, hello: &Hello) {
        if let ReceiverView::Removed(index) = hello.receiver_view
            && index >= members.changed_at()
            && let Some(sender) = members.by_node(from)
            && (sender.raft_id, sender.incarnation) == (hello.raft_id, hello.incarnation)
            && sender.votes
        {
            self.confirmed_by.insert(sender.raft_id);
        }
    }

    pub(super) fn is_confirmed_by(&self, voter: RaftId) -> bool {
        self.confirmed_by.contains(&voter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::{hello, incarnation, members_after, node};
    use crate::membership::Change;

    #[test]
    fn only_a_voter_that_knows_the_latest_change_confirms_it() {
        let members = members_after(3, [Change::Remove { raft_id: 1 }]);
        let confirms = |hello: Hello| {
            let mut removal = OwnRemoval::default();
            removal.receive_hello(&members, node(2), &hello);
            removal.is_confirmed_by(2)
        };
        let valid = Hello { raft_id: 2, receiver_view: ReceiverView::Removed(1), ..hello(2) };
        assert!(!confirms(Hello { receiver_view: ReceiverView::Removed(0), ..valid.clone() }));
        assert!(!confirms(Hello { incarnation: incarnation(9), ..valid.clone() }));
        assert!(confirms(valid));
    }
}
