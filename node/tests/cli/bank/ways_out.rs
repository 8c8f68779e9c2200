//! An operator deals with the mistakes of `tests/programs/bank_with_mistakes.rs`.

use super::processes::ann_has;
use super::tellers::{Tellers, balances};
use crate::common::process::{Cluster, Process};
use crate::common::wait::{PATIENCE, wait_until};
use crate::common::writer::Observer;
use crate::common::{Ended, TestDir, refused};

const TRAP: [&str; 4] = ["transfer", "mint", "trap", "1"];

fn cluster(size: u64, driver: &str) -> Cluster {
    let place = TestDir::of_example("bank_with_mistakes");
    Cluster::in_place(place, size as usize, driver, &[]).with_patient_client()
}

fn serve(cluster: &Cluster, node: u64, mistake: &str) -> Process {
    let mut command = cluster.serve_command(node);
    command.env("MISTAKE", mistake);
    Process::spawn(command)
}

/// Serves the only node, which makes no checkpoint when it falls idle.
fn serve_without_checkpoints(cluster: &Cluster, mistake: &str) -> Process {
    let mut command = cluster.serve_command(1);
    command.env("MISTAKE", mistake).env("QUORATE_CHECKPOINT_INTERVAL", "24h");
    Process::spawn(command)
}

/// Runs a command on the machine of a node.
fn at(cluster: &Cluster, node: u64, line: &str) -> Ended {
    let mut command = cluster.place.bare();
    command
        .args(line.split(' '))
        .arg("--config")
        .arg(cluster.node_toml(node))
        .env("MISTAKE", "panic");
    Ended::of(command)
}

fn pay_ann(cluster: &Cluster) -> String {
    wait_until(|| cluster.run(&["status", "--within", "60s"]).code == 0);
    cluster.ok(&["transfer", "mint", "ann", "1"]).out
}

fn position_in(cause: &str) -> Option<String> {
    Some(cause.split_once("panics at ")?.1.split_once(':')?.0.to_owned())
}

/// Waits until all nodes have halted, and returns the position.
fn halted_at(nodes: &mut [Process]) -> String {
    let position = |line: &String| position_in(line.split_once("has the problem group_halted")?.1);
    let mut positions: Vec<_> = nodes.iter_mut().map(|it| it.first("a halt", position)).collect();
    positions.remove(0)
}

fn skip(cluster: &Cluster, node: u64, position: &str) {
    let skipped = at(cluster, node, &format!("skip {position} --within {PATIENCE:?}"));
    assert_eq!(skipped.code, 0, "{skipped:?}");
}

fn skip_a_command(driver: &str, size: u64, approvals: u64) {
    let cluster = cluster(size, driver);
    let mut nodes: Vec<_> = (1..=size).map(|node| serve(&cluster, node, "panic")).collect();
    assert_eq!(pay_ann(&cluster), ann_has(1));
    cluster.ok(&["backup", "saved"]);
    let failed = cluster.run(&TRAP);
    assert!(failed.code != 0 && failed.err.contains("halted"), "{failed:?}");
    let position = halted_at(&mut nodes);
    nodes[0].first("the message", |line| line.contains("says: the trap is sprung").then_some(()));
    let words = ["`bank`", "acme/accounts", &position, "log has the message"];
    cluster.run_until(&["status"], |status| {
        status.code != 0 && words.iter().all(|it| status.out.contains(it))
    });
    refused(&at(&cluster, 1, "skip g0/1/1.7"), 1, &["nothing panics at"]);

    // The skip needs every member, and each remembers that it has never completed the command.
    if size > 1 {
        nodes[1].kill();
        cluster.run_until(&["status"], |status| status.out.contains("n2 has not reported"));
        nodes[1] = serve(&cluster, 2, "panic");
        halted_at(&mut nodes);
    }
    (1..=approvals).for_each(|node| skip(&cluster, node, &position));
    assert_eq!(pay_ann(&cluster), ann_has(2));
    cluster.ok(&["backup", "saved"]);

    // A corrected program agrees.
    drop(nodes);
    let nodes = cluster.serve_all();
    assert_eq!(pay_ann(&cluster), ann_has(3));
    cluster.close(nodes);
    cluster.place.ok("backup verify saved");
    cluster.place.ok("restore saved");
    assert_eq!(cluster.place.ok("transfer mint ann 1"), ann_has(3));
}

#[test]
fn custom_driver_outvotes_a_wrong_node_and_repairs_only_where_it_can() {
    let cluster = cluster(3, "primary");
    let mut nodes = vec![serve(&cluster, 1, ""), serve(&cluster, 2, "")];
    let wrong = serve(&cluster, 3, "reply");
    pay_ann(&cluster);
    wait_until(|| cluster.run(&["compare"]).code == 0);
    cluster.run(&TRAP);
    let (code, said) = wrong.end();
    assert!(code != 0 && said.contains("majority"), "{said}");
    let repaired = at(&cluster, 3, "repair");
    assert_eq!(repaired.code, 0, "{repaired:?}");
    nodes.push(serve(&cluster, 3, ""));
    nodes[0].kill();
    refused(&at(&cluster, 1, "repair --group 0"), 3, &["the primary", "nothing was changed"]);
    nodes[0] = serve(&cluster, 1, "");
    assert_eq!(pay_ann(&cluster), "{\"ann\": 2, \"mint\": -3, \"trap\": 1}\n");
    wait_until(|| cluster.run(&["compare"]).code == 0);
}

#[test]
fn single_node_skips_a_command_that_panics() {
    skip_a_command("local", 1, 1);
}

#[test]
fn embedded_node_names_its_panic_and_skips_it_at_its_next_start() {
    let cluster = cluster(1, "local");
    at(&cluster, 1, &TRAP.join(" "));
    let status = at(&cluster, 1, "status").err;
    let advice = status.split('`').find_map(|it| it.strip_prefix("bank skip ")).expect(&status);
    skip(&cluster, 1, advice);
    assert_eq!(at(&cluster, 1, "transfer mint ann 1").out, ann_has(1));
}

#[test]
fn raft_nodes_skip_a_command_that_panics() {
    skip_a_command("raft", 3, 1);
}

#[test]
fn validators_skip_a_command_once_each_operator_approves() {
    skip_a_command("quorum", 4, 4);
}

#[test]
fn deadline_that_panics_is_skipped_and_its_value_can_be_removed() {
    let cluster = cluster(3, "raft");
    let mut nodes = cluster.serve_all();
    cluster.run(&["transfer", "mint", "closing", "1"]);
    skip(&cluster, 2, &halted_at(&mut nodes));
    assert_eq!(pay_ann(&cluster), "{\"ann\": 1, \"closing\": 1, \"mint\": -2}\n");
    cluster.ok(&["type", "remove", "bank", "acme/accounts"]);
    assert_eq!(pay_ann(&cluster), ann_has(1));
}

#[test]
fn acknowledged_command_is_skipped_only_in_a_new_timeline() {
    let cluster = cluster(1, "raft");
    // After a checkpoint, the next start would not apply the commands again.
    let node = serve_without_checkpoints(&cluster, "");
    for _ in 0..2 {
        cluster.ok(&TRAP);
        pay_ann(&cluster);
    }
    drop(node);
    let mut nodes = [serve_without_checkpoints(&cluster, "panic")];
    let skip = format!("skip {}", halted_at(&mut nodes));
    refused(&at(&cluster, 1, &skip), 1, &["may have completed", "--accept-data-loss"]);
    drop(nodes);
    let second = position_in(&at(&cluster, 1, &format!("{skip} --accept-data-loss")).err).unwrap();
    let skipped = at(&cluster, 1, &format!("{skip} {second} --accept-data-loss"));
    assert_eq!(skipped.code, 0, "{skipped:?}");
    assert_eq!(at(&cluster, 1, "transfer mint ann 1").out, ann_has(3));
}

#[test]
fn no_member_joins_while_the_log_has_a_skipped_step() {
    let cluster = cluster(1, "raft");
    let mut nodes = [serve_without_checkpoints(&cluster, "panic")];
    cluster.ok(&["transfer", "mint", "unstorable", "1"]);
    cluster.run(&TRAP);
    skip(&cluster, 1, &halted_at(&mut nodes));
    nodes[0].wait_for("value_not_storable");
    let add = ["member", "add", "n2=127.0.0.1:1"];
    refused(
        &cluster.run_until(&add, |it| it.code != 4 || it.err.contains("skipped step")),
        4,
        &["skipped step"],
    );
}

#[test]
fn repaired_voter_helps_to_remove_the_value_that_prevents_its_snapshot() {
    let cluster = cluster(2, "raft");
    let (mut correct, mut odd) = (cluster.serve(1), serve(&cluster, 2, "reply"));
    pay_ann(&cluster);
    cluster.ok(&["transfer", "mint", "unstorable", "1"]);
    cluster.run(&TRAP);
    odd.wait_for("none has a majority");
    drop(odd);
    assert_eq!(at(&cluster, 2, "repair").code, 0);
    let mut repaired = cluster.serve(2);
    correct.wait_for("value_not_storable");
    cluster.ok(&["type", "remove", "bank", "acme/accounts"]);
    repaired.wait_for("is ready");
    assert_eq!(pay_ann(&cluster), ann_has(1));
}

#[test]
fn repair_of_the_last_state_can_be_undone() {
    let cluster = cluster(1, "raft");
    let nodes = cluster.serve_all();
    pay_ann(&cluster);
    cluster.close(nodes);
    refused(&at(&cluster, 1, "repair --undo"), 3, &["no repair waits"]);
    refused(&at(&cluster, 1, "repair --group g0"), 3, &["only voter", "nothing was changed"]);
    // Release 0.1.2 did not ask the driver first.
    let data = cluster.place.path("cluster/n1/data");
    let repair = || quorate_host::repair(&data, Some(quorate::GroupId::new(0)));
    repair().unwrap();
    assert!(repair().unwrap_err().to_string().contains("already set aside"));
    assert!(at(&cluster, 1, "serve").err.contains("repair --undo"));
    assert_eq!(at(&cluster, 1, "repair --undo").code, 0);
    let _nodes = cluster.serve_all();
    assert_eq!(pay_ann(&cluster), ann_has(2));
}

#[test]
fn nodes_of_different_builds_do_not_compare_their_values() {
    let cluster = cluster(3, "raft");
    // Write the file from another process. A child of this one could inherit the open file, which
    // could then not be executed.
    let (other, mut append) = (cluster.place.copy_binary(), std::process::Command::new("sh"));
    assert!(append.args(["-c", "echo >> \"$0\""]).arg(&other).status().unwrap().success());
    let mut odd = cluster.place.bare_of(other);
    odd.args(cluster.serve_command(1).get_args()).env("MISTAKE", "value");
    let _nodes = [Process::spawn(odd), cluster.serve(2), cluster.serve(3)];
    pay_ann(&cluster);
    cluster.ok(&TRAP);
    cluster.run_until(&["compare"], |compared| compared.out.contains("another build"));
}

fn repair_under_load(driver: &str, size: u64, mistake: &str) {
    let cluster = cluster(size, driver);
    let serve = |node| {
        let mut command = cluster.serve_command(node);
        command.envs((node == 1).then_some(("MISTAKE", mistake)));
        // A validator's snapshot waits for the next checkpoint.
        command.envs((driver == "quorum").then_some(("QUORATE_CHECKPOINT_INTERVAL", "2s")));
        Process::spawn(command)
    };
    let (mut odd, _others) = (serve(1), Vec::from_iter((2..=size).map(serve)));
    let (observer, tellers) = (Observer::new(&cluster.client_toml()), Tellers::start(&cluster));
    if driver == "raft" {
        cluster.ok(&["member", "transfer", "n1"]);
    }
    tellers.await_transfers();
    let correct = cluster.client_of(&[2]);
    tellers.hurry_during(|| drop(Ended::of(cluster.command_of(&correct, &TRAP))));
    if mistake == "value" {
        let compared = Ended::of(cluster.command_of(&correct, &["compare"]));
        assert!(compared.code == 1 && compared.out.contains("acme/accounts"), "{compared:?}");
    }
    odd.wait_for("repair");
    drop(odd);
    tellers.await_transfers();
    let repaired = at(&cluster, 1, "repair --group g0");
    assert_eq!(repaired.code, 0, "{repaired:?}");
    let mut repaired = serve(1);
    repaired.wait_for("is ready");
    tellers.await_transfers();

    let mut expected = tellers.stop();
    expected.insert("trap".into(), 1);
    expected.insert("mint".into(), -expected.values().sum::<i64>());
    assert_eq!(balances(&cluster.client_of(&[1])), expected);
    observer.same_history(size as usize);
    assert_eq!(cluster.ok(&["compare"]).out, "g0\tequal on all members\n");
}

#[test]
fn odd_leader_is_repaired_while_the_others_serve() {
    for mistake in ["reply", "value", "panic"] {
        repair_under_load("raft", 3, mistake);
    }
}

#[test]
fn odd_validator_is_repaired_while_the_others_serve() {
    for mistake in ["reply", "value"] {
        repair_under_load("quorum", 4, mistake);
    }
}
