//! How long commands wait for a cluster.

use crate::common::process::{Cluster, Process};
use crate::common::turns::take_turn;
use crate::common::wait::poll;

const COMMANDS: [&[&str]; 5] = [
    &["kv", "put", "acme/jobs", "key", "value"],
    &["kv", "get", "acme/jobs", "key"],
    &["kv", "list", "acme/jobs"],
    &["lock", "show", "acme/jobs"],
    &["lock", "run", "acme/jobs", "a", "--wait", "0s", "--", "true"],
];

fn spawn_all(cluster: &Cluster, options: &[&str]) -> [Process; 5] {
    COMMANDS.map(|command| Process::spawn(cluster.command(&[options, command].concat())))
}

/// Returns whether a command gave up because more than one node did not answer.
fn reports_silent_majority(log: &str) -> bool {
    let silent = log.split_once("(no answer from ").and_then(|(_, rest)| rest.split_once(')'));
    silent.is_some_and(|(nodes, _)| nodes.contains(','))
}

#[test]
fn commands_outlast_a_slow_election() {
    // The wait for a turn must not use up the time of `poll`.
    take_turn();
    // A command counts a node as lost if a handshake takes two seconds, as it can on an overloaded
    // machine. Such a run is repeated from the start, so all commands must outlast one election.
    poll(|| {
        let cluster = Cluster::new(3, "raft").with_patient_client().with_slow_elections();
        let mut nodes = cluster.serve_all();
        cluster.ok(COMMANDS[0]);
        let members = cluster.ok(&["member", "list"]).out;
        let leader = members.lines().position(|line| line.contains(" leader "));
        nodes[leader.ok_or(members)?].kill();
        let mut outcome = Ok(());
        for (code, log) in spawn_all(&cluster, &[]).map(Process::end) {
            if code == 4 && reports_silent_majority(&log) {
                outcome = Err(log);
            } else {
                assert_eq!(code, 0, "{log}");
            }
        }
        outcome
    });
}

#[test]
fn commands_wait_for_a_lost_majority_only_with_within() {
    let cluster = Cluster::new(3, "raft").with_patient_client();
    let mut nodes = cluster.serve_all();
    cluster.ok(COMMANDS[0]);
    nodes.truncate(1);
    let patient = Process::spawn(cluster.command(&[COMMANDS[0], &["--within", "1000y"]].concat()));
    let hasty = spawn_all(&cluster, &["--within", "1s"]);
    for (code, log) in spawn_all(&cluster, &[]).map(Process::end) {
        assert!(code == 4 && log.contains("n2, n3)"), "{code}: {log}");
    }
    for (code, log) in hasty.map(Process::end) {
        assert!(code == 4 && !log.contains("too few members"), "{code}: {log}");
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
