//! A cluster goes from `examples/bank.rs` to `tests/programs/bank_with_fee.rs`, which has a new
//! field, a new command and a changed rule.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::processes::cluster;
use super::tellers::{Tellers, balances};
use crate::common::patient::patient;
use crate::common::process::{Cluster, Process};
use crate::common::wait::{wait_for_outcome, wait_until};
use crate::common::{Ended, TestDir, example, refused};

fn new_program(cluster: &Cluster) -> Command {
    cluster.place.bare_of(example("bank_with_fee"))
}

fn serve_new(cluster: &Cluster, node: u64) -> Process {
    Process::spawn(cluster.serve_through(new_program(cluster), node))
}

/// Runs the new program as a client.
fn run_new(cluster: &Cluster, line: &str) -> Ended {
    run_new_as(cluster, &cluster.client_toml(), line)
}

fn run_new_as(cluster: &Cluster, client_toml: &Path, line: &str) -> Ended {
    let mut command = patient(new_program(cluster));
    command.arg("--connect").arg(client_toml).args(line.split(' '));
    Ended::of(command)
}

/// Waits until a node refuses the new command for this reason. The node must never accept it.
#[track_caller]
fn freeze_is_refused(cluster: &Cluster, node: u64, code: i32, texts: &[&str]) {
    let client = cluster.client_of(&[node]);
    let freeze =
        |within: &str| run_new_as(cluster, &client, &format!("freeze ann --within {within}"));
    let has_texts = |ended: &Ended| texts.iter().all(|text| ended.err.contains(text));
    let is_final = |ended: &Ended| ended.code == 0 || ended.code == code && has_texts(ended);
    refused(&wait_for_outcome(freeze, is_final), code, texts);
}

fn upgrade_under_load(driver: &str, size: u64) {
    let cluster = cluster(size as usize, driver);
    let (mut nodes, tellers) = (cluster.serve_all(), Tellers::start(&cluster));
    let mut replace = |node: u64, start: &dyn Fn(&Cluster, u64) -> Process| {
        tellers.await_transfers();
        let process = &mut nodes[node as usize - 1];
        process.kill();
        *process = start(&cluster, node);
        process.wait_for("is ready");
    };
    // Until the switch, a node can return to the old program.
    replace(1, &serve_new);
    replace(1, &Cluster::serve);
    cluster.ok(&["backup", "old"]);
    (1..size).for_each(|node| replace(node, &serve_new));
    freeze_is_refused(&cluster, 1, 4, &["not active yet"]);
    let through_old =
        ["--connect".into(), cluster.client_of(&[size]), "type".into(), "list".into()];
    wait_until(|| {
        let mut list = cluster.place.bare();
        list.args(&through_old);
        Ended::of(list).out.contains("some members run another program")
    });
    freeze_is_refused(&cluster, size, 2, &["Freeze", "another version of the program"]);
    assert!(!balances(&cluster.client_toml()).contains_key("fees"));

    tellers.hurry_during(|| {
        replace(size, &serve_new);
        assert_eq!(run_new(&cluster, "freeze ann").code, 0);
    });
    tellers.await_transfers();
    let mut expected = tellers.stop();
    let (paid, fees) = (expected.values().sum::<i64>(), balances(&cluster.client_toml())["fees"]);
    assert!(0 < fees && fees < paid, "{fees} fees for {paid} transfers");
    expected.extend([("fees".into(), fees), ("mint".into(), -paid - fees)]);
    // No reply shows a fee, so only the values tell whether all nodes switched at one command.
    let compare = || {
        for node in 1..=size {
            assert_eq!(balances(&cluster.client_of(&[node])), expected, "n{node}");
        }
    };
    compare();

    // The log holds commands from before and after the switch.
    drop(nodes);
    let (code, log) = cluster.serve(1).end();
    assert!(code != 0 && log.contains("version 2"), "{log}");
    let _nodes: Vec<_> = (1..=size).map(|node| serve_new(&cluster, node)).collect();
    compare();
    refused(&run_new(&cluster, "transfer ann bob 0"), 1, &["ann is frozen"]);

    let embedded = |line: &str| {
        let mut command = new_program(&cluster);
        command.args(line.split(' '));
        Ended::of(command)
    };
    assert_eq!(embedded("restore old").code, 0);
    assert_eq!(embedded("freeze bob").code, 0);
    let restored = embedded("transfer mint ann 5").out;
    assert!(restored.starts_with(r#"{"ann": 5, "fees": 1, "mint": -"#), "{restored}");
    assert!(restored.contains("teller"), "{restored}");
}

#[test]
fn raft_nodes_switch_at_one_command() {
    upgrade_under_load("raft", 3);
}

#[test]
fn validators_switch_at_one_command() {
    upgrade_under_load("quorum", 4);
}

#[test]
fn validators_with_access_rules_switch_when_an_admin_says_so() {
    let cluster = Cluster::in_place(TestDir::of_example("bank"), 1, "quorum", &["--signed-frames"]);
    let nodes = cluster.serve_all();
    cluster.ok(&["transfer", "mint", "ann", "1"]);
    for principal in ["quorate-root", "client"] {
        let keygen = format!("access keygen cluster/client/{principal}.signing");
        fs::write(cluster.place.path(principal), cluster.place.ok(&keygen)).unwrap();
    }
    let config = fs::read_to_string(cluster.client_toml()).unwrap();
    let signing = "[client]\nsigning_key_file = \"client.signing\"\n";
    fs::write(cluster.client_toml(), config.replace("[client]\n", signing)).unwrap();
    for principal in ["quorate-root", "client"] {
        let public = fs::read_to_string(cluster.place.path(principal)).unwrap();
        cluster.ok(&["access", "key", principal, public.trim()]);
    }
    cluster.ok(&["access", "grant", "client", "*", "read,write,admin"]);
    drop(nodes);

    let _node = serve_new(&cluster, 1);
    assert_eq!(run_new(&cluster, "transfer mint ann 1").code, 0);
    freeze_is_refused(&cluster, 1, 4, &["not active yet"]);
    wait_until(|| run_new(&cluster, "status").out.contains("type activate"));
    assert_eq!(run_new(&cluster, "type activate bank").code, 0);
    assert_eq!(run_new(&cluster, "freeze ann").code, 0);
}
