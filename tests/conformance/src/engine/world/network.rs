//! Messages between the nodes.

use std::time::Duration;

use quorate_driver_api::{Input, Message, Outgoing};
use quorate_replicator::Channel;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_transport_memory::{Fate, Link};

use super::World;
use super::node::Event;
use crate::engine::factory::EngineFactory;

/// The bytes that the host adds to a message, and to each of its bodies.
const MESSAGE_OVERHEAD_BYTES: usize = 10;
const BODY_OVERHEAD_BYTES: usize = 4;

impl<F: EngineFactory> World<'_, F> {
    /// Lets the other nodes notice, after a delay, that a node has stopped or started.
    pub(super) fn missed(&mut self, at: usize) {
        for node in (0..self.nodes.len()).filter(|node| *node != at) {
            let after = self.draw(Duration::from_millis(300));
            self.schedule(after, Event::PollPeer { node, at });
            self.schedule(after, Event::PollPeer { node: at, at: node });
        }
    }

    /// Notifies an engine if a peer's liveness has changed, and returns whether it has.
    pub(super) fn poll_peer(&mut self, node: usize, at: usize) -> bool {
        let alive = self.nodes[at].running.is_some();
        let new = match alive {
            true => self.reported_down.remove(&(node, at)),
            false => self.reported_down.insert((node, at)),
        };
        if new {
            let peer = self.nodes[at].id;
            self.step(node, Input::Peer { node: peer, alive });
        }
        new
    }

    /// Returns whether the directed link is down.
    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        let isolated = self.isolated.contains(&from) || self.isolated.contains(&to);
        isolated || self.cuts.contains(&(from, to))
    }

    pub(super) fn send_held(&mut self, node: usize) {
        for Outgoing { to, urgent, message, .. } in self.nodes[node].take_sends() {
            self.check_size(node, &message);
            for to in to {
                let Some(to) = self.nodes.iter().position(|other| other.id == to) else { continue };
                self.carry(node, to, urgent, message.clone());
            }
        }
    }

    fn check_size(&self, node: usize, Message { head, bodies }: &Message) {
        let bodies = bodies.iter().map(|body| BODY_OVERHEAD_BYTES + body.len());
        let bytes = MESSAGE_OVERHEAD_BYTES + head.len() + bodies.sum::<usize>();
        if bytes > MESSAGE_BYTES_MAX {
            self.violation(
                node,
                format_args!(
                    "a message has at most {MESSAGE_BYTES_MAX} bytes, but one has {bytes}"
                ),
            );
        }
    }

    pub(super) fn carry(&mut self, from: usize, to: usize, urgent: bool, message: Message) {
        if from == to || self.is_cut(from, to) {
            return;
        }
        let channel = if urgent { Channel::Control } else { Channel::Entries };
        let (sender, receiver) = (self.nodes[from].id, self.nodes[to].id);
        let link = self
            .links
            .entry((from, to, urgent))
            .or_insert_with(|| Link::new(self.seed, sender, receiver, channel));
        let now = self.now;
        let (first, second) = match link.fate(&self.faults, now) {
            Fate::Lost => (None, None),
            Fate::Once(at) => (Some(at), None),
            Fate::Twice(at, again) => (Some(at), Some(again)),
        };
        for at in first.into_iter().chain(second) {
            self.schedule(at - now, Event::Message { from, to, message: message.clone() });
        }
    }
}
