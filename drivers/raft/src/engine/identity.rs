//! Node identity: hellos, founding, and the check of each message's sender.

use quorate_driver_api::{Message, Outgoing, Output};
use quorate_replicator::NodeId;
use quorate_storage::{Index, Record};

use super::{Participation, RaftEngine, UNKNOWN_SENDERS_MAX};
use crate::core::{Core, CoreInit, read_message, wire};
use crate::hello::{Envelope, Head, Hello, ReceiverView};
use crate::identity::founding::Step;
use crate::membership::{Mark, Members};
use crate::state_record::{Identity, StateRecord};

impl RaftEngine {
    pub(super) fn found(&mut self, step: Step, out: &mut Output) {
        match step {
            Step::Nothing => {}
            Step::Store(identity) => {
                let stored = StateRecord { identity: Some(identity), ..StateRecord::default() };
                let seq = out.write(true, Record::State(stored.encode()));
                if let Participation::NonMember(_, send_after) = &mut self.part {
                    *send_after = seq;
                }
                self.send_hellos(out);
            }
            Step::Join(identity) => {
                self.join(identity, out);
                self.lead_alone();
            }
            Step::Fault(reason) => self.fault = Some(reason),
        }
    }

    /// Makes this node a member.
    pub(super) fn join(&mut self, identity: Identity, out: &mut Output) {
        let mark = Mark { term: 0, members: Members::founding(&identity.founding) };
        let stored = StateRecord { identity: Some(identity), ..StateRecord::default() };
        let begin =
            CoreInit { stored, base: 0, mark, first: 1, entries: Vec::new(), seed: self.seed };
        match Core::open(&self.config, self.timing, begin) {
            Ok(mut core) => {
                core.write_identity(out);
                out.members.push((0, core.members().to_public()));
                self.part = Participation::Member(Box::new(core));
                // Other founders may be waiting for this node to store the founding.
                self.greet_founders(out);
            }
            Err(problem) => self.fault = Some(problem),
        }
    }

    /// Starts an election immediately if this node is the only voter.
    pub(super) fn lead_alone(&mut self) {
        if let Participation::Member(core) = &mut self.part
            && core.members().is_sole_voter(core.id())
        {
            core.campaign(false);
        }
    }

    /// Sends hellos if this node has no other way to get its peers' attention.
    pub(super) fn send_hellos(&mut self, out: &mut Output) {
        let others: Vec<_> = match &self.part {
            Participation::NonMember(non_member, _) => non_member.others(),
            // A voter requests votes instead. Without hellos, a learner would never hear from a
            // sleeping group that did not notice its restart.
            Participation::Member(core) if core.leader().is_none() && self.removed_at.is_none() => {
                let members = core.members();
                if members.voters().any(|member| member.raft_id == core.id()) {
                    return;
                }
                members.list().iter().map(|member| member.node).collect()
            }
            Participation::Member(_) => return,
        };
        for node in others.into_iter().filter(|node| *node != self.node) {
            self.hello(node, true, out);
        }
    }

    pub(super) fn greet_founders(&mut self, out: &mut Output) {
        for node in self.founders.clone() {
            if node != self.node {
                self.hello(node, false, out);
            }
        }
    }

    /// Sends this node's identity, and its view of the receiver.
    pub(crate) fn hello(&self, to: NodeId, wants_reply: bool, out: &mut Output) {
        let (stored, raft_id, active, receiver_view, after) = match &self.part {
            Participation::NonMember(non_member, seq) => {
                (non_member.stored().to_vec(), 0, false, ReceiverView::Unknown, *seq)
            }
            Participation::Member(core) => {
                let Some(identity) = &core.stored().identity else { return };
                let receiver_view = match core.members().by_node(to) {
                    Some(member) => ReceiverView::Member(member.incarnation),
                    None => ReceiverView::NotMember,
                };
                (
                    identity.founding.clone(),
                    identity.raft_id,
                    true,
                    receiver_view,
                    core.identity_seq(),
                )
            }
        };
        let (incarnation, founders) = (self.incarnation, self.founders.clone());
        let hello =
            Hello { incarnation, founders, stored, active, raft_id, wants_reply, receiver_view };
        let message = Message { head: hello.encode(), bodies: Vec::new() };
        out.sends.push(Outgoing { to: vec![to], after, urgent: true, message });
    }

    pub(super) fn receive_hello(&mut self, from: NodeId, hello: &Hello, out: &mut Output) {
        match &mut self.part {
            Participation::NonMember(non_member, _) => {
                let step = non_member.receive(from, hello);
                self.found(step, out);
            }
            Participation::Member(core) => {
                if let ReceiverView::Removed(at) = hello.receiver_view
                    && hello.active
                {
                    self.removed_at = Some(at);
                }
                match core.members().by_node(from) {
                    Some(member) if member.incarnation != hello.incarnation => {
                        self.wrong_directory.insert(from);
                    }
                    _ => {
                        self.wrong_directory.remove(&from);
                    }
                }
                self.probed(from, hello, out);
                self.record_confirmation(from, hello);
            }
        }
        if hello.wants_reply && self.is_removed(hello.raft_id) {
            self.send_removed(from, hello.raft_id, out);
        } else if hello.wants_reply {
            self.hello(from, false, out);
            let member = self.core().and_then(|core| core.members().by_raft_id(hello.raft_id));
            if member.is_some_and(|member| member.incarnation == hello.incarnation) {
                self.wake(out);
            }
        }
    }

    pub(super) fn received(&mut self, from: NodeId, message: Message, out: &mut Output) {
        match Head::read(&message.head) {
            Ok(Head::Hello(hello)) if message.bodies.is_empty() => {
                self.receive_hello(from, &hello, out);
            }
            Ok(Head::Sleep(envelope, term, last)) if self.check_envelope(from, &envelope, out) => {
                self.receive_sleep(envelope.from_id, term, last, out);
            }
            Ok(Head::Raft(envelope, count, mut reader)) => {
                if !self.check_envelope(from, &envelope, out) {
                    return;
                }
                let mut bodies = message.bodies.into_iter();
                for _ in 0..count {
                    let (sender, receiver) = (envelope.from_id, envelope.to_id);
                    let read = read_message(&mut reader, &mut bodies, sender, receiver);
                    let Ok(message) = read else { return };
                    self.woken_by(&message, out);
                    let Participation::Member(core) = &mut self.part else { return };
                    if let Err(reason) = core.receive(message) {
                        self.fault = Some(reason);
                        return;
                    }
                }
            }
            // Malformed messages are dropped without a reply.
            _ => {}
        }
    }

    /// Returns whether a message is for this data directory, and its sender matches the envelope.
    pub(super) fn check_envelope(
        &mut self,
        from: NodeId,
        envelope: &Envelope,
        out: &mut Output,
    ) -> bool {
        if let Participation::NonMember(non_member, _) = &mut self.part {
            let Some(identity) = non_member.adopt(envelope) else {
                // This node was added, but does not know the founding yet. Ask the sender.
                if envelope.to == self.incarnation && self.notified.insert(from) {
                    self.hello(from, true, out);
                }
                return false;
            };
            self.join(identity, out);
        }
        let Participation::Member(core) = &self.part else { return false };
        let Envelope { from_id, from: directory, to_id, to } = *envelope;
        if to != self.incarnation || to_id != core.id() {
            return false;
        }
        let members = core.members();
        match members.by_raft_id(from_id) {
            Some(member) if member.node == from && member.incarnation == directory => {}
            Some(_) => return false,
            None if from_id < members.next_raft_id() => {
                self.notify_removed(from, from_id, out);
                return false;
            }
            // The sender was added by an entry that this node has not applied. It may be the
            // leader.
            None => {
                let full = self.unknown_senders.len() >= UNKNOWN_SENDERS_MAX;
                if full && !self.unknown_senders.contains_key(&from_id) {
                    self.unknown_senders.pop_first();
                }
                self.unknown_senders.insert(from_id, (from, directory));
            }
        }
        self.last_contact.insert(from_id, self.now);
        true
    }

    /// Returns whether this raft id belongs to a removed member.
    fn is_removed(&self, raft_id: u64) -> bool {
        self.core().is_some_and(|core| core.members().removed(raft_id).is_some())
    }

    pub(super) fn notify_removed(&mut self, node: NodeId, raft_id: u64, out: &mut Output) {
        if self.notified.insert(node) {
            self.send_removed(node, raft_id, out);
        }
    }

    fn send_removed(&self, node: NodeId, raft_id: u64, out: &mut Output) {
        let Participation::Member(core) = &self.part else { return };
        let Some(identity) = &core.stored().identity else { return };
        let at = core.members().removed(raft_id).map_or(0, |removed| removed.at);
        let hello = Hello {
            incarnation: self.incarnation,
            founders: self.founders.clone(),
            stored: identity.founding.clone(),
            active: true,
            raft_id: identity.raft_id,
            wants_reply: false,
            receiver_view: ReceiverView::Removed(at),
        };
        let message = Message { head: hello.encode(), bodies: Vec::new() };
        let after = core.identity_seq();
        out.sends.push(Outgoing { to: vec![node], after, urgent: true, message });
    }

    pub(super) fn staged(
        &mut self,
        from: NodeId,
        index: Index,
        mark: bytes::Bytes,
        head: &[u8],
        out: &mut Output,
    ) {
        let Ok(Head::Snapshot(envelope, mut reader)) = Head::read(head) else { return };
        let read = wire::SnapshotHead::read(&mut reader);
        let (Ok(head), Ok(()), Ok(decoded)) = (read, reader.finish(), Mark::decode(&mark)) else {
            return;
        };
        if !head.fits(index, &decoded) || !self.check_envelope(from, &envelope, out) {
            return;
        }
        self.wake(out);
        if let Participation::Member(core) = &mut self.part {
            core.receive_snapshot(envelope.from_id, head, index, mark, decoded);
        }
    }
}
