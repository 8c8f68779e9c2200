//! How long commands wait for a cluster.

use crate::common::process::{Cluster, Process};

const COMMANDS: [&[&str]; 5] = [
    &["kv", "put", "acme/jobs", "key", "value"],
    &["kv", "get", "acme/jobs", "key"],
    &["kv", "list", "acme/jobs"],
    &["lock", "show", "acme/jobs"],
    &["lock", "run", "acme/jobs", "a", "--wait", "0s", "--", "true"],
];

/// The exit code of each command without a majority.
const UNAVAILABLE: [i32; 5] = [4, 4, 4, 4, 124];

fn spawn_all(cluster: &Cluster, options: &[&str]) -> [Process; 5] {
    COMMANDS.map(|command| Process::spawn(cluster.command(&[options, command].concat())))
}

#[test]
fn commands_outlast_a_slow_election() {
    let cluster = Cluster::new(3, "raft").with_patient_client().with_slow_elections();
    let mut nodes = cluster.serve_all();
    cluster.ok(COMMANDS[0]);
    let members = cluster.ok(&["member", "list"]).out;
    nodes[members.lines().position(|line| line.contains(" leader ")).unwrap()].kill();
    for (code, log) in spawn_all(&cluster, &[]).map(Process::end) {
        assert_eq!(code, 0, "{log}");
    }
}

#[test]
fn commands_wait_for_a_lost_majority_only_with_within() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let mut nodes = cluster.serve_all();
    cluster.ok(COMMANDS[0]);
    nodes.truncate(1);
    let patient = Process::spawn(cluster.command(&[COMMANDS[0], &["--within", "1000y"]].concat()));
    let hasty = spawn_all(&cluster, &["--within", "1s"]);
    for ((code, log), expected) in
        spawn_all(&cluster, &[]).map(Process::end).iter().zip(&UNAVAILABLE)
    {
        assert!(code == expected && log.contains("n2, n3)"), "{code}: {log}");
    }
    for ((code, log), expected) in hasty.map(Process::end).iter().zip(&UNAVAILABLE) {
        // On a busy machine, the second can pass before `lock run` has reached any node.
        let has_not_connected = *code == 125 && log.contains("no node has answered yet");
        assert!(code == expected || has_not_connected, "{code}: {log}");
        assert!(!log.contains("too few members"), "{log}");
    }
    nodes.push(cluster.serve(2));
    let (code, log) = patient.end();
    assert_eq!(code, 0, "{log}");
}

#[test]
fn within_limits_the_wait_of_a_member_that_is_opened_alone() {
    let cluster = Cluster::new(3, "raft");
    let mut put = cluster.place.bare();
    put.args(COMMANDS[0]).args(["--within", "0s", "--config"]).arg(cluster.node_toml(1));
    let (code, log) = Process::spawn(put).end();
    assert!(code == 4 && log.contains("not ready within 1ms"), "{code}: {log}");
}
