//! Liveness of peer processes, independent of group activity.
//!
//! Idle groups send no messages. Each node sends one periodic heartbeat for all its groups, so that
//! an idle group still detects the failure of its leader.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::NodeId;

/// Heartbeat interval.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

/// A node is considered down after this long without a message.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time between two accepted hints about one peer. Hints come from network errors,
/// which are not authenticated.
const HINT_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks when each peer was last heard from.
#[derive(Debug)]
pub struct Liveness {
    heartbeat_at: Now,
    /// When each node was last heard from, and whether it is considered alive.
    heard: BTreeMap<NodeId, (Now, bool)>,
    /// When the last hint about each node was accepted.
    hinted_at: BTreeMap<NodeId, Now>,
}

impl Liveness {
    /// Creates a tracker with no known peers.
    pub const fn new(now: Now) -> Self {
        Self { heartbeat_at: now, heard: BTreeMap::new(), hinted_at: BTreeMap::new() }
    }

    /// Records a message from `node`. Returns `true` if the node was not considered alive before.
    pub fn heard(&mut self, node: NodeId, now: Now) -> bool {
        let (at, alive) = self.heard.entry(node).or_insert((now, false));
        *at = now;
        !std::mem::replace(alive, true)
    }

    /// Returns whether `node` is considered alive.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.heard.get(&node).is_some_and(|(_, alive)| *alive)
    }

    /// Returns whether a hint that `node` has died should reach the groups, and counts it if so.
    pub fn admits_hint(&mut self, node: NodeId, now: Now) -> bool {
        let admits = self.is_alive(node)
            && self.hinted_at.get(&node).is_none_or(|at| now >= *at + HINT_INTERVAL);
        self.hinted_at.extend(admits.then_some((node, now)));
        admits
    }

    /// Returns whether a heartbeat is due, and the nodes that have newly timed out.
    pub fn tick(&mut self, now: Now) -> (bool, Vec<NodeId>) {
        if now < self.heartbeat_at {
            return (false, Vec::new());
        }
        // A process that does not run hears nothing, and its peers may have been paused with it.
        let paused = Some(now - self.heartbeat_at).filter(|late| *late >= HEARTBEAT_INTERVAL);
        self.heartbeat_at = now + HEARTBEAT_INTERVAL;
        let mut gone = Vec::new();
        for (node, (at, alive)) in &mut self.heard {
            *at = now.min(*at + paused.unwrap_or_default());
            if *alive && now >= *at + PEER_TIMEOUT {
                *alive = false;
                gone.push(*node);
            }
        }
        (true, gone)
    }

    /// Returns when the next heartbeat is due.
    pub const fn wake_at(&self) -> Now {
        self.heartbeat_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_count_once_a_second_and_do_not_make_a_peer_down() {
        let (node, ms) = (NodeId::new(2), Duration::from_millis);
        let mut liveness = Liveness::new(ms(0));
        assert!(!liveness.admits_hint(node, ms(0)), "the peer was never heard");
        liveness.heard(node, ms(0));
        assert_eq!(
            [0, 999, 1000].map(|at| liveness.admits_hint(node, ms(at))),
            [true, false, true]
        );
        assert!(!liveness.heard(node, ms(1000)));
    }

    #[test]
    fn own_pause_is_no_silence_of_a_peer() {
        let (node, ms) = (NodeId::new(2), Duration::from_millis);
        let mut liveness = Liveness::new(ms(0));
        liveness.heard(node, ms(0));
        let gone_at = (60_000..).step_by(200).find(|at| liveness.tick(ms(*at)).1 == [node]);
        assert_eq!(gone_at, Some(61_000));
    }

    #[test]
    fn each_liveness_change_is_reported_once() {
        let (node, ms) = (NodeId::new(2), Duration::from_millis);
        let mut liveness = Liveness::new(ms(0));
        assert!(liveness.heard(node, ms(0)));
        assert!(!liveness.heard(node, ms(10)));
        assert_eq!(liveness.tick(ms(10)), (true, vec![]));
        assert_eq!(liveness.tick(ms(20)), (false, vec![]));
        (210..1010).step_by(200).for_each(|at| assert_eq!(liveness.tick(ms(at)), (true, vec![])));
        assert_eq!(liveness.tick(ms(1010)), (true, vec![node]));
        assert_eq!(liveness.tick(ms(1210)), (true, vec![]));
        assert!(liveness.heard(node, ms(1300)));
    }
}
