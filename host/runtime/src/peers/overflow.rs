//! Holds the packets that do not fit in the queue of a connected peer.
//!
//! Dropping one would cost more than that packet: the receiver discards all that follow the gap.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{Channel, NodeId, PeerState, SendError, Transport};

/// A transport does not report when it has capacity again.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The bytes that one group, and all groups, may have in one backlog. Further packets are dropped.
/// An engine that heeds its congestion stays below that.
const GROUP_BYTES_MAX: usize = 24 << 20;
const BYTES_MAX: usize = 256 << 20;

/// A change in whether the entries of a group wait for the link to a peer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Congestion {
    pub(crate) group: usize,
    pub(crate) peer: NodeId,
    pub(crate) is_congested: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Overflow {
    backlogs: BTreeMap<(NodeId, Channel), Backlog>,
    changes: Vec<Congestion>,
    retry_at: Duration,
}

/// The packets for one channel to one peer.
#[derive(Debug, Default)]
struct Backlog {
    /// The packets of each group, with their total size.
    groups: BTreeMap<usize, (VecDeque<Bytes>, usize)>,
    /// Those groups, in the order in which they take turns.
    turns: VecDeque<usize>,
    bytes: usize,
}

impl Overflow {
    /// Sends or holds a packet. A control packet is never held, because it is soon outdated.
    pub(crate) fn send(
        &mut self,
        transport: &dyn Transport,
        group: usize,
        lane: (NodeId, Channel),
        packet: Bytes,
    ) {
        let (peer, channel) = lane;
        let must_wait = self.backlogs.contains_key(&lane)
            || transport.send(peer, channel, packet.clone()) == Err(SendError::QueueFull)
                && channel != Channel::Control
                && is_connected(transport, peer);
        if must_wait
            && self.backlogs.entry(lane).or_default().push(group, packet)
            && channel == Channel::Entries
        {
            self.changes.push(Congestion { group, peer, is_congested: true });
        }
    }

    /// Sends the packets that fit now, and drops those of lost connections.
    pub(crate) fn retry(&mut self, transport: &dyn Transport, now: Duration) -> Vec<Congestion> {
        self.retry_at = now + RETRY_INTERVAL;
        self.backlogs.retain(|&(peer, channel), backlog| {
            let is_lost = !is_connected(transport, peer);
            let emptied = backlog.drain(|packet| {
                is_lost || transport.send(peer, channel, packet) != Err(SendError::QueueFull)
            });
            let emptied = emptied.into_iter().filter(|_| channel == Channel::Entries);
            self.changes.extend(emptied.map(|group| Congestion {
                group,
                peer,
                is_congested: false,
            }));
            !backlog.turns.is_empty()
        });
        std::mem::take(&mut self.changes)
    }

    /// Returns when to call [`retry`](Self::retry).
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        (!self.backlogs.is_empty()).then_some(self.retry_at)
    }
}

fn is_connected(transport: &dyn Transport, peer: NodeId) -> bool {
    transport.peers().contains(&(peer, PeerState::Connected))
}

impl Backlog {
    /// Returns whether this is the first packet of its group.
    fn push(&mut self, group: usize, packet: Bytes) -> bool {
        if self.bytes > BYTES_MAX {
            return false;
        }
        let (packets, bytes) = self.groups.entry(group).or_default();
        let is_first = packets.is_empty();
        self.turns.extend(is_first.then_some(group));
        if *bytes <= GROUP_BYTES_MAX {
            (*bytes, self.bytes) = (*bytes + packet.len(), self.bytes + packet.len());
            packets.push_back(packet);
        }
        is_first
    }

    /// Removes packets as long as `take` accepts them. Returns the groups that have none left.
    fn drain(&mut self, take: impl Fn(Bytes) -> bool) -> Vec<usize> {
        let mut emptied = Vec::new();
        while let Some(&group) = self.turns.front()
            && let Some((packets, bytes)) = self.groups.get_mut(&group)
            && let Some(packet) = packets.pop_front_if(|packet| take(packet.clone()))
        {
            (*bytes, self.bytes) = (*bytes - packet.len(), self.bytes - packet.len());
            if packets.is_empty() {
                self.groups.remove(&group);
                emptied.extend(self.turns.pop_front());
            } else {
                self.turns.rotate_left(1);
            }
        }
        emptied
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn groups_take_turns_and_keep_their_order() {
        let (mut backlog, sent) = (Backlog::default(), RefCell::new(Vec::new()));
        let firsts = [(0, "a"), (0, "b"), (0, "c"), (1, "x")]
            .map(|(group, it)| backlog.push(group, it.into()));
        assert_eq!(firsts, [true, false, false, true]);
        let take = |packet: Bytes| {
            sent.borrow_mut().extend(&packet);
            packet != "c"
        };
        assert_eq!(backlog.drain(take), [1]);
        assert_eq!((sent.take(), backlog.bytes), (b"axbc".to_vec(), 1));
    }

    #[test]
    fn backlog_of_a_peer_that_reads_nothing_is_bounded() {
        let (mut backlog, packet) = (Backlog::default(), Bytes::from(vec![0; 1 << 20]));
        for (groups, limit) in [(1, GROUP_BYTES_MAX), (100, BYTES_MAX)] {
            (0..1000).for_each(|number| _ = backlog.push(number % groups, packet.clone()));
            assert_eq!(backlog.bytes, limit + packet.len());
        }
    }
}
