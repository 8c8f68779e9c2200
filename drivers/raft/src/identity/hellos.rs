//! Builds and sends this node's hellos.

use std::collections::BTreeSet;

use quorate_driver_api::{Message, Outgoing, Output, Seq};
use quorate_replicator::NodeId;

use super::founding::NonMember;
use super::local_node::LocalNode;
use crate::core::Core;
use crate::head;
use crate::hello::{Hello, ReceiverView};
use crate::membership::RaftId;
use crate::timing::HELLO_TICKS;

#[derive(Debug)]
pub(crate) struct HelloSender {
    local: LocalNode,
    ticks: usize,
    /// Nodes that got a hello in response to a Raft message in this tick. Each gets only one.
    notified: BTreeSet<NodeId>,
}

impl HelloSender {
    pub(crate) const fn new(local: LocalNode) -> Self {
        Self { local, ticks: 0, notified: BTreeSet::new() }
    }

    /// Advances time by one tick. Returns whether the periodic hellos are due.
    pub(crate) fn tick(&mut self) -> bool {
        self.notified.clear();
        self.ticks += 1;
        self.ticks.is_multiple_of(HELLO_TICKS)
    }

    /// As a member, requests a hello from `to`.
    pub(crate) fn query(&self, core: &Core, to: NodeId, out: &mut Output) {
        self.send_as_member(core, to, true, view_of(core, to), out);
    }

    /// As a member, replies to the hello of `to`.
    pub(crate) fn reply(&self, core: &Core, to: NodeId, hello: &Hello, out: &mut Output) {
        let view = match core.members().removed(hello.raft_id) {
            Some(removed) => ReceiverView::Removed(removed.at),
            None => view_of(core, to),
        };
        self.send_as_member(core, to, false, view, out);
    }

    /// Notifies a former member of its removal, at most once per tick.
    pub(crate) fn notify_removed(
        &mut self,
        core: &Core,
        to: NodeId,
        raft_id: RaftId,
        out: &mut Output,
    ) {
        if self.notified.insert(to) {
            let index = core.members().removed(raft_id).map_or(0, |removed| removed.at);
            self.send_as_member(core, to, false, ReceiverView::Removed(index), out);
        }
    }

    /// Notifies the other founders that this node is a member. They may be waiting for it.
    pub(super) fn notify_founders(&self, core: &Core, out: &mut Output) {
        for founder in self.local.other_founders() {
            self.send_as_member(core, founder, false, view_of(core, founder), out);
        }
    }

    /// On a learner that knows no leader, requests a hello from all other members.
    ///
    /// A sleeping group that missed the learner's restart would otherwise never contact it. A voter
    /// needs no hellos, because its vote requests wake the group, unless it has no state.
    pub(super) fn query_members_if_leaderless(&self, core: &Core, out: &mut Output) {
        if core.leader().is_some()
            || core.removed_at().is_some()
            || core.is_voter() && !core.is_state_lost()
        {
            return;
        }
        for member in core.members().list().iter().filter(|member| member.node != self.local.node) {
            self.query(core, member.node, out);
        }
    }

    /// As a non-member, requests a hello from the other founders.
    pub(super) fn query_founders(&self, non_member: &NonMember, out: &mut Output) {
        for founder in self.local.other_founders() {
            self.send_as_non_member(non_member, founder, true, out);
        }
    }

    /// As a non-member, requests a hello from `to`, at most once per tick.
    pub(super) fn query_once(&mut self, non_member: &NonMember, to: NodeId, out: &mut Output) {
        if self.notified.insert(to) {
            self.send_as_non_member(non_member, to, true, out);
        }
    }

    pub(super) fn send_as_non_member(
        &self,
        non_member: &NonMember,
        to: NodeId,
        wants_reply: bool,
        out: &mut Output,
    ) {
        let hello = Hello {
            incarnation: self.local.incarnation,
            configured_founders: self.local.founders.clone(),
            stored_founders: non_member.stored_founders().to_vec(),
            is_member: false,
            raft_id: 0,
            wants_reply,
            receiver_view: ReceiverView::Unknown,
        };
        send(&hello, to, non_member.identity_seq(), out);
    }

    fn send_as_member(
        &self,
        core: &Core,
        to: NodeId,
        wants_reply: bool,
        receiver_view: ReceiverView,
        out: &mut Output,
    ) {
        let Some(identity) = core.identity() else { return };
        let hello = Hello {
            incarnation: self.local.incarnation,
            configured_founders: self.local.founders.clone(),
            stored_founders: identity.founders.clone(),
            is_member: true,
            raft_id: identity.raft_id,
            wants_reply,
            receiver_view,
        };
        send(&hello, to, core.state_seq(), out);
    }
}

fn view_of(core: &Core, node: NodeId) -> ReceiverView {
    match core.members().by_node(node) {
        Some(member) => ReceiverView::Member(member.incarnation),
        None => ReceiverView::NotMember,
    }
}

/// Sends a hello once the write `after` is durable, because its receiver relies on its content.
fn send(hello: &Hello, to: NodeId, after: Seq, out: &mut Output) {
    let message = Message { head: head::encode_hello(hello), bodies: Vec::new() };
    out.sends.push(Outgoing { to: vec![to], after, urgent: true, message });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::{Cluster, incarnation, node};
    use crate::head::Head;
    use crate::membership::Change;

    fn sender() -> HelloSender {
        HelloSender::new(LocalNode::new(node(1), incarnation(1), vec![node(1)]).unwrap())
    }

    #[test]
    fn removed_member_is_notified_once_per_tick() {
        let mut cluster = Cluster::elected(3);
        let index = cluster.commit(Change::Remove { raft_id: 3 });
        let (mut hellos, mut out) = (sender(), Output::default());
        for _ in 0..2 {
            hellos.notify_removed(cluster.core(1), node(3), 3, &mut out);
            hellos.notify_removed(cluster.core(1), node(3), 3, &mut out);
            hellos.tick();
        }
        assert_eq!(out.sends.len(), 2);
        let Ok(Head::Hello(hello)) = Head::read(&out.sends[0].message.head) else { panic!() };
        assert_eq!(hello.receiver_removed_at(), Some(index));
    }

    #[test]
    fn hello_waits_for_the_state_record() {
        let (mut cluster, mut out) = (Cluster::elected(3), Output::default());
        sender().query(cluster.core(1), node(2), &mut out);
        assert_eq!(out.sends[0].after, cluster.core(1).state_seq());
        assert_ne!(out.sends[0].after, 0);
    }
}
