//! A watcher that is cut off, restarted and moved between nodes has every change once, in order.

use std::fs;
use std::net::SocketAddr;

use quorate_conformance::budget;

use crate::chaos::{CLIENTS, behind};
use crate::common::process::Cluster;
use crate::common::relays::{NetworkFaults, Relays};
use crate::common::watcher::Watched;
use crate::common::writer::Observer;

#[test]
fn watcher_has_every_change_once_under_leader_kills() {
    leader_kills(&Cluster::new(3, "raft"));
}

#[test]
fn watcher_of_validators_has_every_change_once_under_kills() {
    leader_kills(&Cluster::new(4, "quorum"));
}

fn leader_kills(cluster: &Cluster) {
    let mut nodes = cluster.serve_all();
    let mut watched = Watched::new(cluster);
    for cycle in 0..budget(2, 4, 60) {
        // Every other watcher chooses its node, and the rest visit each node in turn.
        let client = match cycle % 2 {
            0 => cluster.client_toml(),
            _ => cluster.client_of(&[cycle / 2 % nodes.len() as u64 + 1]),
        };
        watched.kill_leader(&mut nodes, &client, cycle % 4 >= 2);
    }
    watched.finish();
}

#[test]
fn watcher_on_a_partitioned_leader_moves_or_warns() {
    let cluster = Cluster::new(3, "raft");
    let addresses: Vec<SocketAddr> =
        cluster.addresses.iter().map(|address| address.parse().unwrap()).collect();
    let relay = Relays::new(1, CLIENTS..=3, &addresses);
    // Clients connect directly, so that only the nodes lose each other.
    let direct = fs::read(cluster.client_toml()).unwrap();
    behind(&relay, &cluster);
    fs::write(cluster.client_toml(), direct).unwrap();
    let _nodes = cluster.serve_all();
    let observer = Observer::new(&cluster.client_toml());
    let mut watched = Watched::new(&cluster);
    for can_move in [true, false] {
        let leader = observer.whole(3);
        let client = if can_move { cluster.client_toml() } else { cluster.client_of(&[leader]) };
        let mut watcher = watched.start(&client, 20);
        watched.write(10);
        let others = (1..=3).filter(|node| *node != leader);
        let links = others.flat_map(|other| [(leader, other), (other, leader)]);
        relay.set(links.map(|link| (link, NetworkFaults::CUT)));
        watched.write(10);
        if !can_move {
            watcher.wait_for("changes may be delayed");
            relay.set([]);
        }
        watched.stop(watcher);
        relay.set([]);
    }
    watched.finish();
}
