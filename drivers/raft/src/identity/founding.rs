//! How a data directory becomes a member: it either founds the group with the others, or is added
//! later. This happens only once.
//!
//! ```text
//!                     all directories known            all have stored the same
//!   fresh founder  ----------------------->  stored  -------------------------->  member
//!        |
//!        | the group goes on without it        an entry added it
//!        '-------------------> waits  ---------------------------->  member
//! ```
//!
//! 1. A node votes only when it knows that every founder has persisted the same founding.
//! 2. A data directory never changes the founding that it has stored.
//!
//! So after the first vote, a replacement directory can never vote as a founder: all other founders
//! have stored the original one, and confirm no other. See `docs/decisions/0012`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_replicator::NodeId;

use crate::hello::{Envelope, Hello, ReceiverView};
use crate::membership::Incarnation;
use crate::state_record::Identity;

/// A node that is not yet a member.
#[derive(Debug)]
pub(crate) struct NonMember {
    node: NodeId,
    incarnation: Incarnation,
    /// The founding members in the configuration, in order.
    founders: Vec<NodeId>,
    /// The stored identity, while the node waits for the other founders to store theirs.
    stored: Option<Identity>,
    /// The directory ids that the founders reported.
    heard: BTreeMap<NodeId, Incarnation>,
    /// The founders that have stored the same founding membership.
    confirmed: BTreeSet<NodeId>,
    /// Whether this node waits to be added, because it is not, or no longer, a founder.
    waits: bool,
    /// The founding of the group that this node waits to join.
    known: Option<Vec<(NodeId, Incarnation)>>,
    problem: Option<String>,
}

/// The action to take after a hello.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Nothing,
    /// Store this identity, and keep sending hellos.
    Store(Identity),
    /// Store this identity, and become a member.
    Join(Identity),
    Fault(String),
}

impl NonMember {
    pub(crate) fn new(
        node: NodeId,
        incarnation: Incarnation,
        founders: Vec<NodeId>,
        stored: Option<Identity>,
    ) -> Self {
        let waits = stored.is_none() && !founders.contains(&node);
        Self {
            node,
            incarnation,
            founders,
            stored,
            heard: BTreeMap::new(),
            confirmed: BTreeSet::new(),
            waits,
            known: None,
            problem: None,
        }
    }

    /// Returns the first step. A sole founder joins immediately.
    pub(crate) fn begin(&mut self) -> Step {
        match (&self.stored, &self.founders[..]) {
            (None, [alone]) if *alone == self.node => {
                let founding = vec![(self.node, self.incarnation)];
                Step::Join(Identity { raft_id: 1, active: true, founding })
            }
            _ => Step::Nothing,
        }
    }

    /// Returns the other founders.
    pub(crate) fn others(&self) -> Vec<NodeId> {
        self.founders.iter().copied().filter(|node| *node != self.node).collect()
    }

    pub(crate) fn stored(&self) -> &[(NodeId, Incarnation)] {
        self.stored.as_ref().map_or(&[], |identity| &identity.founding)
    }

    pub(crate) fn receive(&mut self, from: NodeId, hello: &Hello) -> Step {
        if self.waits {
            return self.receive_waiting(hello);
        }
        match self.stored.clone() {
            Some(identity) => self.receive_stored(from, hello, identity),
            None => self.receive_fresh(from, hello),
        }
    }

    fn receive_waiting(&mut self, hello: &Hello) -> Step {
        if hello.active {
            self.known = Some(hello.stored.clone());
            self.problem = None;
        }
        Step::Nothing
    }

    fn receive_fresh(&mut self, from: NodeId, hello: &Hello) -> Step {
        if hello.stored.is_empty() {
            if hello.founders == self.founders {
                self.heard.insert(from, hello.incarnation);
                self.problem = None;
                return self.found();
            }
            if !hello.founders.is_empty() && hello.founders.contains(&from) {
                self.problem = Some(format!(
                    "{from} is configured with the founding members {}, and this node with {}: \
                     give all of them the same `node.founders`",
                    format_nodes(&hello.founders),
                    format_nodes(&self.founders)
                ));
            }
            return Step::Nothing;
        }
        let here = hello.stored.iter().position(|(node, _)| *node == self.node);
        let founded = here.map(|position| hello.stored[position].1);
        match (hello.receiver_view, founded) {
            // Not a founder any more, or never one: this directory will be added, or has been.
            (ReceiverView::NotMember | ReceiverView::Removed(_), _) | (_, None) => {
                self.waits = true;
                self.receive_waiting(hello)
            }
            (ReceiverView::Member(member), Some(founded))
                if member == self.incarnation && founded != self.incarnation =>
            {
                self.waits = true;
                self.receive_waiting(hello)
            }
            (_, Some(founded)) if founded == self.incarnation => {
                let raft_id = here.map_or(0, |position| position as u64 + 1);
                self.store(Identity {
                    raft_id,
                    active: hello.active,
                    founding: hello.stored.clone(),
                })
            }
            // Not fatal: the sender may lag, and not know yet that this node was removed.
            _ => {
                self.problem = Some(format!(
                    "this directory is not the one that {node} was founded with, so this node \
                     cannot vote. If the disk of {node} was lost, remove {node} from the group and \
                     add it again; otherwise start it with its original directory",
                    node = self.node
                ));
                Step::Nothing
            }
        }
    }

    fn found(&mut self) -> Step {
        let known = |node: &NodeId| match *node == self.node {
            true => Some((*node, self.incarnation)),
            false => self.heard.get(node).map(|incarnation| (*node, *incarnation)),
        };
        let Some(founding) = self.founders.iter().map(known).collect::<Option<Vec<_>>>() else {
            return Step::Nothing;
        };
        let position = founding.iter().position(|(node, _)| *node == self.node);
        let raft_id = position.map_or(0, |position| position as u64 + 1);
        self.store(Identity { raft_id, active: false, founding })
    }

    fn store(&mut self, identity: Identity) -> Step {
        self.stored = Some(identity.clone());
        if identity.active { Step::Join(identity) } else { Step::Store(identity) }
    }

    fn receive_stored(&mut self, from: NodeId, hello: &Hello, identity: Identity) -> Step {
        let founder = identity.founding.iter().find(|(node, _)| *node == from);
        if hello.stored.is_empty() {
            if founder.is_some_and(|(_, incarnation)| *incarnation != hello.incarnation) {
                self.problem = Some(format!(
                    "{from} restarted with another directory while the group was being founded. \
                     Nothing is decided yet: stop all of {}, empty their directories and start \
                     them again",
                    format_nodes(&self.founders)
                ));
            }
            return Step::Nothing;
        }
        if hello.stored != identity.founding {
            return Step::Fault(format!(
                "{from} and this node disagree on the founders' data directories: they belong to \
                 two groups, or a directory was lost during the founding. If the group of {from} \
                 is the right one, start this node with an empty directory and add it"
            ));
        }
        if founder.is_some_and(|(_, incarnation)| *incarnation == hello.incarnation) {
            self.confirmed.insert(from);
        }
        let others = identity.founding.iter().map(|(node, _)| *node);
        let mut others = others.filter(|node| *node != self.node);
        if hello.active || others.all(|node| self.confirmed.contains(&node)) {
            return self.store(Identity { active: true, ..identity });
        }
        Step::Nothing
    }

    /// Adopts the raft id by which the group addresses this directory.
    pub(crate) fn adopt(&mut self, envelope: &Envelope) -> Option<Identity> {
        let ours = self.waits && envelope.to == self.incarnation;
        let founding = self.known.clone().filter(|_| ours)?;
        Some(Identity { raft_id: envelope.to_id, active: true, founding })
    }

    /// Returns why this node is not yet a member.
    pub(crate) fn reason(&self) -> String {
        if let Some(problem) = &self.problem {
            return problem.clone();
        }
        if self.waits {
            return format!(
                "{node} is not a member of the group; it waits to be added: `quorate member add \
                 {node}=HOST:PORT`",
                node = self.node
            );
        }
        let missing = |known: &dyn Fn(&NodeId) -> bool| {
            let others = self.others();
            format_nodes(&others.into_iter().filter(|node| !known(node)).collect::<Vec<_>>())
        };
        if self.stored.is_some() {
            let missing = missing(&|node| self.confirmed.contains(node));
            format!("the group is being founded; waiting for confirmation from {missing}")
        } else {
            let missing = missing(&|node| self.heard.contains_key(node));
            format!(
                "the group is being founded, and all founding members are needed; no contact with \
                 {missing} yet"
            )
        }
    }
}

/// Formats a list of nodes, such as "n1, n2 and n3".
pub(crate) fn format_nodes(nodes: &[NodeId]) -> String {
    match nodes {
        [] => "no node".into(),
        [one] => one.to_string(),
        [all @ .., last] => {
            let all: Vec<_> = all.iter().map(NodeId::to_string).collect();
            format!("{} and {last}", all.join(", "))
        }
    }
}
