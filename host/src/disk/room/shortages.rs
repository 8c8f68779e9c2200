//! Which nodes are out of disk space.
//!
//! A follower cannot refuse what its leader has decided. A node with room must therefore refuse
//! ordinary writes, too, if too few voters have room to form a quorum. Otherwise it would fill
//! their reserves, and then no write could be decided, not even a delete.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{GroupStatus, NodeId};

/// Begins a report. Older programs drop it as a packet of an unknown version.
const REPORT: &[u8] = b"room";

/// A node repeats its report with each heartbeat. It counts for this long.
const REPORT_LIFETIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Shortage {
    #[default]
    None = 0,
    /// The next checkpoints end it, so writes wait.
    Passing = 1,
    /// Writes are refused.
    Lasting = 2,
}

impl Shortage {
    pub(crate) fn encode(self) -> Bytes {
        [REPORT, &[self as u8]].concat().into()
    }

    /// Returns the shortage in a message, if that is a report.
    pub(crate) fn decode(message: &[u8]) -> Option<Self> {
        let number = *message.strip_prefix(REPORT)?.first()?;
        [Self::None, Self::Passing, Self::Lasting].into_iter().find(|it| *it as u8 == number)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Shortages {
    pub(crate) own: Shortage,
    /// The peers that are short of space, each with the time of its report.
    peers: BTreeMap<NodeId, (Shortage, Duration)>,
}

impl Shortages {
    pub(crate) fn reported(&mut self, peer: NodeId, shortage: Shortage, now: Duration) {
        match shortage {
            Shortage::None => self.peers.remove(&peer),
            _ => self.peers.insert(peer, (shortage, now)),
        };
    }

    pub(crate) fn of_peer(&self, peer: NodeId) -> Shortage {
        self.peers.get(&peer).map_or(Shortage::None, |(shortage, _)| *shortage)
    }

    /// Returns whether any peer is short of space.
    #[inline]
    pub(crate) fn refresh(&mut self, now: Duration) -> bool {
        if !self.peers.is_empty() {
            self.peers.retain(|_, (_, at)| now < *at + REPORT_LIFETIME);
        }
        !self.peers.is_empty()
    }

    /// Returns the shortage of the quorum with the most room, and a peer that has it.
    pub(crate) fn of_quorum(
        &self,
        node: NodeId,
        group: &GroupStatus,
    ) -> Option<(Shortage, NodeId)> {
        let of = |voter| if voter == node { self.own } else { self.of_peer(voter) };
        [Shortage::Lasting, Shortage::Passing].into_iter().find_map(|shortage| {
            let mut peers = group.members.iter().filter(|it| **it != node);
            let peer = peers.find(|peer| of(**peer) >= shortage)?;
            let has_quorum = group.failures_tolerated(|it| of(it) < shortage).is_some();
            (!has_quorum).then_some((shortage, *peer))
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{GroupId, Role};

    use super::Shortage::{Lasting, None as Roomy, Passing};
    use super::*;

    #[test]
    fn quorum_is_as_short_as_its_roomiest_choice_of_voters() {
        let mut group = GroupStatus::new(GroupId::new(0), Role::Leader);
        group.members = Vec::from_iter((1..=3).map(NodeId::new));
        for (nodes, expected) in [
            ([Roomy, Roomy, Lasting, Lasting], None),
            ([Lasting, Roomy, Roomy, Lasting], None),
            ([Roomy, Passing, Lasting, Roomy], Some((Passing, 2))),
            ([Roomy, Lasting, Lasting, Roomy], Some((Lasting, 2))),
            ([Lasting, Roomy, Lasting, Roomy], Some((Lasting, 3))),
        ] {
            let mut shortages = Shortages { own: nodes[0], ..Shortages::default() };
            for (peer, shortage) in (2..).zip(&nodes[1..]) {
                let shortage = Shortage::decode(&shortage.encode()).unwrap();
                shortages.reported(NodeId::new(peer), shortage, Duration::ZERO);
            }
            let found = shortages.of_quorum(NodeId::new(1), &group);
            assert_eq!(found.map(|(it, peer)| (it, peer.number())), expected, "{nodes:?}");
            assert!(shortages.refresh(Duration::ZERO) && !shortages.refresh(REPORT_LIFETIME));
        }
    }
}
