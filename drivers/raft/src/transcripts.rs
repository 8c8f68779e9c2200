//! Reaction-by-step tests in the style of etcd's data-driven tests: `tests/transcripts/*.txt`.
//!
//! A file lists commands, with their expected output after `----`. Regenerate the output with
//! `QUORATE_REWRITE=1 cargo test -p quorate-driver-raft transcripts`, and review the diff before
//! you commit it.

mod group;

use std::fs;
use std::path::Path;

pub(crate) use self::group::Group;

#[test]
fn transcripts_match() {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts");
    let rewrite = std::env::var_os("QUORATE_REWRITE").is_some();
    let mut paths: Vec<_> =
        fs::read_dir(&files).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "no transcripts in {}", files.display());
    for path in paths {
        let expected = fs::read_to_string(&path).unwrap();
        let actual = run(&expected);
        if rewrite {
            fs::write(&path, actual).unwrap();
        } else if actual != expected {
            let line = expected
                .lines()
                .zip(actual.lines())
                .position(|(expected, actual)| expected != actual);
            let line = line.unwrap_or_else(|| expected.lines().count().min(actual.lines().count()));
            panic!(
                "{}:{}: expected {:?}, got {:?}",
                path.display(),
                line + 1,
                expected.lines().nth(line),
                actual.lines().nth(line)
            );
        }
    }
}

/// A follower that stays awake beside a sleeping leader starts an election.
#[test]
fn followers_sleep_wherever_the_last_write_falls_between_heartbeats() {
    for ticks_before_write in 0..4 {
        let mut group = Group::default();
        let ticks = format!("tick n1 {ticks_before_write}");
        for command in ["group 3", "elect n1", &ticks, "propose n1 a", "stabilize-quietly"] {
            group.command(command);
        }
        for _ in 0..20 {
            ["tick n1 1", "stabilize-quietly"].into_iter().for_each(|line| group.command(line));
        }
        group.take_events();
        ["tick n1 40", "tick n2 40", "tick n3 40"].into_iter().for_each(|line| group.command(line));
        assert_eq!(group.take_events(), [""; 0], "write after {ticks_before_write} ticks");
    }
}

#[test]
fn sleeping_leader_reports_only_unreachable_peers_as_silent() {
    let mut group = Group::default();
    ["group 3", "elect n1", "stabilize-quietly"].into_iter().for_each(|line| group.command(line));
    for _ in 0..20 {
        ["tick n1 1", "stabilize-quietly"].into_iter().for_each(|line| group.command(line));
    }
    ["tick n1 40", "lost n1 n3"].into_iter().for_each(|line| group.command(line));
    group.take_events();
    group.command("status n1");
    let status = group.take_events().concat();
    let peers: Vec<_> = status.lines().skip(1).map(str::trim).collect();
    assert_eq!(peers, ["n2 matched=1", "n3 matched=1 has not responded for an election timeout"]);
}

/// The leader n1 cannot reach n2, and is asked to remove itself, which would leave a group that
/// needs n2. It may blame n2 only once it has led for an election timeout.
#[test]
fn new_leader_waits_for_a_voter_before_it_calls_it_unreachable() {
    let mut group = Group::default();
    ["group 3", "cut n1 n2", "elect n1"].into_iter().for_each(|line| group.command(line));
    // Lets `ticks` pass, requests the removal, and returns whether the answer blames n2.
    let mut is_refused = |ticks| {
        for _ in 0..ticks {
            ["tick n1 1", "stabilize-quietly"].into_iter().for_each(|line| group.command(line));
        }
        group.take_events();
        group.command("remove n1 n1");
        group.take_events().concat().contains("start n2 first")
    };
    // Ask right after the election, and again after more than an election timeout.
    assert_eq!([0, 20].map(&mut is_refused), [false, true]);
}

/// Runs the commands, and returns the file with their actual output.
fn run(file: &str) -> String {
    let mut group = Group::default();
    let mut output = String::new();
    let mut lines = file.lines().peekable();
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with('#') {
            output.push_str(line);
            output.push('\n');
            continue;
        }
        let mut commands = vec![line];
        commands.extend(lines.by_ref().take_while(|line| *line != "----"));
        while lines.next_if(|line| !line.is_empty()).is_some() {}
        for command in commands {
            output.push_str(command);
            output.push('\n');
            group.command(command);
        }
        output.push_str("----\n");
        for event in group.take_events() {
            output.push_str(&event);
            output.push('\n');
        }
    }
    output
}

#[test]
fn sleeping_leader_reports_a_peer_that_lost_its_disk() {
    let mut group = Group::default();
    ["group 3", "elect n1", "stabilize-quietly"].into_iter().for_each(|line| group.command(line));
    for _ in 0..20 {
        ["tick n1 1", "stabilize-quietly"].into_iter().for_each(|line| group.command(line));
    }
    for line in ["crash n2", "lose-disk n2", "start n2", "stabilize-quietly", "tick n1 40"] {
        group.command(line);
    }
    group.take_events();
    group.command("status n1");
    let status = group.take_events().concat();
    assert!(status.contains("is not using its original data directory"), "{status}");
}
