//! Nodes whose files are damaged.

use std::fs;
use std::os::unix::fs::FileExt as _;

use crate::common::machines::Machines;
use crate::common::process::Process;
use crate::common::wait::wait_until;
use crate::common::writer::Observer;
use crate::common::{Ended, TestDir, refused};

const VALUE: &str = "a-value-to-damage";

/// Changes each copy of `text` in the first 256 KiB of a file.
fn damage(machines: &Machines, path: &str, text: &str) {
    let path = machines.place.path(path);
    let (bytes, file) =
        (fs::read(&path).unwrap(), fs::File::options().write(true).open(path).unwrap());
    let places = (0..256 << 10).zip(bytes.windows(text.len())).filter(|it| it.1 == text.as_bytes());
    assert_ne!(places.inspect(|(at, _)| file.write_all_at(b"#", *at).unwrap()).count(), 0);
}

#[test]
fn node_that_has_lost_an_entry_joins_again_only_if_it_may_and_a_quorum_confirms() {
    let machines = Machines::new("--transport tcp").with_probes();
    let nodes = machines.founders(|disk, site| {
        let mut command = machines.command(disk, site);
        command.env("QUORATE_CHECKPOINT_INTERVAL", "1h");
        Process::spawn(command)
    });
    machines.ok(&format!("kv put a/b k {VALUE}"));
    Observer::new(&machines.client()).whole(3);
    machines.ok("kv put a/b later v");
    Observer::new(&machines.client()).whole(3);
    wait_until(|| machines.place.path("a/STAGE").exists());
    drop(nodes);
    damage(&machines, "c/log/segment-0000000001", VALUE);
    fs::remove_file(machines.place.path("a/STAGE")).unwrap();
    for setting in ["QUORATE_NODE_REJOIN_IF_DAMAGED", "QUORATE_NODE_CREATE_IF_MISSING"] {
        let mut command = machines.command("c", 2);
        command.env(setting, "false");
        refused(&Ended::of(command), 3, &["the log is corrupt"]);
    }

    let (mut first, mut damaged) = (machines.start("a", 0), machines.start("c", 2));
    first.wait_for("STAGE is missing");
    damaged.wait_for("has a quorum without it");
    assert_eq!(machines.probe(2, "/readyz"), 503);
    assert!(!machines.place.path("c/damaged-1").exists());
    let _second = machines.start("b", 1);
    damaged.wait_for("damage_mended");
    damaged.wait_for("is ready");
    assert!(machines.place.path("c/damaged-1/MANIFEST").exists());
    assert_eq!(machines.ok("kv get a/b k"), VALUE);
}

#[test]
fn running_node_replaces_its_checkpoint_and_mends_its_log() {
    let machines = Machines::with_founders(1, "--transport tcp");
    let mut command = machines.command("a", 0);
    command.env("QUORATE_NODE_SCRUB_INTERVAL", "1s").env("QUORATE_CHECKPOINT_INTERVAL", "1s");
    let mut node = Process::spawn(command);
    node.wait_for("is ready");
    machines.ok(&format!("kv put a/b k {VALUE}"));
    let observer = Observer::new(&machines.client());
    observer
        .wait_for("a checkpoint", |told| (told.first()?.groups[0].checkpoint > 0).then_some(()));
    fs::remove_file(machines.place.path("a/checkpoint/g0.redb")).unwrap();
    node.wait_for("because of a corrupt checkpoint");
    node.wait_for("damage_mended");

    damage(&machines, "a/log/segment-0000000001", VALUE);
    wait_until(|| machines.place.path("a/damaged-1/log/segment-0000000001").exists());
    assert_eq!(machines.ok("kv get a/b k"), VALUE);
    node.kill();
    machines.place.ok("verify --config cluster/node/node.toml --data-dir a");
}

#[test]
fn node_that_has_set_its_data_aside_founds_no_cluster() {
    let machines = Machines::with_founders(1, "--transport tcp");
    fs::create_dir(machines.place.path("a")).unwrap();
    machines.place.write("a/DAMAGE", "the log is missing\n");
    machines.start("a", 0).wait_for("waits for a member of its cluster");
}

#[test]
fn single_node_that_has_lost_its_last_write_goes_on_only_after_a_recovery() {
    let place = TestDir::new();
    let run = |line: &str| {
        let mut command = place.bare();
        // No closing checkpoint may have the last write.
        command.args(line.split(' ')).env("QUORATE_CHECKPOINT_INTERVAL", "1h");
        Ended::of(command)
    };
    let segment = place.path("quorate-data/log/segment-0000000001");
    assert_eq!(run("kv put a/b k old").code, 0);
    let earlier = fs::read(&segment).unwrap();
    assert_eq!(run("kv put a/b k new").code, 0);
    fs::write(segment, earlier).unwrap();
    for line in ["verify", "kv get a/b k", "kv get a/b k", "driver switch --to raft"] {
        refused(&run(line), 3, &["the log ends with block"]);
    }
    assert_eq!(run("recover --survivor n1 --accept-data-loss").code, 0);
    assert_eq!(run("kv get a/b k").out, "old");
}
