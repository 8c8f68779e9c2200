//! An application's binary is the `quorate` command. `bank.rs` covers replicated types.

use std::fs;

use rustix::process::Signal;

use crate::common::process::{Cluster, Process};
use crate::common::wait::wait_until;
use crate::common::{TestDir, refused};

#[test]
fn help_version_and_advice_name_the_application() {
    let place = TestDir::of_example("counter");
    let version = place.ok("--version");
    let ours = env!("CARGO_PKG_VERSION");
    assert_eq!(version, format!("counter 7.1 (quorate {ours}, protocol versions 1 to 7)\n"));
    let help = place.ok("--help");
    assert!(help.starts_with("Counts frames\n") && help.contains("Commands:\n  next "), "{help}");
    assert!(place.ok("dev --help").contains("  counter dev --nodes 3"));
    assert!(place.ok("completions bash").contains("counter,next)"));
    assert!(place.ok("man next").contains("Print the next number"));
    let steps = place.ok("init-cluster --nodes n1=127.0.0.1:1 --driver local --out cluster");
    assert!(steps.contains("   counter serve --config") && !steps.contains("quorate "), "{steps}");
    let ended = place.run_bare(&["member", "list"]);
    refused(&ended, 2, &["counter: `counter member` needs a running cluster"]);
}

#[test]
fn low_level_machine_gets_the_commands_for_stored_data() {
    let place = TestDir::of_example("counter");
    assert_eq!(place.ok("next"), "1 node=true client=false json=false\n");
    assert_eq!(place.ok("next -o json"), "2 node=true client=false json=true\n");
    for line in ["status", "verify", "rehearse", "backup saved", "driver switch --to raft"] {
        place.ok(line);
    }
    assert!(place.ok("--driver raft next").starts_with("3 "));
    place.ok("restore saved --data-dir restored");
    assert!(place.ok("--data-dir restored next").starts_with("3 "));
    refused(&place.run_bare(&["kv", "put", "o/n", "k", "v"]), 2, &["its own state machine"]);
}

#[test]
fn task_runs_from_when_its_node_serves_until_before_it_closes() {
    let cluster = Cluster::in_place(TestDir::of_example("counter"), 2, "raft", &[]);
    let cluster = cluster.with_patient_client();
    let mut first = cluster.serve(1);
    first.wait_for("n1 is waiting");
    let mut second = cluster.serve_command(2);
    second.env("COUNTER_TASK", "return");
    let mut second = Process::spawn(second);
    assert_eq!(first.wait_for("task begins"), "task begins, ready");
    // Both nodes are needed, so the second one has outlived its task.
    second.wait_for("task ends");
    assert_eq!(cluster.ok(&["next"]).out, "1 node=false client=true json=false\n");

    // Frames of the store must not reach the counter.
    cluster.place.write("lines", r#"{"org":"o","ns":"n","op":"put","key":"k","text":"v"}"#);
    assert_ne!(cluster.run(&["import", "lines"]).code, 0);
    assert!(cluster.ok(&["next"]).out.starts_with("2 "));
    cluster.ok(&["backup", "saved"]);

    first.signal(Signal::TERM);
    let (code, log) = first.end();
    assert!(code == 0 && log.contains("task ends, open=true"), "{log}");
}

#[test]
fn failed_task_shuts_its_node_down() {
    let cluster = Cluster::in_place(TestDir::of_example("counter"), 1, "local", &[]);
    for (how, cause) in [("fail", "planned failure"), ("panic", "planned panic")] {
        let mut serve = cluster.serve_command(1);
        serve.env("COUNTER_TASK", how);
        let (code, log) = Process::spawn(serve).end();
        assert!(code == 4 && log.contains("n1 is closed"), "{log}");
        let last = log.lines().last().unwrap();
        assert!(last.starts_with("counter: a task failed: ") && last.contains(cause), "{log}");
    }
}

#[test]
fn job_of_a_failed_worker_returns_at_its_deadline() {
    let cluster = Cluster::in_place(TestDir::of_example("job_queue"), 3, "raft", &[]);
    let cluster = cluster.with_patient_client();
    let _nodes = cluster.serve_all();
    // `ls` fails for a missing file, and names it.
    let mut failing = Process::spawn(cluster.command(&["work", "ls", "1000"]));
    cluster.ok(&["push", "first"]);
    failing.wait_for("first");
    failing.kill();

    let _working = Process::spawn(cluster.command(&["work", "mkdir", "600000"]));
    wait_until(|| cluster.place.path("first").exists());
    cluster.ok(&["push", "second"]);
    wait_until(|| cluster.place.path("second").exists());
}

#[test]
fn examples_keep_their_size() {
    for (name, lines_max) in [("bank", 45), ("job_queue", 100), ("task_service", 160)] {
        let file = format!("{}/../examples/{name}.rs", env!("CARGO_MANIFEST_DIR"));
        let text = fs::read_to_string(file).unwrap();
        let is_head =
            |line: &&str| line.is_empty() || line.starts_with("//!") || line.starts_with("use ");
        let lines = text.lines().skip_while(is_head).count();
        assert!(lines <= lines_max, "{name} has {lines} lines after its imports");
    }
}
