//! `driver switch` converts a data directory, and the node continues with its data.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use serde_json::json;

use crate::common::process::{Cluster, free_addresses};
use crate::common::{Ended, TestDir, refused};

fn ok(place: &TestDir, arguments: &[&str]) -> Ended {
    let ended = place.run(arguments);
    assert_eq!(ended.code, 0, "{arguments:?}: {}", ended.err);
    ended
}

/// A stopped local node with two namespaces.
fn filled() -> TestDir {
    let place = TestDir::new();
    for (namespace, key, value) in [
        ("acme/cfg", "colour", "green"),
        ("acme/cfg", "colour", "blue"),
        ("acme/users", "7", "Ada"),
    ] {
        ok(&place, &["kv", "put", namespace, key, value]);
    }
    place
}

#[test]
fn revisions_continue_across_a_switch_to_raft_and_back() {
    let place = filled();
    let shown = ok(&place, &["driver", "show"]).out;
    assert!(shown.starts_with("driver       local\nnode         n1\n"), "{shown}");

    // Opening with another driver suggests the switch command.
    let other = place.run(&["--driver", "raft", "kv", "get", "acme/cfg", "colour"]);
    let data = place.data();
    let command = format!("`quorate driver switch --to raft --data-dir {}`", data.display());
    assert!(other.code == 3 && other.err.contains(&command), "{}", other.err);
    let shown = ok(&place, &["--driver", "raft", "driver", "show"]).out;
    assert!(shown.contains("configured   raft: `quorate driver switch --to raft`"), "{shown}");

    let switched = ok(&place, &["driver", "switch", "--to", "raft"]);
    let backup = place.path("data.before-switch-1");
    for part in [
        "driver       raft, one voter: n1 (it was local)\n",
        "namespaces   acme/cfg at revision 2, acme/users at revision 1\n",
        "positions    continue in epoch 2",
        &format!("backup       {}\n", backup.display()),
        "next         set `kind = \"raft\"` in [driver], start the node",
        "quorate member add n2=HOST:PORT",
    ] {
        assert!(switched.out.contains(part), "{part:?} in {}", switched.out);
    }
    assert!(switched.err.contains("creating a backup"), "{}", switched.err);
    let shown = ok(&place, &["driver", "show", "-o", "json"]).json();
    assert_eq!((&shown["driver"], &shown["configured"]), (&json!("raft"), &json!("local")));

    let raft = |arguments: &[&str]| ok(&place, &[&["--driver", "raft"], arguments].concat());
    raft(&["verify"]);
    assert_eq!(raft(&["kv", "get", "acme/cfg", "colour"]).out, "blue");
    assert_eq!(raft(&["kv", "put", "acme/cfg", "colour", "red"]).out, "3\n");

    let back = raft(&["driver", "switch", "--to", "local", "-o", "json"]).json();
    assert_eq!(back["groups"][0]["epoch"], 3);
    assert_eq!(back["voters"], json!([1]));
    assert_eq!(back["namespaces"][0], json!({ "namespace": "acme/cfg", "revision": 3, "keys": 1 }));
    assert_eq!(back["backup"], json!(place.path("data.before-switch-2").display().to_string()));
    ok(&place, &["verify"]);
    assert_eq!(ok(&place, &["kv", "put", "acme/cfg", "colour", "grey"]).out, "4\n");

    // The backup holds the state from before the switch.
    let mut command = place.bare();
    command.arg("--data-dir").arg(backup).args(["kv", "list", "acme/cfg"]);
    assert_eq!(Ended::of(command).out, "colour\t2\tblue\n");
}

#[test]
fn data_backup_and_import_state_are_private() {
    let place = filled();
    let line = "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"k\",\"text\":\"v\"}\n";
    let lines = place.write("lines.ndjson", line);
    ok(&place, &["import", lines.to_str().unwrap(), "--state", "state"]);
    ok(&place, &["driver", "switch", "--to", "raft"]);
    for directory in ["data", "data.before-switch-1", "state"] {
        let mode = fs::metadata(place.path(directory)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700, "{directory}");
    }
}

/// Writes a configuration for driver quorum without a network, using the genesis and key that
/// `init-cluster` creates for n1.
fn alone_as_validator(place: &TestDir) -> String {
    let nodes = "n1=127.0.0.1:7411,n2=127.0.0.1:7412";
    let made = ["--driver", "quorum", "init-cluster", "--from", "data", "--nodes", nodes];
    let made = ok(place, &[&made[..], &["--out", "made"]].concat());
    assert!(made.out.contains("quorate driver switch --to quorum --config"), "{}", made.out);
    let shown = ok(place, &["driver", "show", "-o", "json"]).json();
    let config = format!(
        "[node]\ncluster = {}\n[driver]\nkind = \"quorum\"\n[driver.quorum]\n\
         genesis_file = \"made/n1/genesis.toml\"\nkey_file = \"made/n1/validator.key\"\n",
        shown["cluster"]
    );
    place.write("quorum.toml", config).to_str().unwrap().to_owned()
}

#[test]
fn rules_without_keys_stop_a_switch_to_quorum_and_can_be_removed_after_a_restore() {
    let place = filled();
    ok(&place, &["access", "grant", "client", "*", "admin"]);
    ok(&place, &["backup", "store"]);
    let config = alone_as_validator(&place);
    let quorum = |arguments: &[&str]| place.run(&[&["--config", &config], arguments].concat());
    refused(&quorum(&["driver", "switch", "--to", "quorum"]), 2, &["access disable"]);

    let options = ["--config", &config, "--data-dir", "new"];
    let restored = |arguments: &[&str]| place.run_bare(&[&options, arguments].concat());
    let restore = restored(&["restore", "store", "--keep-identity"]);
    assert_eq!(restore.code, 0, "{}", restore.err);
    let put = || restored(&["kv", "put", "acme/cfg", "colour", "red"]);
    refused(&put(), 5, &["another driver", "access disable"]);
    assert_eq!(restored(&["access", "disable"]).code, 0);
    assert_eq!(put().code, 0);

    assert!(!restore.err.contains("access key"), "{}", restore.err);
    assert_eq!(restored(&["backup", "of-validator"]).code, 0);
    let again = place.run_bare(&["--data-dir", "again", "restore", "of-validator"]);
    assert!(again.code == 0 && again.err.contains("`quorate access key"), "{}", again.err);
}

#[test]
fn history_is_auditable_from_a_switch_to_quorum() {
    let place = filled();
    let config = alone_as_validator(&place);
    let quorum = |arguments: &[&str]| ok(&place, &[&["--config", &config], arguments].concat());
    let switched = quorum(&["driver", "switch", "--to", "quorum", "-o", "json"]).json();
    let left = &switched["groups"][0];
    quorum(&["verify"]);
    let empty = quorum(&["audit"]).out;
    assert!(empty.starts_with("nothing has been decided yet"), "{empty}");
    assert_eq!(quorum(&["audit", "--export", "e"]).out, empty);
    assert_eq!(place.ok("audit e --genesis made/genesis.toml"), empty);

    assert_eq!(quorum(&["kv", "get", "acme/cfg", "colour"]).out, "blue");
    assert_eq!(quorum(&["kv", "put", "acme/cfg", "colour", "red"]).out, "3\n");
    let audited = quorum(&["audit", "--export", "h", "-o", "json"]).json();
    let index = left["index"].as_u64().unwrap();
    assert_eq!(audited["first"].as_u64(), Some(index + 1), "{audited}");
    assert_eq!(audited["inherited"], left["history"]);
    let words = place.ok("audit h --genesis made/genesis.toml");
    let origin = format!("they continue from another driver's state at index {index}");
    assert!(words.contains(&origin), "{words}");
    let proved = quorum(&["kv", "get", "acme/cfg", "colour", "--proof", "p"]);
    assert_eq!(proved.code, 0);
    place.ok("audit p --genesis made/genesis.toml");

    let back = quorum(&["driver", "switch", "--to", "local", "-o", "json"]).json();
    assert_eq!((&back["groups"][0]["epoch"], &back["voters"]), (&json!(3), &json!([1])));
    ok(&place, &["verify"]);
    assert_eq!(ok(&place, &["kv", "put", "acme/cfg", "colour", "grey"]).out, "4\n");
}

#[test]
fn a_node_that_grew_to_a_cluster_founds_no_second_one_when_its_data_is_lost() {
    let place = filled();
    let addresses = free_addresses(2);
    let named = format!("n1={},n2={}", addresses[0], addresses[1]);
    ok(&place, &["init-cluster", "--from", "data", "--nodes", &named, "--out", "cluster"]);
    let cluster = Cluster { place, addresses };
    let config = cluster.node_toml(1);
    let switch = ["driver", "switch", "--to", "raft", "--config", config.to_str().unwrap()];
    let switched = cluster.place.run_bare(&switch);
    assert_eq!(switched.code, 0, "{}", switched.err);
    let mut one = cluster.serve(1);
    one.wait_for("is ready");
    let mut two = cluster.serve(2);
    two.wait_for("waits to be added");
    cluster.ok(&["member", "add", &format!("n2={}", cluster.addresses[1])]);
    assert_eq!(cluster.ok(&["kv", "get", "acme/cfg", "colour"]).out, "blue");

    one.kill();
    fs::remove_dir_all(cluster.place.data()).unwrap();
    let mut again = cluster.serve(1);
    again.wait_for("n1 has no data, and waits to be added");
}

#[test]
fn refused_switch_reports_the_cause_and_changes_nothing() {
    let place = filled();
    let refused = |arguments: &[&str], code: i32, parts: &[&str]| {
        let ended = place.run(&[&["driver", "switch"], arguments].concat());
        assert_eq!(ended.code, code, "{arguments:?}: {}", ended.err);
        for part in parts {
            assert!(ended.err.contains(part), "{part:?} in {}", ended.err);
        }
    };
    refused(
        &["--to", "paxos"],
        2,
        &["unknown driver \"paxos\"", "available drivers: local, quorum, raft"],
    );
    refused(&["--to", "local"], 2, &["has driver `local` already: nothing is to be done"]);
    refused(&[], 2, &["--to <NAME>"]);
    refused(&["--to", "raft", "--durability", "memory"], 2, &["durability is memory"]);
    let taken = place.write("taken", "x");
    let taken = taken.to_str().unwrap();
    refused(&["--to", "raft", "--backup", taken], 2, &[taken, "name another with `--backup`"]);

    let lock = File::open(place.data().join("LOCK")).unwrap();
    lock.try_lock().unwrap();
    refused(&["--to", "raft"], 3, &["is in use: stop the node that holds its LOCK"]);
    drop(lock);

    let other = place.write("n2.toml", "[node]\nid = 2\n");
    let other = other.to_str().unwrap();
    refused(&["--to", "raft", "--config", other], 3, &["belongs to node 1, not 2"]);
    let groups = place.write("groups.toml", "[shard]\ngroups = 4\n");
    let groups = groups.to_str().unwrap();
    refused(&["--to", "raft", "--config", groups], 3, &["configure groups = 1"]);

    let manifest = fs::read(place.data().join("MANIFEST")).unwrap();
    fs::write(place.data().join("MANIFEST"), b"nothing").unwrap();
    refused(&["--to", "raft"], 3, &["MANIFEST is corrupt", "restore it from a backup"]);
    fs::write(place.data().join("MANIFEST"), manifest).unwrap();

    let mut command = place.bare();
    command.args(["--data-dir", "nowhere", "driver", "switch", "--to", "raft"]);
    let nowhere = Ended::of(command);
    assert!(nowhere.code == 3 && nowhere.err.contains("not set up"), "{}", nowhere.err);
    let mut command = place.bare();
    command.args(["--data-dir", "nowhere", "driver", "show"]);
    let nowhere = Ended::of(command);
    assert!(nowhere.code == 3 && nowhere.err.contains("not set up"), "{}", nowhere.err);

    assert!(!place.path("data.before-switch-1").exists());
    ok(&place, &["verify"]);
}

#[test]
fn killed_switch_leaves_a_usable_directory() {
    let moments = [
        "data.before-switch-1",
        "data.before-switch-1/checkpoint",
        "data.before-switch-1/MANIFEST",
        "data/switched-1",
        "data/switched-1/log",
        "data/switched-1/log/segment-0000000001",
        "data/switched-1/checkpoint/g0.redb",
    ];
    for moment in moments {
        let place = filled();
        let mut command = place.command(["driver", "switch", "--to", "raft"]);
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        // Wait until the command reaches this step or exits.
        while !place.path(moment).exists() && child.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        let _ = child.kill();
        child.wait().unwrap();
        let driver = ok(&place, &["driver", "show", "-o", "json"]).json()["driver"].clone();
        let driver = driver.as_str().unwrap();
        ok(&place, &["--driver", driver, "verify"]);
        let listed = ok(&place, &["--driver", driver, "kv", "list", "acme/cfg"]);
        assert_eq!(listed.out, "colour\t2\tblue\n", "killed at {moment}");
        if driver == "local" {
            // Retry, with the partial backup still in place.
            ok(&place, &["driver", "switch", "--to", "raft"]);
        }
        let put = ok(&place, &["--driver", "raft", "kv", "put", "acme/cfg", "colour", "red"]);
        assert_eq!(put.out, "3\n", "killed at {moment}");
    }
}
