//! Printed advice can be followed, and printed commands work when pasted into a shell.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::{Signal, geteuid};

use crate::common::process::{Cluster, Process, free_addresses, through};
use crate::common::{Ended, TestDir, refused};

/// Returns a command that runs a line beginning with `quorate` in a shell.
fn pasted(place: &TestDir, line: &str) -> Command {
    let arguments = line.trim().strip_prefix("quorate ").expect("a quorate command");
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("exec \"$0\" {arguments}"));
    through(shell, &place.bare())
}

#[track_caller]
fn run(place: &TestDir, line: &str, code: i32) -> Ended {
    let ended = Ended::of(pasted(place, line));
    assert_eq!(ended.code, code, "{line}: {ended:?}");
    ended
}

#[track_caller]
fn assert_mentions(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

/// Returns the command in backticks that begins with `start`.
#[track_caller]
fn suggested<'a>(message: &'a str, start: &str) -> &'a str {
    let found = message.split('`').find(|part| part.starts_with(start));
    found.unwrap_or_else(|| panic!("no `{start}` in: {message}"))
}

/// Returns the command line that grows a cluster of two nodes from a directory.
fn grow_from(directory: &str) -> String {
    let addresses = free_addresses(2);
    let nodes = format!("n1={},n2={}", addresses[0], addresses[1]);
    format!("quorate init-cluster --from {directory} --nodes {nodes} --out \"Ada's cluster\"")
}

/// Runs the steps that `init-cluster --from` prints, and checks that the key `k` is preserved.
fn grow_as_printed(place: &TestDir, directory: &str) {
    let steps = run(place, &grow_from(directory), 0).out;
    assert_mentions(&steps, "member add");
    let mut nodes = Vec::new();
    for line in steps.lines().filter(|line| line.starts_with("   quorate ")) {
        if line.contains(" serve ") {
            let mut node = Process::spawn(pasted(place, line));
            node.wait_for("listens on");
            nodes.push(node);
        } else if !line.ends_with(" status") {
            run(place, line, 0);
        }
    }
    let get = "quorate --connect \"Ada's cluster/client/client.toml\" kv get o/n k";
    assert_eq!(run(place, get, 0).out, "v");
}

fn stop(node: Process) {
    node.signal(Signal::TERM);
    node.end();
}

#[test]
fn growing_from_one_replica_is_refused_until_it_is_switched() {
    let cluster = Cluster::new(2, "raft");
    let nodes = cluster.serve_all();
    cluster.ok(&["kv", "put", "o/n", "k", "v"]);
    nodes.into_iter().for_each(stop);
    let place = &cluster.place;
    let refused = run(place, &grow_from("cluster/n2/data"), 2).err;
    assert_mentions(&refused, "members n1, n2");
    assert!(!place.path("Ada's cluster").exists());
    run(place, suggested(&refused, "quorate driver switch"), 0);
    grow_as_printed(place, "cluster/n2/data");
}

#[test]
fn growing_from_a_single_raft_node_needs_no_switch() {
    let place = TestDir::new();
    run(&place, "quorate --driver raft kv put o/n k v", 0);
    grow_as_printed(&place, "quorate-data");
}

#[test]
fn growing_from_a_node_that_never_joined_is_refused() {
    let cluster = Cluster::new(2, "raft");
    let mut node = cluster.serve(1);
    node.wait_for("listens on");
    stop(node);
    assert_mentions(&run(&cluster.place, &grow_from("cluster/n1/data"), 2).err, "never joined");
}

#[test]
fn directory_of_a_validator_asks_for_its_configuration() {
    let Cluster { place, .. } = Cluster::new(1, "quorum");
    let config = "--config cluster/n1/node.toml";
    run(&place, &format!("quorate {config} kv put o/n k v"), 0);
    for command in ["verify", "driver switch --to local"] {
        let refused = run(&place, &format!("quorate {command} --data-dir cluster/n1/data"), 3);
        assert_mentions(&refused.err, "--config");
    }
    let refused = run(&place, &grow_from("cluster/n1/data"), 2).err;
    run(&place, &format!("{} {config}", suggested(&refused, "quorate driver switch")), 0);
    run(&place, &grow_from("cluster/n1/data"), 0);
}

#[test]
fn verify_and_switch_read_node_groups_and_driver_from_the_directory() {
    let place = TestDir::new();
    let config = "node.id = 7\nshard.groups = 2\ndriver.kind = 'raft'\nlog.segment_bytes = 8388608";
    place.write("n7.toml", config);
    run(&place, "quorate --config n7.toml kv put o/n k v", 0);
    let report = run(&place, "quorate verify -o json", 0).json();
    assert_eq!(report["groups"].as_array().unwrap().len(), 2);
    run(&place, "quorate verify --driver local", 3);
    assert_mentions(&run(&place, "quorate export", 3).err, "--config");
    run(&place, "quorate driver switch --to local", 0);
    assert_eq!(run(&place, "quorate --config n7.toml --driver local kv get o/n k", 0).out, "v");
}

#[test]
fn suggested_switch_quotes_the_directory() {
    let place = TestDir::new();
    run(&place, "quorate --data-dir 'my data' kv put o/n k v", 0);
    let get = "quorate --data-dir 'my data' --driver raft kv get o/n k";
    run(&place, suggested(&run(&place, get, 3).err, "quorate driver switch"), 0);
    assert_eq!(run(&place, get, 0).out, "v");
}

#[test]
fn new_data_directory_is_logged_once() {
    let place = TestDir::new();
    let put = "quorate kv put o/n k v";
    assert_mentions(&run(&place, put, 0).err, "new, empty data directory at ./quorate-data");
    assert_eq!(run(&place, put, 0).err, "");
}

#[test]
fn protocol_max_outside_of_the_proposed_versions_is_refused_before_any_write() {
    let place = TestDir::new();
    for version in [1, 5, 99] {
        place.write("held.toml", format!("node.protocol_max = {version}"));
        let refused = run(&place, "quorate --config held.toml kv put o/n k v", 2);
        assert_mentions(&refused.err, "unset it on all nodes");
    }
    place.write("held.toml", "node.protocol_max = 6");
    run(&place, "quorate --config held.toml kv put o/n k v", 0);
    assert_mentions(&run(&place, "quorate status", 0).out, "protocol     6");
}

#[test]
fn no_create_refuses_a_missing_or_empty_directory_and_writes_nothing() {
    let place = TestDir::new();
    place.write("node.toml", "node.create_if_missing = false");
    fs::create_dir(place.path("empty")).unwrap();
    for option in ["--no-create", "--config node.toml"] {
        for directory in ["missing", "empty"] {
            let put = format!("quorate {option} --data-dir {directory} kv put o/n k v");
            assert_mentions(&run(&place, &put, 3).err, "mounted");
        }
    }
    run(&place, "quorate dev --no-create --dir missing", 3);
    assert!(!place.path("missing").exists());
    assert_eq!(fs::read_dir(place.path("empty")).unwrap().count(), 0);

    run(&place, "quorate --no-create --durability memory kv put o/n k v", 0);
    run(&place, "quorate kv put o/n k v", 0);
    run(&place, "quorate --no-create kv put o/n k v", 0);
}

#[test]
fn unrelated_variables_are_ignored_and_misspelt_settings_refused() {
    let place = TestDir::new();
    let unrelated = ["VERSION", "HOME", "UID", "LOG", "LOG_LEVEL", "NODE_NAME", "IMAGE"];
    let misspelt = ["DATADIR", "NODE_DATA_DRI", "DRIVER", "DRIVER_RAFT_ELECTION_TIMEOUT"];
    for (names, code) in [(&unrelated[..], 0), (&misspelt[..], 2)] {
        for name in names {
            let variable = format!("QUORATE_{name}");
            let mut check = place.command(["config", "check"]);
            check.env(&variable, "1");
            let ended = Ended::of(check);
            assert_eq!(ended.code, code, "{variable}: {}", ended.err);
            assert_mentions(&ended.err, &variable);
        }
    }
}

#[test]
fn import_names_the_state_option_if_it_cannot_keep_its_progress() {
    let place = TestDir::new();
    place.write("lines", r#"{"org":"o","ns":"n","op":"put","key":"k","text":"v"}"#);
    fs::create_dir(place.path("quorate-data")).unwrap();
    // Unlike a missing permission, a file in the way stops root as well.
    place.write("quorate-data/imports", "");
    assert_mentions(&run(&place, "quorate import lines", 3).err, "--state");
    run(&place, "quorate import lines --state progress", 0);
}

#[test]
fn cluster_that_tolerates_no_failure_gets_a_warning() {
    for (options, warns) in [
        ("--nodes n1=a:1,n2=b:1", true),
        ("--nodes n1=a:1,n2=b:1 --driver quorum --fault-model crash", true),
        ("--nodes n1=a:1,n2=b:1,n3=c:1", false),
        ("--nodes n1=a:1 --driver local", false),
    ] {
        let made = run(&TestDir::new(), &format!("quorate init-cluster --out c {options}"), 0);
        assert_eq!(made.err.contains("tolerates no failure"), warns, "{options}: {}", made.err);
    }
}

#[test]
fn differing_founders_are_reported_with_the_name_of_the_setting() {
    let cluster = Cluster::new(3, "raft");
    let mut other = cluster.serve_command(2);
    other.env("QUORATE_NODE_FOUNDERS", "[1, 2]");
    let _other = Process::spawn(other);
    assert_mentions(&cluster.serve(1).wait_for("is configured with"), "`node.founders`");
}

#[test]
fn suggested_command_gives_a_service_its_directory() {
    const SERVICE: u32 = 65_534;
    if !geteuid().is_root() {
        quorate_conformance::skip("only root can run a command as another user");
        return;
    }
    let place = TestDir::new();
    fs::set_permissions(place.path(""), fs::Permissions::from_mode(0o755)).unwrap();
    let program = place.copy_binary();
    run(&place, "quorate --data-dir 'of root' kv put o/n k v", 0);
    std::os::unix::fs::symlink("of root", place.path("link")).unwrap();
    for (directory, tool) in [("not yet/there", "install "), ("link", "chown ")] {
        let put = || {
            let mut put = Command::new(&program);
            put.args(["kv", "put", "o/n", "k", "v", "--data-dir", directory]);
            put.env_clear().current_dir(place.path("")).uid(SERVICE);
            Ended::of(put)
        };
        let mut shell = Command::new("sh");
        shell.current_dir(place.path("")).args(["-c", suggested(&put().err, tool)]);
        assert!(shell.status().unwrap().success());
        let ended = put();
        assert_eq!(ended.code, 0, "{}", ended.err);
    }
}

#[test]
fn address_in_place_of_the_client_file_is_explained() {
    let place = TestDir::new();
    for address in ["127.0.0.1:7410", "localhost", "http://localhost/"] {
        let status = place.run_bare(&["--connect", address, "status"]);
        refused(&status, 2, &["--credential", "client/client.toml"]);
    }
}

#[test]
fn recover_has_the_option_that_it_advises_and_explains_the_timeline() {
    let cluster = Cluster::new(1, "raft");
    cluster.close(cluster.serve_all());
    let recover = |copy| {
        let words =
            "recover --config cluster/n1/node.toml --survivor n1 --accept-data-loss --backup";
        cluster.place.run_bare(&words.split(' ').chain([copy]).collect::<Vec<_>>())
    };
    refused(&recover("cluster/cluster.toml/copy"), 2, &["`--backup`", "A new timeline begins"]);
    let recovered = recover("copy");
    assert!(recovered.out.contains("backups need a new location"), "{}", recovered.err);
    assert!(cluster.place.path("copy/MANIFEST").exists());
}
