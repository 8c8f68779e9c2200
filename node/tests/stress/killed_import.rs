//! An import that is killed and resumed applies each line exactly once.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use quorate_conformance::budget;

use crate::common::imported::{revisions, sorted};
use crate::common::{TestDir, UNICODE};

/// Starts an import and kills it when it has read `percent` of the file. Returns `false` if the
/// import reached the end of the file before it died.
fn interrupt_import(place: &TestDir, percent: u64, more: &[&str]) -> bool {
    let mut child = place
        .command(["import", "--rate", "20000", UNICODE, "--report-every", "16"])
        .args(more)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut reached = 0;
    // Reads on after the kill, because the import may be ahead of this thread.
    for line in BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap) {
        let Some((head, _)) = line.split_once(" % of the file") else { continue };
        reached = head.rsplit(' ').next().unwrap().parse().unwrap();
        if reached >= percent {
            child.kill().unwrap();
        }
    }
    let ended = child.wait().unwrap();
    assert!(reached >= percent, "the import ended at {reached} %: {ended}");
    let is_in_time = reached < 99;
    assert!(!(is_in_time && ended.success()), "the import succeeded at {reached} %");
    is_in_time
}

#[test]
fn killed_at_random_and_resumed_nothing_is_lost_or_applied_twice() {
    let input = fs::read_to_string(UNICODE).unwrap();
    // Every line is a key of its own, so each namespace changes once for each of its lines.
    let mut expected = BTreeMap::new();
    for line in input.lines() {
        *expected.entry(line.split('"').nth(7).unwrap().to_string()).or_insert(0) += 1;
    }

    let seed = std::env::var("QUORATE_TEST_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or_else(|| fastrand::u64(..));
    println!("QUORATE_TEST_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let mut kills: Vec<_> = (0..budget(3, 5, 50)).map(|_| random.u64(1..85)).collect();
    kills.sort_unstable();
    // A completed import starts over and applies every line again. So an attempt in which a kill
    // came too late, as it may on a busy machine, shows nothing.
    let place = std::iter::repeat_with(TestDir::new)
        .take(10)
        .find(|place| kills.iter().all(|&percent| interrupt_import(place, percent, &[])))
        .expect("in every attempt, a kill came too late");
    let resumed = place.import(UNICODE.as_ref(), &[]);
    assert_eq!(resumed.code, 0, "seed {seed}: {}", resumed.err);
    let summary = resumed.json();
    assert_eq!(summary["resumed"], true, "seed {seed}: {summary}");
    assert_ne!(summary["already"], 0, "seed {seed}: {summary}");
    assert!(place.export() == sorted(&input), "seed {seed}: export differs from sort");
    assert_eq!(revisions(&place, "unicode"), expected, "seed {seed}: applied twice or lost");
}

#[test]
fn resumed_import_applies_no_line_again_after_its_namespace_has_moved() {
    let input = fs::read_to_string(UNICODE).unwrap();
    // Half of the file is in this namespace.
    let lines = input.lines().filter(|line| line.split('"').nth(7) == Some("Lo")).count();
    let config = ["--config", "node.toml"];
    let interrupt_and_move = |place: &TestDir, (percent, group)| {
        let is_in_time = interrupt_import(place, percent, &config);
        let words = [&["namespace", "move", "unicode/Lo", "--to", group], &config[..]].concat();
        assert_eq!(place.run(&words).code, 0);
        is_in_time
    };
    let moves = [(15, "g1"), (40, "g0")];
    let place = std::iter::repeat_with(TestDir::new)
        .take(10)
        .inspect(|place| drop(place.write("node.toml", "shard.added_groups = 1")))
        .find(|place| moves.into_iter().all(|step| interrupt_and_move(place, step)))
        .expect("in every attempt, a kill came too late");
    let resumed = place.import(UNICODE.as_ref(), &config);
    assert_eq!(resumed.code, 0, "{}", resumed.err);
    let put = ["kv", "put", "unicode/Lo", "last", "", "-o", "json"];
    assert_eq!(place.run(&[&put[..], &config].concat()).json()["revision"], lines + 1);
}
