//! An import applies its lines in order and exactly once.

use std::fs;

use crate::common::imported::{revisions, sorted};
use crate::common::{TestDir, UNICODE};

#[test]
fn export_is_the_sorted_input() {
    let place = TestDir::new();
    let summary = place.import(UNICODE.as_ref(), &[]);
    assert_eq!(summary.code, 0, "{}", summary.err);
    let summary = summary.json();
    assert_eq!(summary["accepted"], 34_924);
    assert_eq!(summary["bad_lines"], 0);
    assert_eq!(summary["durability"], "disk");
    assert_eq!(summary["driver"], "local");

    let exported = place.export();
    assert!(exported == sorted(&fs::read_to_string(UNICODE).unwrap()), "export differs from sort");

    let again = TestDir::new();
    let file = again.write("exported.ndjson", &exported);
    assert_eq!(again.import(&file, &[]).code, 0);
    assert!(again.export() == exported, "export, import, export differs from export");
}

#[test]
fn finished_import_starts_over() {
    let place = TestDir::new();
    let line = "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"k\",\"text\":\"v\"}\n";
    let file = place.write("one.ndjson", line);
    for revision in 1..=3 {
        let summary = place.import(&file, &[]).json();
        assert_eq!((&summary["resumed"], &summary["accepted"]), (&false.into(), &1.into()));
        assert_eq!(revisions(&place, "o")["n"], revision);
    }
}

#[test]
fn bad_lines_are_reported_and_the_rest_is_imported() {
    let place = TestDir::new();
    let file = place.write(
        "mixed.ndjson",
        concat!(
            "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"a\",\"text\":\"1\"}\n",
            "not json\n",
            "\n",
            "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"b\",\"val\":\"/wA=\"}\n",
            "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"\",\"text\":\"\"}\n",
            "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"del\",\"key\":\"a\"}\n",
            "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"c\",\"text\":\"1\",\"val\":\"\"}",
        ),
    );
    let summary = place.import(&file, &[]);
    assert_eq!(summary.code, 1);
    let problems = summary.json()["problems"].clone();
    let problems: Vec<_> = problems.as_array().unwrap().iter().collect();
    let lines: Vec<_> = problems.iter().map(|problem| problem["line"].as_u64().unwrap()).collect();
    assert_eq!(lines, [2, 5, 7], "{problems:?}");
    assert!(summary.err.contains("mixed.ndjson:2:2: expected"), "{}", summary.err);
    assert!(summary.err.contains("mixed.ndjson:5: key is empty"), "{}", summary.err);
    assert!(summary.err.contains("mixed.ndjson:7: has both `val` and `text`"), "{}", summary.err);
    assert_eq!(
        place.export(),
        "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"b\",\"val\":\"/wA=\"}\n"
    );
}

#[test]
fn in_memory_import_warns_and_leaves_no_files() {
    let place = TestDir::new();
    let line = "{\"org\":\"o\",\"ns\":\"n\",\"op\":\"put\",\"key\":\"k\",\"text\":\"v\"}\n";
    let file = place.write("one.ndjson", line);
    let summary = place.import(&file, &["--durability", "memory"]);
    assert_eq!(summary.code, 0, "{}", summary.err);
    assert_eq!(summary.json()["durability"], "memory");
    assert!(summary.err.contains("durability is memory"), "{}", summary.err);
    assert!(!place.data().exists(), "a node in memory made a data directory");
}
