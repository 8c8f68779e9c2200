//! `quorate completions` and `quorate man`.

use std::fs;

use crate::common::{TestDir, refused};

#[test]
fn completions_and_manual_pages_describe_the_commands() {
    let place = TestDir::new();
    assert!(place.run_bare(&["completions", "bash"]).out.contains("--if-revision"));
    let page = place.run_bare(&["man", "kv", "put"]).out;
    assert!(page.contains(r"\-\-if\-revision") && page.contains(r"\-\-within"), "{page}");
    assert_eq!(place.run_bare(&["man", "--out", "man1"]).code, 0);
    assert_eq!(fs::read_to_string(place.path("man1/quorate-kv-put.1")).unwrap(), page);
    refused(&place.run_bare(&["man", "kv", "set"]), 2, &["unknown command `kv set`"]);
}
