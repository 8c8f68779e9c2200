//! What this node knows about the other members beyond the log: their addresses and last contact.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::NodeId;

use crate::core::Core;
use crate::head::Envelope;
use crate::membership::{Incarnation, Members, RaftId};

/// Maximum number of unknown senders that this node remembers in order to reply to them.
const UNKNOWN_SENDERS_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct Peers {
    /// The incarnation of this node's data directory.
    incarnation: Incarnation,
    /// Senders that were added by an entry that this node has not applied yet.
    unknown_senders: BTreeMap<RaftId, (NodeId, Incarnation)>,
    /// When each peer's latest message arrived.
    last_contact: BTreeMap<RaftId, Now>,
    /// Members whose node now runs with a different data directory.
    wrong_directory: BTreeSet<NodeId>,
}

/// The result of checking an envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Accepted,
    /// The sender is a former member, and should be notified of its removal.
    Removed,
    /// The envelope names a different sender or receiver.
    Rejected,
}

impl Peers {
    pub(crate) const fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            unknown_senders: BTreeMap::new(),
            last_contact: BTreeMap::new(),
            wrong_directory: BTreeSet::new(),
        }
    }

    /// Checks the envelope of a message from node `from`, and records the contact if it is valid.
    pub(crate) fn check_sender(
        &mut self,
        core: &Core,
        from: NodeId,
        envelope: &Envelope,
        now: Now,
    ) -> Sender {
        let Envelope { from_id, from_incarnation, to_id, to_incarnation } = *envelope;
        if to_incarnation != self.incarnation || to_id != core.id() {
            return Sender::Rejected;
        }
        match core.members().by_raft_id(from_id) {
            Some(member) if member.node == from && member.incarnation == from_incarnation => {}
            Some(_) => return Sender::Rejected,
            None if core.members().was_removed(from_id) => return Sender::Removed,
            // The sender may be the leader, from which this node will learn that it was added.
            None => {
                let full = self.unknown_senders.len() >= UNKNOWN_SENDERS_MAX;
                if full && !self.unknown_senders.contains_key(&from_id) {
                    self.unknown_senders.pop_first();
                }
                self.unknown_senders.insert(from_id, (from, from_incarnation));
            }
        }
        self.last_contact.insert(from_id, now);
        Sender::Accepted
    }

    /// Returns the node that has this raft id, and the envelope for messages to it.
    pub(crate) fn address(&self, core: &Core, to_id: RaftId) -> Option<(NodeId, Envelope)> {
        let (node, to_incarnation) = self.resolve(core.members(), to_id)?;
        let (from_id, from_incarnation) = (core.id(), self.incarnation);
        Some((node, Envelope { from_id, from_incarnation, to_id, to_incarnation }))
    }

    /// Returns the leader's node, if it is known.
    pub(crate) fn leader(&self, core: &Core) -> Option<NodeId> {
        self.resolve(core.members(), core.leader()?).map(|(node, _)| node)
    }

    fn resolve(&self, members: &Members, raft_id: RaftId) -> Option<(NodeId, Incarnation)> {
        let member = members.by_raft_id(raft_id).map(|member| (member.node, member.incarnation));
        member.or_else(|| self.unknown_senders.get(&raft_id).copied())
    }

    /// Records whether `node`, which has reported this incarnation, is a member with another one.
    pub(crate) fn check_directory(
        &mut self,
        members: &Members,
        node: NodeId,
        incarnation: Incarnation,
    ) {
        if members.by_node(node).is_some_and(|member| member.incarnation != incarnation) {
            self.wrong_directory.insert(node);
        } else {
            self.wrong_directory.remove(&node);
        }
    }

    pub(crate) fn has_wrong_directory(&self, node: NodeId) -> bool {
        self.wrong_directory.contains(&node)
    }

    /// Returns the time since the peer's latest message, if there was one.
    pub(crate) fn since_contact(&self, raft_id: RaftId, now: Now) -> Option<Duration> {
        self.last_contact.get(&raft_id).map(|at| now.saturating_sub(*at))
    }

    /// Returns whether the peer's latest message is at most `age` old.
    pub(crate) fn had_contact_within(&self, raft_id: RaftId, age: Duration, now: Now) -> bool {
        self.since_contact(raft_id, now).is_some_and(|since| since <= age)
    }

    /// Excludes a period of sleep, in which no messages are expected, from the time since contact.
    pub(crate) fn discount_sleep(&mut self, slept: Duration, now: Now) {
        self.last_contact.values_mut().for_each(|at| *at = (*at + slept).min(now));
    }

    pub(crate) fn forget_contact(&mut self, raft_id: RaftId) {
        self.last_contact.remove(&raft_id);
    }

    /// Drops what a membership change has made obsolete.
    pub(crate) fn forget_removed(&mut self, members: &Members) {
        self.wrong_directory.retain(|node| members.by_node(*node).is_some());
        self.unknown_senders.retain(|raft_id, _| *raft_id >= members.next_raft_id());
        self.last_contact.retain(|raft_id, _| !members.was_removed(*raft_id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::{Cluster, envelope, incarnation, node};
    use crate::membership::Change;

    #[test]
    fn sender_and_receiver_must_match_the_envelope() {
        let (mut cluster, mut peers) = (Cluster::elected(3), Peers::new(incarnation(1)));
        cluster.commit(Change::Remove { raft_id: 3 });
        let core = cluster.core(1);
        let mut check = |from, envelope| peers.check_sender(core, node(from), &envelope, Now::ZERO);
        let (valid, other) = (envelope(2, 1), incarnation(9));
        assert_eq!(check(2, valid), Sender::Accepted);
        assert_eq!(check(3, valid), Sender::Rejected);
        assert_eq!(check(2, Envelope { from_incarnation: other, ..valid }), Sender::Rejected);
        assert_eq!(check(2, Envelope { to_incarnation: other, ..valid }), Sender::Rejected);
        assert_eq!(check(2, Envelope { to_id: 4, ..valid }), Sender::Rejected);
        assert_eq!(check(3, envelope(3, 1)), Sender::Removed);
    }

    #[test]
    fn a_bounded_number_of_unknown_senders_can_be_addressed() {
        let (mut cluster, mut peers) = (Cluster::elected(3), Peers::new(incarnation(1)));
        let core = cluster.core(1);
        for id in (4..).take(UNKNOWN_SENDERS_MAX + 1) {
            peers.check_sender(core, node(id), &envelope(id, 1), Now::ZERO);
        }
        assert_eq!(peers.address(core, 4), None);
        assert_eq!(peers.address(core, 5), Some((node(5), envelope(1, 5))));
    }
}
