//! Single keys from the command line.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Instant;

use crate::common::wait::PATIENCE;
use crate::common::{Ended, TestDir, refused};

#[test]
fn keys_are_put_read_listed_and_deleted() {
    let place = TestDir::new();
    let ok = |arguments: &[&str]| {
        let ended = place.run(arguments);
        assert_eq!(ended.code, 0, "{arguments:?}: {}", ended.err);
        ended
    };
    assert_eq!(ok(&["kv", "put", "acme/cfg", "colour", "green"]).out, "1\n");
    assert_eq!(ok(&["kv", "put", "acme/cfg", "count", "7"]).out, "2\n");
    assert_eq!(ok(&["kv", "put", "acme/cfg", "colour", "blue"]).out, "3\n");
    let got = ok(&["kv", "get", "acme/cfg", "colour"]);
    assert_eq!((got.out.as_str(), got.err.as_str()), ("blue", "revision 3, created at 1\n"));
    let got = ok(&["kv", "get", "acme/cfg", "colour", "-o", "json"]).json();
    assert_eq!(
        got,
        serde_json::json!({
            "key": "colour", "text": "blue", "revision": 3, "created": 1, "namespace_revision": 3
        })
    );
    assert_eq!(ok(&["kv", "list", "acme/cfg"]).out, "colour\t3\tblue\ncount\t2\t7\n");
    assert_eq!(ok(&["kv", "list", "acme/cfg", "--prefix", "cou"]).out, "count\t2\t7\n");
    assert_eq!(ok(&["kv", "list", "acme/cfg", "--limit", "1"]).out, "colour\t3\tblue\n");
    let json = ok(&["kv", "list", "acme/cfg", "-o", "json", "--limit", "1"]).json();
    assert_eq!(json["namespace_revision"], 3);
    assert_eq!(ok(&["kv", "del", "acme/cfg", "colour"]).out, "4\n");

    for arguments in [["kv", "get", "acme/cfg", "colour"], ["kv", "del", "acme/cfg", "colour"]] {
        let gone = place.run(&arguments);
        assert_eq!((gone.code, gone.out.as_str()), (1, ""), "{arguments:?}");
        assert_eq!(gone.err, "quorate: no key \"colour\" in acme/cfg\n");
    }
}

#[test]
fn prefix_delete_removes_more_keys_than_one_write_can() {
    let place = TestDir::new();
    let rows: String = (0..10_001).map(|number| format!("old{number}\n")).collect();
    let rows = place.write("rows.csv", format!("id\nolive\n{rows}"));
    assert_eq!(place.import(&rows, &["--into", "acme/cfg", "--key", "id"]).code, 0);
    let deleted = place.run(&["kv", "delete", "acme/cfg", "--prefix", "old", "-o", "json"]);
    assert_eq!(deleted.json()["removed"], 10_001);
    let left = place.run(&["kv", "list", "acme/cfg"]).out;
    assert!(left.starts_with("olive\t") && left.lines().count() == 1, "{left}");

    refused(&place.run(&["kv", "del", "acme/cfg"]), 2, &["<KEY>"]);
    refused(&place.run(&["kv", "del", "acme/cfg", "olive", "--prefix", "o"]), 2, &["--prefix"]);
}

#[test]
fn value_round_trips_byte_for_byte() {
    let place = TestDir::new();
    let mut child = place
        .command(["kv", "put", "acme/blob", "k", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"\xff\x00\n").unwrap();
    assert_eq!(Ended::from(child.wait_with_output().unwrap()).code, 0);
    let got = place.run(&["kv", "get", "acme/blob", "k", "-o", "json"]).json();
    assert_eq!(got["val"], "/wAK");
    let got = place.command(["kv", "get", "acme/blob", "k"]).output().unwrap();
    assert_eq!(got.stdout, b"\xff\x00\n");
}

/// Returns a test directory with existing data, so that no command logs its creation.
fn with_data_directory() -> TestDir {
    let place = TestDir::new();
    assert_eq!(place.run(&["kv", "put", "acme/other", "key", "value"]).code, 0);
    place
}

#[test]
fn broken_pipe_ends_a_command_silently_with_success() {
    let place = with_data_directory();
    for arguments in [
        &["kv", "put", "acme/cfg", "colour", "green"][..],
        &["kv", "get", "acme/cfg", "colour"],
        &["kv", "list", "acme/cfg"],
        &["export"],
        &["status"],
        &["verify"],
        &["config", "explain"],
    ] {
        let mut command = place.command(arguments);
        // The read end of the pipe is closed.
        command.stdout(std::io::pipe().unwrap().1);
        let ended = Ended::of(command);
        assert_eq!((ended.code, ended.err.as_str()), (0, ""), "{arguments:?}");
    }
}

#[test]
fn conditional_writes_check_their_condition() {
    let place = with_data_directory();
    let run = |arguments: &[&str]| {
        let ended = place.run(&[&["kv"], arguments].concat());
        (ended.code, ended.out, ended.err)
    };
    let done = |revision: u64| (0, format!("{revision}\n"), String::new());
    let refused = |words: &str| (1, String::new(), format!("quorate: {words}\n"));
    let put = |more: &[&str]| run(&[&["put", "acme/cfg", "colour", "green"], more].concat());
    let absent =
        "the condition does not hold, and nothing was changed: key \"colour\" does not exist";
    assert_eq!(put(&["--if-revision", "1"]), refused(absent));
    assert_eq!(put(&["--if-absent"]), done(1));
    let changed =
        "the condition does not hold, and nothing was changed: key \"colour\" is at revision 1";
    assert_eq!(put(&["--if-absent"]), refused(changed));
    assert_eq!(put(&["--if-revision", "7"]), refused(changed));
    let del = ["del", "acme/cfg", "colour", "--if-revision"];
    assert_eq!(run(&[&del[..], &["7"]].concat()), refused(changed));
    assert_eq!(run(&[&del[..], &["1"]].concat()), done(2));
}

#[test]
fn key_expires_after_its_time_to_live() {
    let place = TestDir::new();
    let put = place.run(&["kv", "put", "acme/cfg", "colour", "green", "--ttl", "1ms"]);
    assert_eq!(put.code, 0, "{}", put.err);
    let until = Instant::now() + PATIENCE;
    while place.run(&["kv", "get", "acme/cfg", "colour"]).code == 0 {
        assert!(Instant::now() < until, "the key did not expire");
        // Log time advances with decisions.
        place.run(&["kv", "put", "acme/cfg", "other", "value"]);
    }
    let kept = place.run(&["kv", "put", "acme/cfg", "colour", "green", "--ttl", "0s"]);
    assert!(kept.code == 2 && kept.err.contains("--ttl"), "{}", kept.err);
}

#[test]
fn raising_the_limit_unblocks_a_full_state() {
    let place = TestDir::new();
    let ok = |arguments: &[&str]| {
        let ended = place.run(arguments);
        assert_eq!(ended.code, 0, "{arguments:?}: {}", ended.err);
        ended
    };
    ok(&["kv", "put", "acme/cfg", "colour", "red"]);
    let held = ok(&["kv", "limit", "-o", "json"]).json();
    assert_eq!((&held["group"], &held["bytes_max"]), (&0.into(), &(2_u64 << 30).into()));
    let held = held["bytes"].to_string();
    assert_eq!(ok(&["kv", "limit", &held]).out, format!("g0 holds {held} of {held} bytes\n"));

    let long = "x".repeat(5000);
    let put = ["kv", "put", "acme/cfg", "long", &long];
    let full = place.run(&put);
    let advice = "state is full: it may hold";
    assert!(full.code == 1 && full.err.contains(advice), "{}: {}", full.code, full.err);
    let less = place.run(&["kv", "limit", "1"]);
    assert!(less.code == 1 && less.err.contains("at most 1 are allowed"), "{}", less.err);
    ok(&["kv", "limit", "100000"]);
    ok(&put);
    // Replaying the log must reproduce the refusals.
    ok(&["verify"]);
}
