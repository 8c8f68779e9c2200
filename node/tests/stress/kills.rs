//! Node processes are paused, killed and restarted with wrong directories. Every node must apply
//! each acknowledged write exactly once.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_conformance::budget;
use rustix::process::Signal;

use crate::common::process::{Cluster, Process};
use crate::common::writer::{Observer, Writer};

const NODES: usize = 3;

/// Number of writes to complete before and after each fault.
const WRITES: usize = 20;

/// Three nodes under write load.
struct Fixture {
    cluster: Cluster,
    nodes: Vec<Process>,
    observer: Observer,
    writer: Writer,
}

impl Fixture {
    fn new() -> Self {
        Self::of(Cluster::new(NODES, "raft"))
    }

    /// Like `new`, for a test in which no election may take place.
    fn steady() -> Self {
        Self::of(Cluster::new(NODES, "raft").with_slow_elections())
    }

    fn of(cluster: Cluster) -> Self {
        let nodes = cluster.serve_all();
        let observer = Observer::new(&cluster.client_toml());
        let writer = Writer::start(&cluster.client_toml(), "kills");
        writer.wait_for(WRITES);
        Self { cluster, nodes, observer, writer }
    }

    fn node(&mut self, node: u64) -> &mut Process {
        &mut self.nodes[usize::try_from(node - 1).unwrap()]
    }

    fn start(&mut self, node: u64) {
        *self.node(node) = self.cluster.serve(node);
    }

    fn leader(&self) -> u64 {
        self.observer.whole(NODES)
    }

    /// Waits until all nodes are healthy, and checks them against the acknowledged writes.
    fn end(self) {
        let Self { cluster, nodes, observer, writer } = self;
        writer.wait_for(WRITES);
        observer.whole(NODES);
        let each = (1..=NODES as u64).map(|node| Observer::new(&cluster.client_of(&[node])));
        writer.finish(&each.collect::<Vec<_>>());
        observer.same_history(NODES);
        cluster.close(nodes);
    }
}

#[test]
fn paused_leader_is_replaced() {
    let mut fixture = Fixture::new();
    for _ in 0..budget(1, 2, 20) {
        let leader = fixture.leader();
        fixture.node(leader).signal(Signal::STOP);
        fixture.writer.wait_for(WRITES);
        assert_ne!(fixture.observer.leader(), leader);
        // The old leader resumes with pending work and an expired lease.
        fixture.node(leader).signal(Signal::CONT);
        fixture.writer.wait_for(WRITES);
    }
    // Pause two of three nodes: first briefly, then until the third node notices.
    for wait in [false, true] {
        let leader = fixture.leader();
        let other = leader % 3 + 1;
        fixture.node(leader).signal(Signal::STOP);
        fixture.node(other).signal(Signal::STOP);
        if wait {
            let alone = |statuses: &[quorate::Status]| {
                statuses.iter().all(|status| status.groups[0].leader.is_none()).then_some(())
            };
            fixture.observer.wait_for("left alone", alone);
        }
        fixture.node(other).signal(Signal::CONT);
        fixture.writer.wait_for(WRITES);
        fixture.node(leader).signal(Signal::CONT);
    }
    fixture.end();
}

#[test]
fn a_follower_that_is_killed_catches_up() {
    let mut fixture = Fixture::new();
    for number in 0..budget(1, 2, 20) {
        let follower = (fixture.leader() + number % 2) % 3 + 1;
        fixture.node(follower).kill();
        fixture.writer.wait_for(WRITES * 5);
        fixture.start(follower);
        fixture.leader();
    }
    fixture.end();
}

#[test]
fn killed_cluster_restarts_in_any_order() {
    let mut fixture = Fixture::new();
    let orders = [[3, 1, 2], [2, 3, 1], [1, 2, 3], [3, 2, 1], [1, 3, 2], [2, 1, 3]];
    let times = usize::try_from(budget(1, 2, 24)).unwrap();
    for order in orders.into_iter().cycle().take(times) {
        fixture.writer.wait_for(WRITES);
        fixture.nodes.iter().for_each(|node| node.signal(Signal::KILL));
        fixture.nodes.iter_mut().for_each(Process::kill);
        for node in order {
            fixture.start(node);
            // The first node runs without a majority for a while.
            fixture.node(node).wait_for("listens on");
        }
        fixture.leader();
    }
    fixture.end();
}

#[test]
fn a_node_is_not_started_twice() {
    let fixture = Fixture::steady();
    let leader = fixture.leader();
    let start = |old: &str, new: &str| {
        let text = fs::read_to_string(fixture.cluster.node_toml(leader)).unwrap();
        assert!(text.contains(old), "{text}");
        let config = format!("cluster/n{leader}/again.toml");
        let config = fixture.cluster.place.write(&config, text.replace(old, new));
        let mut command = fixture.cluster.place.bare();
        command.arg("serve").arg("--config").arg(config);
        Process::spawn(command).end()
    };
    let address = &fixture.cluster.addresses[usize::try_from(leader - 1).unwrap()];
    let (code, log) =
        start(&format!("listen           = \"{address}\""), "listen = \"127.0.0.1:0\"");
    assert_eq!(code, 3, "{log}");
    let (code, log) = start("data_dir = \"data\"", "data_dir = \"other\"");
    assert_eq!(code, 2, "{log}");
    // The running node is unaffected.
    fixture.writer.wait_for(WRITES);
    assert_eq!(fixture.observer.leader(), leader);
    fixture.end();
}

/// Returns the paths and contents of all files in a data directory.
fn files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => found.push((path.clone(), fs::read(&path).unwrap())),
        }
    }
    found.sort();
    found
}

#[test]
fn foreign_directory_is_left_unchanged() {
    let other = Cluster::new(1, "raft");
    other.serve_all()[0].kill();
    let foreign = other.place.path("cluster/n1/data");

    let mut fixture = Fixture::new();
    let leader = fixture.leader();
    let (one, two) = (leader, leader % 3 + 1);
    for node in [one, two] {
        fixture.node(node).kill();
    }
    let of_two = fixture.cluster.place.path(&format!("cluster/n{two}/data"));
    for directory in [of_two, foreign] {
        let before = files(&directory);
        let mut command = fixture.cluster.serve_command(one);
        command.env("QUORATE_NODE_DATA_DIR", &directory);
        let (code, log) = Process::spawn(command).end();
        assert_eq!(code, 3, "{log}");
        assert!(files(&directory) == before, "a refused directory was changed: {log}");
    }
    for node in [one, two] {
        fixture.start(node);
    }
    fixture.end();
}

#[test]
fn restarted_removed_node_causes_no_election() {
    let mut fixture = Fixture::steady();
    let leader = fixture.leader();
    let removed = leader % 3 + 1;
    fixture.cluster.ok(&["member", "remove", &format!("n{removed}")]);
    let term =
        |statuses: &[quorate::Status]| statuses.iter().map(|status| status.groups[0].term).max();
    let before = fixture.observer.wait_for("there", term);
    fixture.node(removed).kill();
    // The removed node gets the default timeout, so that it would campaign during the test.
    let file = fixture.cluster.node_toml(removed);
    let config = fs::read_to_string(&file).unwrap();
    fs::write(file, config.rsplit_once("election_timeout").unwrap().0).unwrap();
    fixture.start(removed);
    fixture.node(removed).wait_for("is waiting");
    fixture.writer.wait_for(WRITES * 5);
    assert_eq!(fixture.observer.wait_for("there", term), before, "an election took place");

    let Fixture { cluster, nodes, observer, writer } = fixture;
    let left: Vec<_> = (1..=NODES as u64).filter(|node| *node != removed).collect();
    let each = left.iter().map(|node| Observer::new(&cluster.client_of(&[*node])));
    writer.finish(&each.collect::<Vec<_>>());
    drop(observer);
    cluster.close(nodes);
}
