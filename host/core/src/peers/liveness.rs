//! Liveness of peer processes, independent of group activity.
//!
//! Idle groups send no messages. Each node sends one periodic heartbeat for all its groups, so that
//! an idle group still detects the failure of its leader.
//!
//! A silent peer first becomes *overdue*, which is only a hint to the engines, and later counts as
//! down. The overdue timeout grows with the heartbeat delays that this node has seen, so that a
//! slow link or machine causes no false hints.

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

/// A peer that has always been punctual is overdue after two heartbeat intervals without a message.
const OVERDUE_AFTER: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);

/// The overdue timeout grows by this multiple of the peer's longest recent heartbeat delay.
const DELAY_FACTOR: u32 = 3;

/// With each heartbeat, the longest delay shrinks by 1/`DELAY_DECAY`. It halves in about two
/// minutes.
const DELAY_DECAY: u32 = 1024;

/// A peer cannot become overdue until it has been alive this long, because its usual delays are not
/// known yet.
const LEARNING_TIME: Duration = Duration::from_secs(2);

/// What this node knows about the liveness of one peer.
#[derive(Debug, Default)]
struct Peer {
    /// When the peer's last message arrived.
    heard_at: Now,
    /// When the peer was first heard after being down. `None` while it is considered down.
    alive_since: Option<Now>,
    /// The longest recent delay of its heartbeats, or of this node in checking them.
    delay: Duration,
    /// Whether the groups have been told that the peer may be dead.
    silence: Silence,
}

/// What this node has reported to its groups about a peer since the peer's last message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Silence {
    /// Nothing has been reported. Each message from the peer returns to this state.
    #[default]
    Unreported,
    /// The peer has been reported as overdue.
    Overdue,
    /// The peer's process has probably ended: the transport has seen a sign such as a closed port.
    Ended,
}

impl Peer {
    /// Returns when the peer becomes overdue if it stays silent.
    ///
    /// Returns `None` if it is down, is too new for its usual delays to be known, has already been
    /// reported, or would count as down before it is overdue.
    fn overdue_at(&self) -> Option<Now> {
        let patience = OVERDUE_AFTER + DELAY_FACTOR * self.delay;
        let is_known = self.alive_since? + LEARNING_TIME <= self.heard_at;
        (is_known && self.silence == Silence::Unreported && patience < PEER_TIMEOUT)
            .then(|| self.heard_at + patience)
    }
}

/// Tracks when each peer was last heard from.
#[derive(Debug)]
pub struct Liveness {
    heartbeat_at: Now,
    peers: BTreeMap<NodeId, Peer>,
    /// When the last hint about each node was accepted.
    hinted_at: BTreeMap<NodeId, Now>,
}

impl Liveness {
    /// Creates a tracker with no known peers.
    pub const fn new(now: Now) -> Self {
        Self { heartbeat_at: now, peers: BTreeMap::new(), hinted_at: BTreeMap::new() }
    }

    /// Records a message from `node`. Returns `true` if the node was not considered alive before.
    pub fn heard(&mut self, node: NodeId, now: Now) -> bool {
        let peer = self.peers.entry(node).or_default();
        let has_returned = peer.alive_since.is_none();
        // Record how late this message is for a heartbeat. If the peer was down, or its process had
        // ended, the gap is not a delay of the link, so it is not recorded.
        if !has_returned && peer.silence != Silence::Ended {
            peer.delay = peer.delay.max(now.saturating_sub(peer.heard_at + HEARTBEAT_INTERVAL));
        }
        // The silence is over, so the next one must be reported again.
        (peer.heard_at, peer.silence) = (now, Silence::Unreported);
        peer.alive_since.get_or_insert(now);
        has_returned
    }

    /// Returns whether `node` is considered alive.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.alive_since.is_some())
    }

    /// Returns whether the transport's hint that `node` has died, such as a closed port, should
    /// reach the groups. If so, records the hint.
    ///
    /// Hints are not authenticated, so at most one per `HINT_INTERVAL` passes for each live peer.
    pub fn admits_hint(&mut self, node: NodeId, now: Now) -> bool {
        let admits = self.is_alive(node)
            && self.hinted_at.get(&node).is_none_or(|at| now >= *at + HINT_INTERVAL);
        if admits {
            self.hinted_at.insert(node, now);
            self.peers.entry(node).or_default().silence = Silence::Ended;
        }
        admits
    }

    /// Returns the earliest time at which a peer becomes overdue if it stays silent.
    pub fn overdue_at(&self) -> Option<Now> {
        self.peers.values().filter_map(Peer::overdue_at).min()
    }

    /// Returns a peer that has newly become overdue, and marks it so that it is returned only once.
    pub fn take_overdue(&mut self, now: Now) -> Option<NodeId> {
        self.peers.iter_mut().find_map(|(node, peer)| {
            // If this check runs late, this node was stalled, and the peer's message may still be
            // unread. Count the lateness as a delay, which extends the timeout.
            peer.delay = peer.delay.max(now.checked_sub(peer.overdue_at()?)?);
            // Check again, with the timeout that the line above may have extended.
            peer.overdue_at().filter(|at| *at <= now)?;
            peer.silence = Silence::Overdue;
            Some(*node)
        })
    }

    /// Returns whether this node must send a heartbeat, and the peers that newly count as down.
    pub fn tick(&mut self, now: Now) -> (bool, Vec<NodeId>) {
        if now < self.heartbeat_at {
            return (false, Vec::new());
        }
        // A tick that is a whole interval late means that this process was paused, and could not
        // hear its peers. The pause therefore counts as a delay, and not as their silence.
        let paused = Some(now - self.heartbeat_at).filter(|late| *late >= HEARTBEAT_INTERVAL);
        self.heartbeat_at = now + HEARTBEAT_INTERVAL;
        let mut gone = Vec::new();
        for (node, peer) in &mut self.peers {
            peer.heard_at = now.min(peer.heard_at + paused.unwrap_or_default());
            peer.delay = peer.delay.max(paused.unwrap_or_default()).min(PEER_TIMEOUT);
            // Let old delays fade, so that the overdue timeout shrinks again.
            peer.delay -= peer.delay / DELAY_DECAY;
            if peer.alive_since.take_if(|_| now >= peer.heard_at + PEER_TIMEOUT).is_some() {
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

    const PEER: NodeId = NodeId::new(2);

    /// Runs a node in steps of a millisecond while its peer is heard after each of `gaps`, and then
    /// stays silent. Returns the silences after which the peer was overdue.
    fn overdue_after(gaps: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let (mut liveness, mut now, mut silences) = (Liveness::new(Now::ZERO), 0, Vec::new());
        for gap in gaps.into_iter().chain([5000]) {
            liveness.heard(PEER, Now::from_millis(now));
            for silence in 0..gap {
                let at = Now::from_millis(now + silence);
                liveness.tick(at);
                silences.extend(liveness.take_overdue(at).map(|_| silence));
            }
            now += gap;
        }
        silences
    }

    #[test]
    fn punctual_peer_is_overdue_once_after_two_heartbeats() {
        assert_eq!(overdue_after([200; 20]), [400]);
        assert_eq!(overdue_after([1; 3000]), [400]);
    }

    #[test]
    fn peer_is_not_overdue_before_its_delays_are_known() {
        assert_eq!(overdue_after([200; 9]), []);
    }

    #[test]
    fn delays_postpone_the_hint_until_they_are_forgotten() {
        let punctual = |count| std::iter::repeat_n(200, count);
        let after = |gap, count| overdue_after(punctual(20).chain([gap]).chain(punctual(count)));
        assert!(matches!(after(300, 1)[..], [690..=705]));
        assert_eq!(after(700, 100), [400], "only the first long gap gives a hint");
        assert_eq!(overdue_after([200, 900].repeat(20)), []);
        assert!(matches!(after(700, 6000)[..], [400, 400..=410]));
    }

    #[test]
    fn node_that_wakes_late_gives_its_peer_more_time() {
        let (mut liveness, ms) = (Liveness::new(Now::ZERO), Duration::from_millis);
        (0..=4000).step_by(200).for_each(|at| _ = liveness.heard(PEER, ms(at)));
        assert_eq!(liveness.take_overdue(ms(4500)), None);
        assert_eq!(liveness.overdue_at(), Some(ms(4700)));
        assert_eq!(liveness.take_overdue(ms(4701)), Some(PEER));
    }

    #[test]
    fn restart_of_a_peer_is_no_delay() {
        let (mut liveness, ms) = (Liveness::new(Now::ZERO), Duration::from_millis);
        (0..=4000).step_by(200).for_each(|at| _ = liveness.heard(PEER, ms(at)));
        assert!(liveness.admits_hint(PEER, ms(4010)));
        liveness.heard(PEER, ms(4800));
        assert_eq!(liveness.overdue_at(), Some(ms(5200)));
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
