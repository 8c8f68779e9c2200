//! Decides when a data directory becomes a member: it either founds the group with the others, or
//! is added later. This happens only once.
//!
//! The *founder list* pairs each founder with the incarnation of its data directory. The founders
//! agree on it by exchanging hellos.
//!
//! ```text
//!            hellos from all founders                    all have stored the same list
//!   empty  ---------------------------->  list stored  --------------------------------->  member
//!     |
//!     | the group exists without it                      a member addresses it by a raft id
//!     '-------------------------------->  waits to be added  --------------------------->  member
//! ```
//!
//! 1. A node votes only when it knows that every founder has persisted the same founder list.
//! 2. A data directory never replaces an incarnation in the founder list that it has stored. It
//!    drops the list only before it is a member, if the operator has configured other founders.
//!
//! So after the first vote, a founder that lost its disk can never vote again as that founder. The
//! others have stored its old incarnation, and confirm no other. See `docs/decisions/0012`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_driver_api::Seq;
use quorate_replicator::NodeId;

use super::local_node::LocalNode;
use crate::errors::format_nodes;
use crate::head::Envelope;
use crate::hello::{Hello, ReceiverView};
use crate::membership::{Founder, Incarnation, RaftId};
use crate::state_record::Identity;

/// A node that is not yet a member.
#[derive(Debug)]
pub(crate) struct NonMember {
    local: LocalNode,
    /// The stored identity, while the node waits for the other founders to store theirs.
    stored: Option<Identity>,
    /// The write that stored the identity, or 0 if there was none since the start.
    identity_seq: Seq,
    /// The incarnations that the other founders have reported.
    reported: BTreeMap<NodeId, Incarnation>,
    /// The founders that have stored the same founder list.
    confirmed: BTreeSet<NodeId>,
    /// Whether this node is not, or no longer, a founder.
    waits_to_be_added: bool,
    /// The founder list of the group that this node waits to join.
    group_founders: Option<Vec<Founder>>,
    /// A problem that only the operator can solve.
    problem: Option<String>,
}

/// The action to take after a hello.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reaction {
    Nothing,
    /// Store this identity, and keep sending hellos.
    Store(Identity),
    /// Store this identity, and become a member.
    Join(Identity),
    /// Stop the engine, because this peer has stored another founder list.
    Disagree(NodeId),
}

impl NonMember {
    pub(super) fn new(local: LocalNode, stored: Option<Identity>) -> Self {
        let stored = stored.filter(|identity| is_configured(&identity.founders, &local));
        Self {
            waits_to_be_added: stored.is_none() && !local.founders.contains(&local.node),
            local,
            stored,
            identity_seq: 0,
            reported: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            group_founders: None,
            problem: None,
        }
    }

    /// Returns the step to take at the start. A sole founder joins immediately.
    pub(super) fn first_step(&self) -> Reaction {
        if self.stored.is_some() || self.local.founders != [self.local.node] {
            return Reaction::Nothing;
        }
        let founders = vec![(self.local.node, self.local.incarnation)];
        Reaction::Join(Identity { raft_id: 1, is_member: true, founders })
    }

    pub(super) fn stored_founders(&self) -> &[Founder] {
        self.stored.as_ref().map_or(&[], |identity| &identity.founders)
    }

    pub(super) const fn identity_seq(&self) -> Seq {
        self.identity_seq
    }

    /// Records the write that executed a [`Reaction::Store`].
    pub(super) const fn set_identity_seq(&mut self, seq: Seq) {
        self.identity_seq = seq;
    }

    pub(super) fn receive(&mut self, from: NodeId, hello: &Hello) -> Reaction {
        match self.stored.clone() {
            _ if self.waits_to_be_added => self.wait_to_be_added(hello),
            Some(identity) => self.collect_confirmation(from, hello, identity),
            None if hello.stored_founders.is_empty() => self.collect_incarnation(from, hello),
            // The sender drops this unconfirmed list once it has the new configuration.
            None if !hello.is_member && !is_configured(&hello.stored_founders, &self.local) => {
                Reaction::Nothing
            }
            None => self.adopt_founder_list(hello),
        }
    }

    fn wait_to_be_added(&mut self, hello: &Hello) -> Reaction {
        self.waits_to_be_added = true;
        if hello.is_member {
            self.group_founders = Some(hello.stored_founders.clone());
            self.problem = None;
        }
        Reaction::Nothing
    }

    /// Handles a hello when neither this node nor the sender has stored a founder list.
    fn collect_incarnation(&mut self, from: NodeId, hello: &Hello) -> Reaction {
        if hello.configured_founders != self.local.founders {
            if hello.configured_founders.contains(&from) {
                self.problem = Some(format!(
                    "{from} is configured with the founding members {}, and this node with {}: \
                     give all of them the same `node.founders`",
                    format_nodes(hello.configured_founders.iter().copied()),
                    format_nodes(self.local.founders.iter().copied())
                ));
            }
            return Reaction::Nothing;
        }
        self.reported.insert(from, hello.incarnation);
        self.problem = None;
        let with_incarnation = |node: &NodeId| match *node == self.local.node {
            true => Some((*node, self.local.incarnation)),
            false => self.reported.get(node).map(|incarnation| (*node, *incarnation)),
        };
        match self.local.founders.iter().map(with_incarnation).collect() {
            Some(founders) => self.store_founders(founders, false),
            None => Reaction::Nothing,
        }
    }

    /// Handles a hello when the sender has stored a founder list, but this node has not.
    fn adopt_founder_list(&mut self, hello: &Hello) -> Reaction {
        let LocalNode { node, incarnation, .. } = self.local;
        let listed = hello.stored_founders.iter().find(|(founder, _)| *founder == node);
        match (hello.receiver_view, listed) {
            // This node was removed, or never was a founder.
            (ReceiverView::NotMember | ReceiverView::Removed(_), _) | (_, None) => {
                self.wait_to_be_added(hello)
            }
            (_, Some((_, original))) if *original == incarnation => {
                self.store_founders(hello.stored_founders.clone(), hello.is_member)
            }
            // This node lost its original directory, and was added again with this one.
            (ReceiverView::Member(member), _) if member == incarnation => {
                self.wait_to_be_added(hello)
            }
            // Not fatal: the sender may lag, and not know yet that this node was removed.
            _ => {
                self.problem = Some(format!(
                    "this directory is not the one that {node} was founded with, so this node \
                     cannot vote. If the disk of {node} was lost, remove {node} from the group and \
                     add it again; otherwise start it with its original directory"
                ));
                Reaction::Nothing
            }
        }
    }

    /// Handles a hello when this node has stored a founder list.
    fn collect_confirmation(
        &mut self,
        from: NodeId,
        hello: &Hello,
        identity: Identity,
    ) -> Reaction {
        let listed = identity.founders.iter().find(|(node, _)| *node == from);
        if hello.stored_founders.is_empty() {
            if listed.is_some_and(|(_, incarnation)| *incarnation != hello.incarnation) {
                self.problem = Some(format!(
                    "{from} restarted with a different data directory while the group was being \
                     founded; no data is committed yet, so stop {}, empty their directories and \
                     start them again",
                    format_nodes(self.local.founders.iter().copied())
                ));
            }
            return Reaction::Nothing;
        }
        if hello.stored_founders != identity.founders {
            return Reaction::Disagree(from);
        }
        if listed.is_some_and(|(_, incarnation)| *incarnation == hello.incarnation) {
            self.confirmed.insert(from);
        }
        let has_confirmed =
            |(node, _): &Founder| *node == self.local.node || self.confirmed.contains(node);
        // A member has already seen the confirmations of all founders.
        if hello.is_member || identity.founders.iter().all(has_confirmed) {
            return self.store(Identity { is_member: true, ..identity });
        }
        Reaction::Nothing
    }

    /// Stores a founder list. A founder's raft id is its position in the list, counted from 1.
    fn store_founders(&mut self, founders: Vec<Founder>, is_member: bool) -> Reaction {
        let position = founders.iter().position(|(node, _)| *node == self.local.node);
        let raft_id = position.map_or(0, |position| position as u64 + 1);
        self.store(Identity { raft_id, is_member, founders })
    }

    fn store(&mut self, identity: Identity) -> Reaction {
        self.stored = Some(identity.clone());
        if identity.is_member { Reaction::Join(identity) } else { Reaction::Store(identity) }
    }

    /// Returns whether the envelope is addressed to this data directory.
    pub(super) fn is_receiver_of(&self, envelope: &Envelope) -> bool {
        envelope.to_incarnation == self.local.incarnation
    }

    /// Returns the identity of this node, given the raft id by which a member has addressed it.
    /// Returns `None` on a founder, and until a member has sent the founder list.
    pub(super) fn identity_if_added(&self, raft_id: RaftId) -> Option<Identity> {
        let founders = self.group_founders.clone()?;
        Some(Identity { raft_id, is_member: true, founders })
    }

    /// Returns why this node is not yet a member.
    pub(crate) fn reason(&self) -> String {
        if let Some(problem) = &self.problem {
            return problem.clone();
        }
        if self.waits_to_be_added {
            return format!(
                "{node} is not a member of the group; it waits to be added: `quorate member add \
                 {node}=HOST:PORT` (with a secret, the leader adds it)",
                node = self.local.node
            );
        }
        let others = self.local.other_founders();
        if self.stored.is_some() {
            let missing = format_nodes(others.filter(|node| !self.confirmed.contains(node)));
            format!("the group is being founded; waiting for confirmation from {missing}")
        } else {
            let missing = format_nodes(others.filter(|node| !self.reported.contains_key(node)));
            format!(
                "the group is being founded, and all founding members are needed; no contact with \
                 {missing} yet"
            )
        }
    }
}

/// Returns whether a founder list has the nodes that `local` is configured with.
fn is_configured(founders: &[Founder], local: &LocalNode) -> bool {
    founders.iter().map(|(node, _)| node).eq(&local.founders)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::{founders, hello, incarnation, node};

    fn non_member(id: u64, incarnation: Incarnation) -> NonMember {
        let local = LocalNode::new(node(id), incarnation, (1..=3).map(node).collect());
        NonMember::new(local.unwrap(), None)
    }

    fn hello_with_list(from: u64, is_member: bool) -> Hello {
        Hello { stored_founders: founders(3), is_member, ..hello(from) }
    }

    #[test]
    fn founder_joins_only_after_all_others_have_stored_the_list() {
        let mut founder = non_member(1, incarnation(1));
        let identity = |is_member| Identity { raft_id: 1, is_member, founders: founders(3) };
        assert_eq!(founder.receive(node(2), &hello(2)), Reaction::Nothing);
        assert_eq!(founder.receive(node(3), &hello(3)), Reaction::Store(identity(false)));
        assert_eq!(founder.receive(node(2), &hello_with_list(2, false)), Reaction::Nothing);
        let last = founder.receive(node(3), &hello_with_list(3, false));
        assert_eq!(last, Reaction::Join(identity(true)));
    }

    #[test]
    fn unfinished_founding_starts_over_with_other_founders_unless_it_has_a_member() {
        let configured = [2, 3, 4].map(node).to_vec();
        let restarted = || {
            let local = LocalNode::new(node(2), incarnation(2), configured.clone()).unwrap();
            NonMember::new(
                local,
                Some(Identity { raft_id: 2, is_member: false, founders: founders(3) }),
            )
        };
        let new = |from| Hello { configured_founders: configured.clone(), ..hello(from) };
        let mut founder = restarted();
        assert_eq!(founder.receive(node(3), &hello_with_list(3, false)), Reaction::Nothing);
        assert_eq!(founder.receive(node(4), &new(4)), Reaction::Nothing);
        let identity = Identity { raft_id: 1, is_member: false, founders: founders(4)[1..].into() };
        assert_eq!(founder.receive(node(3), &new(3)), Reaction::Store(identity));

        let identity = Identity { raft_id: 2, is_member: true, founders: founders(3) };
        assert_eq!(
            restarted().receive(node(3), &hello_with_list(3, true)),
            Reaction::Join(identity)
        );
    }

    #[test]
    fn founder_with_a_new_directory_does_not_join() {
        let mut wiped = non_member(1, incarnation(9));
        assert_eq!(wiped.receive(node(2), &hello_with_list(2, true)), Reaction::Nothing);
        assert_eq!(wiped.identity_if_added(1), None);
        assert!(wiped.reason().contains("original directory"), "{}", wiped.reason());
    }

    #[test]
    fn added_node_needs_the_founder_list_of_a_member() {
        let mut joining = non_member(4, incarnation(4));
        joining.receive(node(1), &hello_with_list(1, false));
        assert_eq!(joining.identity_if_added(4), None);
        joining.receive(node(1), &hello_with_list(1, true));
        let identity = Identity { raft_id: 4, is_member: true, founders: founders(3) };
        assert_eq!(joining.identity_if_added(4), Some(identity));
    }
}
