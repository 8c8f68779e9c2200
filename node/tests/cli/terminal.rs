//! What a terminal gets: progress, and no control characters that others wrote.

use quorate_storage::shell_word;

use crate::common::installed::skips_without;
use crate::common::{Ended, TestDir};

const HOSTILE: &str = "a\x1b]0;TITLE\x07\u{9b}2J\nFORGED\tline";

/// Returns what a command writes to a terminal.
fn on_terminal(place: &TestDir, arguments: &str) -> String {
    let binary = shell_word(place.bare().get_program());
    let line = format!("stty cols 200; {binary} --data-dir data {arguments}");
    let mut script = place.bare_of("script");
    script.args(["-qec", &line, "/dev/null"]).env("TERM", "xterm");
    Ended::of(script).out
}

#[test]
fn names_and_values_are_escaped_on_a_terminal_and_exact_in_a_pipe() {
    if skips_without("script") {
        return;
    }
    let place = TestDir::new();
    let label = format!("l={HOSTILE}");
    let append = ["--status", HOSTILE, "--label", &label, "--type", HOSTILE];
    for arguments in [
        vec!["txn", "t/x", "put", HOSTILE, HOSTILE, "put", "k", HOSTILE],
        [&["events", "append", "t/x", HOSTILE, HOSTILE], &append[..]].concat(),
    ] {
        assert_eq!(place.run(&arguments).code, 0);
    }
    let bad = serde_json::json!({ "org": "t", "ns": "x", "op": HOSTILE, "key": "k" });
    place.write("bad", bad.to_string());
    for arguments in [
        "kv list t/x",
        "kv list t/x -o json",
        "kv get t/x k",
        "txn t/x get k",
        "export",
        "events list t/x",
        "events follow t/x --limit 1 --long",
        "import bad",
    ] {
        let shown = on_terminal(&place, arguments);
        assert!(shown.contains("]0;TITLE"), "{arguments}: {shown:?}");
        assert!(!shown.contains("\x1b]") && !shown.contains(['\x07', '\u{9b}']), "{shown:?}");
        // A single value keeps its lines.
        assert_eq!(shown.contains("\nFORGED"), arguments == "kv get t/x k", "{shown:?}");
    }
    assert_eq!(place.run(&["kv", "get", "t/x", "k"]).out, HOSTILE);
    assert!(place.run(&["kv", "list", "t/x"]).out.ends_with(&format!("k\t1\t{HOSTILE}\n")));
}

#[test]
fn message_escapes_control_characters_and_indents_further_lines() {
    let message = TestDir::new().run(&["import", HOSTILE]).err;
    assert!(
        message.starts_with("quorate: a\\u001b]0;TITLE\\u0007\\u009b2J\n  FORGED"),
        "{message}"
    );
}

#[test]
fn log_event_is_one_line() {
    let place = TestDir::new();
    let log = place.run_bare(&["-vv", "--data-dir", HOSTILE, "kv", "put", "t/x", "k", "v"]).err;
    assert!(log.contains("FORGED"), "{log}");
    assert!(!log.contains("\nFORGED") && !log.contains(['\x1b', '\x07']), "{log}");
}

#[test]
fn long_commands_show_progress_on_a_terminal_only() {
    if skips_without("script") {
        return;
    }
    let place = TestDir::new();
    assert_eq!(place.run(&["kv", "put", "t/x", "k", "v"]).code, 0);
    for (arguments, activity) in [
        ("export --out out", "exporting"),
        ("verify", "verifying"),
        ("backup backups", "backing up"),
        ("restore backups", "restoring"),
        ("namespace move t/x --to 0", "moving"),
    ] {
        let shown = on_terminal(&place, arguments);
        assert!(shown.contains(activity), "{arguments}: {shown:?}");
        let piped = place.run(&arguments.split(' ').collect::<Vec<_>>());
        assert!(!piped.err.contains(activity), "{arguments}: {}", piped.err);
    }
}
