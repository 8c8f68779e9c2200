//! Imports the Unicode data through a follower while the leader is killed twice. Every node must
//! apply each line exactly once.
//!
//! The test uses a prefix of the data, or all of it with `QUORATE_TEST_BUDGET=long`.

use std::collections::BTreeMap;
use std::fs::{self, File};

use quorate::ShardKey;
use quorate_conformance::budget;
use serde_json::Value;

use crate::common::process::{Cluster, Process};
use crate::common::wait::poll;
use crate::common::writer::Observer;
use crate::common::{Ended, UNICODE, frames_answered};

const NODES: usize = 3;

/// Waits until the import reports this many answered lines.
fn answered(import: &mut Process, lines: usize) {
    import.next("a report", |line| (frames_answered(line)? >= lines).then_some(()));
}

/// Kills the leader, never `follower`, and restarts it after the election.
fn lose_leader(cluster: &Cluster, nodes: &mut [Process], observer: &Observer, follower: u64) {
    let leader = poll(|| {
        let leader = observer.leader();
        if leader != follower {
            return Ok(leader);
        }
        // The import must keep going through a follower.
        cluster.ok(&["member", "transfer", &format!("n{}", follower % 3 + 1)]);
        Err(format!("n{follower} keeps taking the lead back"))
    });
    let at = usize::try_from(leader - 1).unwrap();
    nodes[at].kill();
    observer.wait_for("led by another one", |statuses| {
        statuses.iter().find_map(|status| {
            status.groups.first()?.leader.filter(|found| found.number() != leader)
        })
    });
    nodes[at] = cluster.serve(leader);
}

#[test]
fn import_through_a_follower_survives_two_leader_failures() {
    let text = fs::read_to_string(UNICODE).unwrap();
    let count = usize::try_from(budget(3_000, 10_000, u64::MAX)).unwrap();
    let mut lines: Vec<_> = text.split_inclusive('\n').take(count).collect();
    let cluster = Cluster::new(NODES, "raft");
    let file = cluster.place.write("lines.ndjson", lines.concat());
    let mut nodes = cluster.serve_all();
    let observer = Observer::new(&cluster.client_toml());

    let follower = observer.leader() % 3 + 1;
    let through = cluster.client_of(&[follower]);
    let arguments = ["import", "--rate", "2000", "--report-every", "100", "-o", "json"];
    let mut command = cluster.command_of(&through, &arguments);
    command.arg(file);
    let summary = cluster.place.path("summary.json");
    let mut import = Process::spawn_into(File::create(&summary).unwrap(), command);
    for percent in [25, 60] {
        answered(&mut import, lines.len() * percent / 100);
        lose_leader(&cluster, &mut nodes, &observer, follower);
    }
    let (code, log) = import.end();
    assert_eq!(code, 0, "{log}");
    let summary: Value = serde_json::from_str(&fs::read_to_string(summary).unwrap()).unwrap();
    assert_eq!(summary["accepted"], lines.len(), "{summary}");

    observer.whole(NODES);
    observer.same_history(NODES);
    let mut keys = BTreeMap::<String, u64>::new();
    for line in &lines {
        let line: Value = serde_json::from_str(line).unwrap();
        *keys.entry(line["ns"].as_str().unwrap().into()).or_default() += 1;
    }
    lines.sort_unstable();
    for node in 1..=NODES as u64 {
        let alone = cluster.client_of(&[node]);
        let export = Ended::of(cluster.command_of(&alone, &["export"]));
        assert_eq!(export.code, 0, "{}", export.err);
        assert!(export.out == lines.concat(), "n{node} has something else than what was imported");
        // A line that was applied twice would have taken two revisions.
        let observer = Observer::new(&alone);
        for (namespace, keys) in &keys {
            let (entries, revision) = observer.read(&ShardKey::new("unicode", namespace).unwrap());
            assert_eq!(revision, *keys, "n{node} {namespace}");
            assert!(entries.iter().all(|entry| entry.created == entry.modified));
        }
    }
    cluster.close(nodes);
}
