//! Three Raft nodes or four validators run as processes under kills, pauses and network faults,
//! while clients share sixteen keys. The clients' history must be linearizable, with no
//! acknowledged write lost and none applied twice.
//!
//! `QUORATE_TEST_BUDGET=long` runs 100 kill cycles, and each network fault ten times.
//! `QUORATE_TEST_SEED` selects another seed.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fastrand::Rng;
use quorate_conformance::budget;
use rustix::process::Signal;

use crate::common::load::Load;
use crate::common::process::{Cluster, Process};
use crate::common::relays::{NetworkFaults, Relays};
use crate::common::wait::wait_until;
use crate::common::writer::{Observer, Writer};

/// The relay treats all clients as node 0.
pub(crate) const CLIENTS: u64 = 0;

/// Number of calls to complete before and during each fault.
const CALLS: usize = 60;

fn seed() -> u64 {
    std::env::var("QUORATE_TEST_SEED").map_or(1, |seed| seed.parse().expect("a number"))
}

/// All nodes of a cluster.
fn all(cluster: &Cluster) -> std::ops::RangeInclusive<u64> {
    1..=cluster.addresses.len() as u64
}

/// Nodes under load.
struct Fixture {
    cluster: Cluster,
    nodes: Vec<Process>,
    observer: Observer,
    /// Writes each key once. Every node must end up with each key at its acknowledged revision.
    writer: Writer,
    load: Load,
    random: Rng,
}

impl Fixture {
    fn new(cluster: Cluster, name: &str) -> Self {
        let seed = seed();
        println!("{name}: seed {seed}");
        let nodes = cluster.serve_all();
        let observer = Observer::new(&cluster.client_toml());
        let writer = Writer::start(&cluster.client_toml(), "chaos");
        // One client is pinned to each node, and one more chooses its node freely.
        let mut clients: Vec<_> = all(&cluster).map(|node| cluster.client_of(&[node])).collect();
        clients.push(cluster.client_toml());
        let load = Load::start(&clients, seed);
        load.wait_for(CALLS);
        Self { cluster, nodes, observer, writer, load, random: Rng::with_seed(seed) }
    }

    fn node(&mut self, node: u64) -> &mut Process {
        &mut self.nodes[usize::try_from(node - 1).unwrap()]
    }

    /// Waits until all nodes are healthy, and returns the leader.
    fn whole(&self) -> u64 {
        self.observer.whole(self.nodes.len())
    }

    /// Kills these nodes together, and restarts them in this order.
    fn kill(&mut self, victims: &[u64]) {
        for victim in victims {
            self.node(*victim).signal(Signal::KILL);
        }
        let reap = |victim: &u64| self.node(*victim).kill();
        victims.iter().for_each(reap);
        if victims.len() == 1 {
            self.load.wait_for(CALLS / 2);
        }
        for victim in victims {
            *self.node(*victim) = self.cluster.serve(*victim);
        }
    }

    /// Waits until all nodes are healthy, and checks all results.
    fn end(self) {
        let Self { cluster, nodes, observer, writer, load, .. } = self;
        load.wait_for(CALLS);
        observer.whole(nodes.len());
        let (calls, unknown) = load.finish(|shard| observer.read(shard).1);
        let each = all(&cluster).map(|node| Observer::new(&cluster.client_of(&[node])));
        let writes = writer.finish(&each.collect::<Vec<_>>());
        observer.same_history(nodes.len());
        cluster.close(nodes);
        println!("{calls} calls, of which {unknown} are unknown, and {writes} single writes");
    }
}

#[test]
fn kills_and_pauses_lose_nothing_and_do_nothing_twice() {
    kills_and_pauses(Cluster::new(3, "raft"));
}

#[test]
fn kills_and_pauses_over_tcp_lose_nothing_and_do_nothing_twice() {
    kills_and_pauses(Cluster::with(3, "raft", &["--transport", "tcp"]));
}

#[test]
fn kills_and_pauses_of_validators_lose_nothing_and_do_nothing_twice() {
    kills_and_pauses(Cluster::new(4, "quorum"));
}

fn kills_and_pauses(cluster: Cluster) {
    let mut fixture = Fixture::new(cluster, "kills");
    let cycles = budget(2, 4, 100);
    for cycle in 0..cycles {
        let leader = fixture.whole();
        let mut all: Vec<_> = all(&fixture.cluster).collect();
        fixture.random.shuffle(&mut all);
        // The leader is hit as often as all others together.
        let victim = if fixture.random.bool() { leader } else { all[0] };
        match cycle % 4 {
            0 | 2 => fixture.kill(&[victim]),
            1 => {
                fixture.node(victim).signal(Signal::STOP);
                fixture.load.wait_for(CALLS);
                fixture.node(victim).signal(Signal::CONT);
            }
            _ => fixture.kill(&all),
        }
        fixture.load.wait_for(CALLS);
    }
    println!("{cycles} cycles");
    fixture.end();
}

/// Rewrites the configurations to route all traffic through the relay.
pub(crate) fn behind(relay: &Relays, cluster: &Cluster) {
    let files = all(cluster).map(|node| (node, cluster.node_toml(node)));
    for (from, file) in files.chain([(CLIENTS, cluster.client_toml())]) {
        let mut text = fs::read_to_string(&file).unwrap();
        for (to, address) in (1..).zip(&cluster.addresses).filter(|(to, _)| *to != from) {
            assert!(text.contains(address), "{text}");
            text = text.replace(address, &relay.door(from, to).to_string());
        }
        fs::write(file, text).unwrap();
    }
}

/// Returns every directed link among the nodes and their clients.
fn links(nodes: u64) -> impl Iterator<Item = (u64, u64)> {
    let all = 0..=nodes;
    all.clone().flat_map(move |from| all.clone().map(move |to| (from, to))).filter(|(a, b)| a != b)
}

#[test]
fn a_bad_network_loses_nothing_and_does_nothing_twice() {
    a_bad_network(Cluster::new(3, "raft"));
}

#[test]
fn a_bad_network_between_validators_loses_nothing_and_does_nothing_twice() {
    a_bad_network(Cluster::new(4, "quorum"));
}

fn a_bad_network(cluster: Cluster) {
    let nodes = *all(&cluster).end();
    let addresses: Vec<SocketAddr> =
        cluster.addresses.iter().map(|address| address.parse().unwrap()).collect();
    let relay = Relays::new(seed(), CLIENTS..=nodes, &addresses);
    behind(&relay, &cluster);
    let fixture = Fixture::new(cluster, "network");

    let ms = Duration::from_millis;
    let everywhere =
        |faults: NetworkFaults| links(nodes).map(|link| (link, faults)).collect::<Vec<_>>();
    let healthy = NetworkFaults::default();
    for _ in 0..budget(1, 1, 10) {
        let slow = NetworkFaults { delay: ms(30), ..healthy };
        let lossy = NetworkFaults { lost: 0.3, ..healthy };
        let doubled = NetworkFaults { doubled: 0.5, late: 0.2, later: ms(20), ..healthy };
        let mixed = NetworkFaults { late: 0.5, later: ms(80), ..healthy };
        let damaged = NetworkFaults { damaged: 0.1, ..healthy };
        let fates = &relay.fates;
        for (name, faults, injected) in [
            ("slow", slow, &fates.passed),
            ("lossy", lossy, &fates.lost),
            ("doubled", doubled, &fates.doubled),
            ("out of order", mixed, &fates.late),
            ("damaged", damaged, &fates.damaged),
        ] {
            relay.set(everywhere(faults));
            fixture.load.wait_for(CALLS);
            wait_until(|| injected.load(Ordering::Relaxed) > 20);
            println!("{name}: {fates:?}");
            relay.set([]);
            fixture.whole();
        }
        // Isolate the leader; drop only its outbound messages; partition two followers.
        let is_node = |node: u64| node != CLIENTS;
        for cut in ["alone", "not heard", "apart"] {
            let leader = fixture.whole();
            let apart: Vec<_> = (1..=nodes).filter(|node| *node != leader).take(2).collect();
            let cuts = links(nodes).filter(|(from, to)| is_node(*from) && is_node(*to)).filter(
                |(from, to)| match cut {
                    "alone" => *from == leader || *to == leader,
                    "not heard" => *from == leader,
                    _ => apart.contains(from) && apart.contains(to),
                },
            );
            relay.set(cuts.map(|link| (link, NetworkFaults::CUT)));
            fixture.load.wait_for(CALLS);
            if cut != "apart" {
                fixture.observer.wait_for("led by another one", |statuses| {
                    let others = statuses.iter().filter(|status| status.node.number() != leader);
                    let mut leaders = others.filter_map(|status| status.groups.first()?.leader);
                    leaders.find(|led| led.number() != leader)
                });
            }
            relay.set([]);
            fixture.load.wait_for(CALLS);
        }
    }
    fixture.end();
}
