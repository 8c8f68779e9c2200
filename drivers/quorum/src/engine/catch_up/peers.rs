//! The table of peers, with the liveness and progress of each.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_driver_api::{Index, Now};
use quorate_replicator::{NodeId, PeerStatus};

use crate::engine::view::View;

/// Maximum number of non-validators to track.
const FOLLOWERS_MAX: usize = 64;

/// The tracked peers. Only catch-up changes them.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    all: BTreeMap<NodeId, Peer>,
    /// Validators that belong to another cluster or have a different genesis.
    foreign: BTreeSet<NodeId>,
}

/// The tracked state of a peer.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The last decided height, as reported by the peer.
    pub(super) height: Option<u64>,
    /// Whether the host has reported the peer as unreachable.
    pub(super) is_down: bool,
    last_contact: Option<Now>,
    /// When the peer was last notified that it lags.
    pub(super) notified_at: Option<Now>,
    /// The height most recently sent to the peer from memory, and when it was sent.
    pub(super) last_sent: Option<(Index, Now)>,
    /// When the outstanding request for heights was sent to the peer, if there is one.
    pub(super) asked_at: Option<Now>,
    /// The last wait that a notice of the peer has prolonged.
    pub(super) last_wait: Range<Now>,
    pub(super) is_receiving_snapshot: bool,
    pub(super) lagging: Option<Lagging>,
}

/// The last request of a peer that has needed a snapshot, and has not caught up since.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lagging {
    pub(super) first: Index,
    pub(super) asked_at: Now,
}

impl Peer {
    /// Returns whether the peer has reported a height that this node lacks.
    pub(super) fn is_ahead(&self, view: &View) -> bool {
        self.height.is_some_and(|height| height >= view.first_wanted())
    }
}

impl Peers {
    /// Returns whether so many validators are reported as unreachable that the rest cannot form a
    /// quorum.
    pub(crate) fn lack_quorum(&self, view: &View) -> bool {
        let is_down = |node| self.get(NodeId::new(node)).is_some_and(|peer| peer.is_down);
        let rest = view.validators().validators().iter().filter(|known| !is_down(known.node));
        !view.validators().is_quorum(rest.map(|known| known.power).sum(), view.fault_model)
    }

    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| !peer.is_down)
    }

    pub(crate) fn is_foreign(&self, node: NodeId) -> bool {
        self.foreign.contains(&node)
    }

    pub(crate) fn is_receiving_snapshot(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.is_receiving_snapshot)
    }

    /// Returns the last contact and the height of a peer, for the status report.
    pub(crate) fn progress_of(&self, node: NodeId, view: &View) -> PeerStatus {
        let mut status = PeerStatus::new(node);
        if let Some(peer) = self.get(node) {
            status.last_contact = peer.last_contact.map(|at| view.now.saturating_sub(at));
            status.matched = peer.height;
            status.lag = peer.height.map(|height| view.mark.height.saturating_sub(height));
        }
        status
    }

    /// Returns by how many heights this node lags, or `None` until a quorum has reported.
    ///
    /// Unreachable validators do not count: they may have been replaced at heights that this node
    /// lacks.
    pub(crate) fn lag(&self, view: &View) -> Option<u64> {
        let height = |node| match node == view.node {
            true => Some(view.mark.height),
            false => self.get(node).filter(|peer| !peer.is_down)?.height,
        };
        let validators = view.validators();
        let all = validators.validators().iter();
        let reports = all.filter_map(|known| Some((height(NodeId::new(known.node))?, known)));
        let power = reports.clone().map(|(_, known)| known.power).sum();
        let latest = view.highest_honest(reports.map(|(height, known)| (height, known.node)));
        latest
            .filter(|_| validators.is_quorum(power, view.fault_model))
            .map(|latest| latest.saturating_sub(view.mark.height))
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.all.get(&node)
    }

    pub(super) fn get_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.all.get_mut(&node)
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.all.values_mut()
    }

    /// Returns the state of a peer, and starts tracking the peer if necessary.
    pub(super) fn entry(&mut self, node: NodeId) -> &mut Peer {
        self.all.entry(node).or_default()
    }

    /// Returns the peers that satisfy `predicate`, in the order of their ids.
    pub(super) fn matching(
        &self,
        predicate: impl Fn(&Peer) -> bool,
    ) -> impl Iterator<Item = NodeId> {
        self.all.iter().filter(move |(_, peer)| predicate(peer)).map(|(node, _)| *node)
    }

    /// Records a valid message from `node`. Returns the peer that was evicted to track it.
    pub(super) fn record_contact(&mut self, node: NodeId, view: &View) -> Option<NodeId> {
        let evicted = if view.knows(node) {
            self.foreign.remove(&node);
            None
        } else {
            self.make_room_for(node, view)
        };
        self.entry(node).last_contact = Some(view.now);
        evicted
    }

    /// Records whether `node` is reachable. Returns the peer that was evicted to track it.
    pub(super) fn record_liveness(
        &mut self,
        node: NodeId,
        is_alive: bool,
        view: &View,
    ) -> Option<NodeId> {
        let evicted = if view.knows(node) { None } else { self.make_room_for(node, view) };
        self.entry(node).is_down = !is_alive;
        evicted
    }

    /// Records a message from another cluster or genesis, if a validator sent it.
    pub(super) fn record_foreign(&mut self, node: NodeId, view: &View) {
        if view.knows(node) {
            self.foreign.insert(node);
        }
    }

    /// Frees a slot to track a non-validator, evicting the longest-silent one if necessary.
    fn make_room_for(&mut self, follower: NodeId, view: &View) -> Option<NodeId> {
        let followers = || self.all.iter().filter(|(node, _)| !view.knows(**node));
        if self.all.contains_key(&follower) || followers().count() < FOLLOWERS_MAX {
            return None;
        }
        let (&oldest, _) = followers().min_by_key(|(_, peer)| peer.last_contact)?;
        self.all.remove(&oldest);
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::engine::testing::first_of_four;

    /// They may have been replaced at heights that this node lacks. The node would then consider
    /// itself up to date forever.
    #[test]
    fn lag_ignores_unreachable_validators() {
        let (view, mut peers) = (first_of_four(), Peers::default());
        for (are_down, lag) in [(false, Some(0)), (true, None)] {
            for node in view.others() {
                let peer = peers.entry(node);
                (peer.height, peer.is_down) = (Some(view.mark.height), are_down);
            }
            assert_eq!(peers.lag(&view), lag);
        }
    }

    #[test]
    fn full_table_evicts_longest_silent_non_validator() {
        let (mut view, mut peers) = (first_of_four(), Peers::default());
        let mut contact = |node| {
            view.now += Duration::from_secs(1);
            peers.record_contact(NodeId::new(node), &view)
        };
        let followers = 100..100 + FOLLOWERS_MAX as u64;
        for node in [2].into_iter().chain(followers).chain([100, 3]) {
            assert_eq!(contact(node), None, "{node}");
        }
        assert_eq!(contact(999), Some(NodeId::new(101)));
    }
}
