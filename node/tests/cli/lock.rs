//! Commands under a lock of the cluster.

use std::process::Command;

use rustix::process::Signal;
use rustix::system::uname;

use crate::common::process::{Cluster, Process, through};
use crate::common::{Ended, TestDir};

fn under_lock<'a>(more: &[&'a str], script: &'a str) -> Vec<&'a str> {
    let fixed = ["lock", "run", "acme/jobs", "nightly"];
    [&fixed[..], more, &["--", "sh", "-c", script]].concat()
}

#[test]
fn tokens_increase_and_exit_status_is_reported() {
    let place = TestDir::new();
    let token = |ended: &Ended| ended.out.trim().parse::<u64>().unwrap();
    let first = place.run(&under_lock(&[], "echo $FENCING_TOKEN"));
    let second = place.run(&under_lock(&[], "echo $FENCING_TOKEN"));
    assert!(token(&first) < token(&second), "{}{}", first.out, second.out);
    let failed = place.run(&under_lock(&[], "exit 7"));
    assert_eq!((failed.code, failed.err.as_str()), (7, ""));
    let missing = place.run(&["lock", "run", "acme/jobs", "nightly", "--", "./is-not-there"]);
    assert_eq!(missing.code, 127, "{}", missing.err);
    assert!(missing.err.contains("cannot run ./is-not-there"), "{}", missing.err);
    assert_eq!(place.run(&["lock", "show", "acme/jobs"]).out, "", "all locks were released");
}

#[test]
fn signals_reach_all_children_and_none_outlives_the_lock() {
    let loops = "while :; do sleep 0.1; done";
    let ignores_hup = format!("sh -c 'trap \"\" HUP; echo runs >&2; {loops}' & wait");
    let traps_int = format!("trap 'exit 3' INT; echo runs >&2; {loops}");
    for (script, signal, status) in [(ignores_hup, Signal::HUP, 129), (traps_int, Signal::INT, 3)] {
        let place = TestDir::new();
        let mut holder = Process::spawn(place.command(under_lock(&["--ttl", "10s"], &script)));
        holder.wait_for("runs");
        holder.signal(signal);
        // A surviving child would keep standard error open.
        let (code, log) = holder.end();
        assert_eq!(code, status, "{log}");
    }
}

#[test]
fn service_in_a_shell_keeps_the_lock_for_its_shutdown_until_a_second_signal() {
    // The shutdown takes longer than a fifth of the TTL, and then hangs.
    let service = "trap \"sleep 3; echo has flushed >&2\" TERM; echo runs >&2";
    let script = format!("sh -c '{service}; while :; do sleep 0.1; done' & wait");
    let place = TestDir::new();
    let mut holder = Process::spawn(place.command(under_lock(&["--ttl", "10s"], &script)));
    for line in ["runs", "has flushed"] {
        holder.wait_for(line);
        holder.signal(Signal::TERM);
    }
    let (code, log) = holder.end();
    assert_eq!(code, 143, "{log}");
}

#[test]
fn hangup_ends_the_command_except_under_nohup() {
    if !cfg!(target_os = "linux") {
        quorate_conformance::skip("whether a signal is ignored is read on Linux only");
        return;
    }
    let script = "trap 'exit 3' HUP; echo runs >&2; while :; do sleep 0.1; done";
    for (is_nohup, status) in [(false, 3), (true, 143)] {
        let place = TestDir::new();
        let command = place.command(under_lock(&[], script));
        let mut holder = Process::spawn(match is_nohup {
            true => through(Command::new("nohup"), &command),
            false => command,
        });
        holder.wait_for("runs");
        holder.signal(Signal::HUP);
        if is_nohup {
            holder.signal(Signal::TERM);
        }
        let (code, log) = holder.end();
        assert_eq!(code, status, "{log}");
    }
}

#[test]
fn a_command_may_open_as_many_files_as_without_a_lock() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let _nodes = cluster.serve_all();
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -Sn 200 && exec \"$0\" \"$@\""]);
    let ended = Ended::of(through(limited, &cluster.command(&under_lock(&[], "ulimit -Sn"))));
    assert_eq!((ended.code, ended.out.as_str()), (0, "200\n"), "{}", ended.err);
}

#[test]
fn lock_is_held_until_signalled_children_exit() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let _nodes = cluster.serve_all();
    let (quorate, client) = (env!("CARGO_BIN_EXE_quorate"), cluster.client_toml());
    let shows = format!("{quorate} --connect {} lock show acme/jobs", client.display());
    let child =
        format!("trap '{shows} >&2; exit' TERM; echo runs >&2; while :; do sleep 0.1; done");
    let script = format!("sh -c \"{child}\" & wait");
    let mut holder = Process::spawn(cluster.command(&under_lock(&["--ttl", "50s"], &script)));
    holder.wait_for("runs");
    holder.signal(Signal::TERM);
    holder.wait_for("nightly\t");
    let (code, log) = holder.end();
    assert_eq!(code, 143, "{log}");
    assert_eq!(cluster.ok(&["lock", "show", "acme/jobs"]).out, "");
}

#[test]
fn one_command_of_a_cluster_runs_at_a_time_and_ends_when_the_lock_is_lost() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let nodes = cluster.serve_all();
    // The script runs until SIGTERM.
    let script =
        "trap 'echo is told >&2; exit 0' TERM; echo holds >&2; while :; do sleep 0.1; done";
    let mut holder = Process::spawn(cluster.command(&under_lock(&["--ttl", "20s"], script)));
    holder.wait_for("holds");
    let refused = cluster.run(&under_lock(&["--wait", "0s"], "echo runs too"));
    assert_eq!((refused.code, refused.out.as_str()), (124, ""), "{}", refused.err);
    let says = format!("process {} on {}: sh", holder.id(), uname().nodename().to_string_lossy());
    assert!(refused.err.contains(&format!("lock is held by {says}, for")), "{}", refused.err);
    assert!(cluster.ok(&["lock", "show", "acme/jobs"]).out.starts_with("nightly\t"));
    // The node resumes in time to report that the lock never expired.
    nodes[0].signal(Signal::STOP);
    holder.wait_for("is told");
    nodes[0].signal(Signal::CONT);
    let (code, log) = holder.end();
    assert_eq!(code, 124, "{log}");
}

#[test]
fn an_operator_releases_a_lock_by_its_token() {
    let cluster = Cluster::new(1, "raft").with_patient_client();
    let _nodes = cluster.serve_all();
    let script = "echo $FENCING_TOKEN >&2; while :; do sleep 0.1; done";
    let mut holder = Process::spawn(cluster.command(&under_lock(&["--ttl", "20s"], script)));
    let token = holder.next("a token", |line| line.parse::<u64>().ok());
    let release = |token: u64| {
        cluster.run(&["lock", "release", "acme/jobs", "nightly", "--token", &token.to_string()])
    };
    let refused = release(token + 1);
    assert_eq!(refused.code, 1, "{}", refused.err);
    assert!(refused.err.contains("nightly is not held with token"), "{}", refused.err);
    assert_eq!(release(token).code, 0);
    let (code, log) = holder.end();
    assert_eq!(code, 124, "{log}");
}
