//! The commands work on a node with driver `quorum` that has generated its key.

use std::fs;
use std::process::Command;

use quorate::{Config, builtin};

use crate::common::wait::wait_for_outcome;
use crate::common::{TestDir, refused};

#[test]
fn node_with_a_generated_key_is_audited_restored_and_switched() {
    let place = TestDir::new();
    let quorum = |line: &str| place.ok(&format!("--driver quorum --data-dir data {line}"));
    let setup = || builtin::validator(&Config::in_dir(place.data())).unwrap();
    quorum("config check");
    assert!(!place.data().exists());
    quorum("kv put o/n k v");
    quorum("config check");
    place.ok("verify --data-dir data");
    quorum("audit --export history");
    quorum("kv get o/n k --proof proof");
    let (lost, next_key) = setup();
    fs::copy(next_key.with_file_name("genesis.toml"), place.path("trusted.toml")).unwrap();
    for audited in ["data", "history", "proof"] {
        place.ok(&format!("audit {audited} --genesis trusted.toml"));
    }

    quorum("backup store");
    let key = lost.key.to_text();
    let has_key = |directory| {
        let mut grep = Command::new("grep");
        grep.args(["-rqFe", key.lines().last().unwrap()]).arg(place.path(directory));
        grep.status().unwrap().success()
    };
    assert_eq!(["data", "store"].map(has_key), [true, false]);
    fs::remove_dir_all(next_key.parent().unwrap()).unwrap();
    refused(&place.run(&["--driver", "quorum", "config", "check"]), 2, &["restore a backup"]);
    fs::remove_dir_all(place.data()).unwrap();
    quorum("restore store");
    let (genesis, info) = (setup().0.genesis, builtin::data_dir_info(&place.data()).unwrap());
    assert_ne!(genesis.validators(), lost.genesis.validators());
    assert_eq!(genesis.cluster(), info.unwrap().cluster.bytes());
    quorum("kv put o/n other v");
    quorum("audit");

    place.ok("driver switch --to raft --data-dir data");
    place.ok("verify --data-dir data.before-switch-1");
    let switched = place.ok("driver switch --to quorum --data-dir data");
    assert!(switched.ends_with("start the node\n"), "{switched}");
    assert_eq!(quorum("kv get o/n k"), "v");
    quorum("audit");
}

#[test]
fn validator_with_a_transport_warns_of_a_missing_permission() {
    let place = crate::common::process::Cluster::new(1, "quorum").place;
    fs::remove_file(place.path("cluster/n1/validator.founding")).unwrap();
    let line = "--config cluster/n1/node.toml kv put o/n k v --within";
    let put = |within: &str| place.run_bare(&Vec::from_iter(line.split(' ').chain([within])));
    let warns = |it: &str| it.contains("waits for its peers") && it.contains("validator.founding");
    wait_for_outcome(put, |ended| ended.err.lines().any(warns));
}
