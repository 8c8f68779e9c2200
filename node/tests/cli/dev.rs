//! `quorate dev` starts a cluster, survives a leader failure, and leaves no process behind.

use rustix::process::Signal;

use crate::common::process::Process;
use crate::common::turns::take_turn;
use crate::common::{Ended, TestDir};

const CLIENT: &str = "quorate-dev/client/client.toml";

fn dev(place: &TestDir, arguments: &[&str]) -> Process {
    let mut command = place.bare();
    command.arg("dev").args(arguments).env("QUORATE_LOG_SEGMENT_BYTES", (8 << 20).to_string());
    // `dev` must not pass these variables on to its nodes.
    command.env("QUORATE_NODE_ID", "2").env("QUORATE_DRIVER_KIND", "local");
    Process::spawn(command)
}

/// Waits until every node has logged that it is ready.
fn ready(process: &mut Process, nodes: u64) {
    for node in 1..=nodes {
        let line = format!(" n{node} is ready");
        process.first(&line, |log| log.ends_with(&line).then_some(()));
    }
}

fn run(place: &TestDir, arguments: &[&str]) -> Ended {
    place.run_bare(&[&["--connect", CLIENT, "--within", "5m"], arguments].concat())
}

#[test]
fn kill_leader_loses_no_acknowledged_write() {
    take_turn();
    let place = TestDir::new();
    let mut cluster = dev(&place, &["--nodes", "3"]);
    cluster.wait_for("dev 3 nodes, driver raft");
    cluster.wait_for("--connect quorate-dev/client/client.toml kv put app/greeting hello world");
    ready(&mut cluster, 3);
    let put = run(&place, &["kv", "put", "app/greeting", "hello", "world"]);
    assert_eq!((put.code, put.out.as_str()), (0, "1\n"), "{}", put.err);

    let killed = place.run_bare(&["dev", "kill-leader", "--within", "5m", "-o", "json"]);
    assert_eq!(killed.code, 0, "{}{}", killed.out, killed.err);
    let killed = killed.json();
    assert_eq!(killed["lost"], 0, "{killed}");
    assert_ne!(killed["leader"], killed["killed"], "{killed}");
    assert!(killed["writes"].as_u64().unwrap() >= 100, "{killed}");
    assert_ne!(killed["gap_ms"], 0, "{killed}");
    // The killed node restarts and becomes ready.
    let node = format!("n{}", killed["killed"]);
    cluster.wait_for(&format!("dev {node} ended by signal 9; restarting it"));
    cluster.wait_for(&format!("{node} is ready"));

    cluster.signal(Signal::INT);
    let (code, log) = cluster.end();
    assert_eq!(code, 0, "{log}");
    for node in 1..=3 {
        assert!(log.contains(&format!("n{node} is closed")), "{log}");
    }

    // The same command continues with the existing data.
    let mut again = dev(&place, &[]);
    again.wait_for("dev 3 nodes, driver raft");
    ready(&mut again, 3);
    assert_eq!(run(&place, &["kv", "get", "app/greeting", "hello"]).out, "world");
    // Standard error closes when the last node has exited.
    again.signal(Signal::KILL);
    let (code, log) = again.end();
    assert_eq!(code, 128 + 9, "{log}");
    for node in 1..=3 {
        assert!(log.contains(&format!("n{node} is closed")), "{log}");
    }
}

#[test]
fn single_node_works_and_refuses_conflicting_commands() {
    let place = TestDir::new();
    let mut node = dev(&place, &[]);
    node.wait_for("dev 1 node, driver local");
    ready(&mut node, 1);
    assert_eq!(run(&place, &["kv", "put", "app/x", "k", "v"]).out, "1\n");

    let refused = |arguments: &[&str], code: i32, words: &str| {
        let ended = place.run_bare(&[&["dev"], arguments].concat());
        assert_eq!(ended.code, code, "{}", ended.err);
        assert!(ended.err.contains(words), "no {words:?} in: {}", ended.err);
    };
    refused(&["kill-leader"], 2, "a single node cannot fail over");
    refused(&["kill-leader", "--dir", "other"], 2, "no `quorate dev` runs in other; start one");
    refused(&[], 3, "another `quorate dev` runs in quorate-dev");
    refused(&["--nodes", "3"], 2, "quorate-dev already has 1 node;");
    refused(&["--driver", "raft"], 2, "quorate-dev already has driver local;");
    refused(&["--base-port", "1"], 2, "quorate-dev already has other ports;");
    let cluster = std::fs::read_to_string(place.path("quorate-dev/cluster.toml")).unwrap();
    let port = cluster.rsplit_once(':').unwrap().1.trim_end_matches(['"', '\n']);
    refused(&["--base-port", port], 3, "another `quorate dev` runs in quorate-dev");
    refused(&["--dir", "o", "--nodes", "3", "--base-port", "65534"], 2, "is too high for 3 ports");

    node.signal(Signal::TERM);
    assert_eq!(node.end().0, 0);
    refused(&["kill-leader"], 2, "no `quorate dev` runs in quorate-dev");
}
