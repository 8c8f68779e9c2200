use quorate_driver_api::LogWrite;
use quorate_replicator::{GroupId, Role};
use quorate_storage::{Record, Seq};

use super::*;

const PEERS: [NodeId; 2] = [NodeId::new(2), NodeId::new(3)];

/// One of three voters with two groups, whose rounds run every 100 ms.
struct Node(Fitness, Seq);

impl Node {
    fn new() -> Self {
        Self(Fitness::new(NodeId::new(1), Duration::from_secs(1), 2, Duration::ZERO), 0)
    }

    fn run(&mut self, ms: u64) {
        (0..ms / 100).for_each(|_| self.pause(100));
    }

    fn pause(&mut self, ms: u64) {
        self.0.begin_round(self.0.round_at + Duration::from_millis(ms));
    }

    fn write(&mut self) {
        self.1 += 1;
        let write = [LogWrite { seq: self.1, flush: true, record: Record::Cut { from: 1 } }];
        (0..2).for_each(|group| self.0.flushes.issued(self.0.now, group, &write));
    }

    fn flush(&mut self, ms: u64) {
        self.write();
        self.run(ms);
        (0..2).for_each(|group| self.0.flushes.durable(self.0.now, group, self.1));
    }

    /// Receives the troubles of `other` from both peers.
    fn hear(&mut self, other: &Self) {
        for trouble in other.0.troubles() {
            PEERS.into_iter().for_each(|peer| self.0.reported(peer, trouble));
        }
    }

    fn judge(&mut self) -> &Verdict {
        let mut group = GroupStatus::new(GroupId::new(0), Role::Leader);
        group.members = (1..=3).map(NodeId::new).collect();
        self.0.judge(&group, || (PEERS.into(), BTreeSet::new()));
        &self.0.verdict
    }

    fn beside(&mut self, peer_ms: u64) -> LogSpeed {
        let mut peer = Self::new();
        peer.flush(peer_ms);
        self.0.reports.clear();
        self.hear(&peer);
        self.judge().log
    }
}

#[test]
fn node_yields_only_to_peers_that_are_clearly_faster() {
    for (own, peer, expected) in [
        ([900; 3], 0, LogSpeed::Usual),
        ([0, 0, 1100], 0, LogSpeed::Outpaced),
        ([1700; 3], 1700, LogSpeed::Slow),
        ([1700; 3], 900, LogSpeed::Slow),
        ([1700; 3], 800, LogSpeed::Outpaced),
        // The last write has begun a segment.
        ([800, 800, 4000], 800, LogSpeed::Slow),
        ([4000, 4000, 0], 0, LogSpeed::Usual),
    ] {
        let mut node = Node::new();
        own.into_iter().for_each(|ms| node.flush(ms));
        assert_eq!(node.beside(peer), expected, "{own:?} beside {peer}");
    }
}

#[test]
fn equal_disks_whose_flush_times_vary_yield_to_each_other_at_most_once() {
    for seed in 0..20 {
        let (mut random, mut node, mut peer) =
            (fastrand::Rng::with_seed(seed), Node::new(), Node::new());
        let yields = |_: &u32| {
            node.flush(random.u64(200..3000));
            peer.flush(random.u64(200..3000));
            node.hear(&peer);
            node.judge().log == LogSpeed::Outpaced
        };
        assert!((0..100).filter(yields).count() <= 1, "seed {seed}");
    }
}

#[test]
fn hanging_disk_yields_even_to_slow_peers() {
    let mut node = Node::new();
    node.write();
    node.run(31_000);
    assert_eq!(node.beside(5000), LogSpeed::Outpaced);
}

#[test]
fn pause_counts_neither_against_the_disk_nor_against_a_report() {
    let mut node = Node::new();
    node.write();
    node.pause(60_000);
    assert_eq!(node.beside(0), LogSpeed::Usual);
    node.run(1500);
    assert_eq!(node.beside(1500), LogSpeed::Slow);
    node.pause(60_000);
    assert_eq!(node.judge().log, LogSpeed::Slow);
    node.run(1000);
    assert_eq!(node.judge().log, LogSpeed::Outpaced);
}

#[test]
fn idle_disk_is_slow_for_a_while_but_reported_until_its_next_flush() {
    let mut node = Node::new();
    node.flush(3000);
    node.run(4900);
    assert_eq!(node.beside(0), LogSpeed::Outpaced);
    node.run(60_000);
    assert_eq!((node.beside(0), node.0.troubles().count()), (LogSpeed::Usual, 1));
    node.flush(0);
    assert_eq!((node.0.troubles().count(), node.0.wake_at()), (0, None));
}

#[test]
fn health_changes_once_in_each_direction_however_the_estimates_swing() {
    let (mut node, mut changes) = (Node::new(), vec![false]);
    let swings = [Shortage::Passing, Shortage::None, Shortage::Lasting, Shortage::None].repeat(20);
    for shortage in swings.into_iter().chain([Shortage::None; 20]) {
        node.0.set_shortage(shortage);
        let verdict = node.judge();
        assert_eq!(verdict.writes, shortage);
        changes.push(verdict.is_out_of_space);
        node.run(100);
    }
    changes.dedup();
    assert_eq!(changes, [false, true, false]);
}

#[test]
fn peer_does_not_count_if_it_has_stopped_or_a_leader_sees_it_behind() {
    for (from, trouble) in
        [(PEERS[0], DiskCondition::Stopped), (PEERS[1], DiskCondition::Behind(PEERS[0]))]
    {
        let mut node = Node::new();
        node.0.reported(PEERS[1], DiskCondition::Shortage(Shortage::Lasting));
        assert_eq!(node.judge().writes, Shortage::None);
        node.0.reported(from, trouble);
        assert_ne!(node.judge().writes, Shortage::None, "{trouble:?}");
    }
}

#[test]
fn node_says_that_it_is_behind_while_it_installs_a_snapshot() {
    let mut node = Node::new();
    node.0.begin_install(1);
    assert_eq!(Vec::from_iter(node.0.troubles()), [DiskCondition::Behind(NodeId::new(1))]);
    node.0.end_install(1);
    assert_eq!(node.0.troubles().count(), 0);
}
