//! Healing does no harm, and its advice works.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;

use crate::common::process::{Cluster, Process};
use crate::common::writer::{Observer, Writer};
use crate::common::{Ended, TestDir, refused};

const VALUE: &str = "a-value-to-damage";

fn data(cluster: &Cluster) -> PathBuf {
    cluster.node_toml(1).with_file_name("data")
}

/// Starts the first node, which scrubs often and retains no log.
fn start(cluster: &Cluster) -> Process {
    let mut command = cluster.serve_command(1);
    command.env("QUORATE_NODE_SCRUB_INTERVAL", "1s").env("QUORATE_CHECKPOINT_INTERVAL", "1s");
    command.env("QUORATE_RETAIN_BYTES", "0");
    let mut node = Process::spawn(command);
    node.wait_for("is ready");
    node
}

fn stop(node: Process) {
    node.signal(Signal::TERM);
    node.end();
}

/// Writes a key, and waits for its checkpoint on the first node. Returns where its log begins.
fn store(cluster: &Cluster, key: &str) -> u64 {
    cluster.ok(&["kv", "put", "a/b", key, VALUE]);
    Observer::new(&cluster.client_of(&[1])).wait_for("a checkpoint", |all| {
        let status = all.iter().find(|it| it.node.number() == 1)?;
        // Validators may decide an empty batch afterwards, which gets no checkpoint.
        let (group, empty) = (&status.groups[0], u64::from(status.driver == "quorum"));
        (group.accepted > 0 && group.checkpoint + empty >= group.applied).then_some(group.log_first)
    })
}

/// Starts the first node, and damages a checkpoint that its log cannot replace.
fn start_and_damage(cluster: &Cluster) -> Process {
    let mut node = start(cluster);
    while store(cluster, "k") == 1 {
        stop(node);
        node = start(cluster);
    }
    // Later checkpoints could overwrite damage inside so small a file.
    let checkpoint = data(cluster).join("checkpoint/g0.redb");
    fs::rename(cluster.place.write("garbage", [0xff; 4096]), checkpoint).unwrap();
    node
}

#[test]
fn validator_that_the_others_need_serves_until_the_advised_restart() {
    let cluster = Cluster::new(3, "quorum").with_patient_client();
    let _others = [2, 3].map(|node| cluster.serve(node));
    let mut node = start_and_damage(&cluster);
    node.wait_for("Restart this node");
    let writer = Writer::paced(&cluster.client_toml(), "load", Duration::from_millis(5));
    writer.wait_for(3);
    assert!(!data(&cluster).join("damaged-1").exists());
    stop(node);
    let _node = start(&cluster);
    writer.wait_for(3);
    writer.finish(&[Observer::new(&cluster.client_of(&[1]))]);
    assert!(data(&cluster).join("damaged-1").exists());
    assert_eq!(fs::read_to_string(data(&cluster).join("VOTERS")).unwrap(), "1 1\n2 1\n3 1\n");
}

#[test]
fn only_voter_keeps_its_state_for_the_advised_export_and_moves_no_file() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let mut node = start_and_damage(&cluster);
    node.wait_for("`quorate export`");
    cluster.ok(&["kv", "put", "a/b", "later", "v"]);
    let new = TestDir::new();
    new.write("saved", cluster.ok(&["export"]).out);
    new.ok("import saved");
    assert_eq!([new.ok("kv get a/b k"), new.ok("kv get a/b later")], [VALUE, "v"]);
    node.kill();
    refused(&Ended::of(cluster.serve_command(1)), 3, &["is corrupt", "backup"]);
    assert!(!data(&cluster).join("damaged-1").exists());
}

#[test]
fn node_that_cannot_create_files_serves_until_it_can() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let mut node = start(&cluster);
    store(&cluster, "k");
    let checkpoints = data(&cluster).join("checkpoint");
    fs::create_dir(checkpoints.join("room-0.tmp")).unwrap();
    fs::remove_file(checkpoints.join("g0.redb")).unwrap();
    node.wait_for("cannot store a new checkpoint");
    assert_eq!(cluster.ok(&["kv", "get", "a/b", "k"]).out, VALUE);
    fs::remove_dir(checkpoints.join("room-0.tmp")).unwrap();
    node.wait_for("damage_mended");
}

#[test]
fn node_leaves_a_volume_alone_that_is_mounted_after_its_start() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let [data, volume, hidden] =
        ["data", "volume", "hidden"].map(|it| data(&cluster).with_file_name(it));
    let node = start(&cluster);
    store(&cluster, "k");
    stop(node);
    fs::rename(&data, &volume).unwrap();
    let mut empty = start(&cluster);
    fs::rename(&data, hidden).and_then(|()| fs::rename(volume, &data)).unwrap();
    empty.wait_for("restart the node to use that data");
    stop(empty);
    let _node = start(&cluster);
    assert_eq!(cluster.ok(&["kv", "get", "a/b", "k"]).out, VALUE);
}

#[test]
fn compose_file_enables_what_init_cluster_enables() {
    let place = TestDir::new();
    let line = ["init-cluster", "--founders", "a:1,b:1,c:1", "--out", "cluster"];
    assert_eq!(place.run_bare(&line).code, 0);
    let settings = fs::read_to_string(place.path("cluster/node/node.toml")).unwrap();
    let compose = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/compose.yaml");
    let compose = fs::read_to_string(compose).unwrap();
    let enabled = Vec::from_iter(settings.lines().filter_map(|it| it.strip_suffix(" = true")));
    assert!(!enabled.is_empty());
    for key in enabled {
        assert!(compose.contains(&format!("_{}: \"true\"", key.to_uppercase())), "{key}");
    }
}
