//! Checks comments and pages for the rules of STYLE.md that a program can check.

use std::fs;
use std::path::Path;

use crate::root;

const COLUMNS_MAX: usize = 100;

/// Phrases that hide the actor, or stand for one of the field's terms.
const PHRASES: &[&str] =
    &["whoever", "somebody", "the one who", "lived through", "put in force", "own words"];

/// Calls `check` with each line of prose, and returns the locations of those that fail.
fn violations(directory: &Path, check: &dyn Fn(&str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        if name.starts_with('.') || name == "target" {
            continue;
        }
        if path.is_dir() {
            found.extend(violations(&path, check));
        } else if name.ends_with(".rs") || name.ends_with(".md") {
            let mut in_code_block = false;
            for (number, line) in (1..).zip(fs::read_to_string(&path).unwrap().lines()) {
                let text = line.trim_start();
                in_code_block ^= text.starts_with("```");
                let is_prose =
                    if name.ends_with(".rs") { text.starts_with("//") } else { !in_code_block };
                if is_prose && !check(line) {
                    found.push(format!("{}:{number}", path.display()));
                }
            }
        }
    }
    found
}

#[track_caller]
fn assert_all_lines(check: &dyn Fn(&str) -> bool) {
    let found = violations(root(), check);
    assert!(found.is_empty(), "see STYLE.md:\n{}", found.join("\n"));
}

#[test]
fn lines_outside_of_tables_fit_in_100_columns() {
    assert_all_lines(&|line| line.ends_with('|') || line.chars().count() <= COLUMNS_MAX);
}

#[test]
fn prose_uses_the_vocabulary() {
    assert_all_lines(&|line| {
        let line = line.to_lowercase();
        !PHRASES.iter().any(|phrase| line.contains(phrase))
    });
}

#[test]
fn manual_uses_the_words_that_operators_search_for() {
    let words = ["mend", "mends", "mended", "damage", "room", "consent"];
    let found = violations(&root().join("docs"), &|line| {
        // Names of settings, files and problems are in backticks, and keep their form.
        let prose = line.split('`').step_by(2).collect::<String>().to_lowercase();
        !prose.split_whitespace().any(|it| words.contains(&it.trim_matches(['.', ',', ';', '*'])))
    });
    assert!(found.is_empty(), "see STYLE.md:\n{}", found.join("\n"));
}

/// Returns whether a line of code compares a protocol version with a number, or names an old one.
fn names_a_protocol_version(line: &str) -> bool {
    let line = line.replace("()", "");
    let words = Vec::from_iter(line.split_whitespace());
    let is_comparison = |it: &[&str]| {
        let number = it[2].trim_start_matches("Some(");
        it[0].ends_with("protocol")
            && ["<", "<=", ">", ">=", "=="].contains(&it[1])
            && number.starts_with(|first: char| first.is_ascii_digit())
    };
    words.windows(3).any(is_comparison)
        || line.contains("ProtocolVersion::V")
        || line.contains("FROM_PROTOCOL")
}

#[test]
fn only_the_legacy_modules_know_old_protocol_versions() {
    for line in ["if context.protocol() >= 6 {", "it.protocol < Some(5)", "ProtocolVersion::V4"] {
        assert!(names_a_protocol_version(line), "{line}");
    }
    let is_exempt = |path: &Path| {
        let names = ["target", "tests", "sim", "fuzz", "legacy.rs", "scenarios.rs", "testing.rs"];
        names.iter().any(|name| path.ends_with(name)) || path.ends_with(".git")
    };
    let (mut pending, mut found) = (vec![root().to_owned()], Vec::new());
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
            pending.extend(entries.filter(|path| !is_exempt(path)));
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let product = text.lines().take_while(|line| *line != "mod tests {");
            let code = product.filter(|line| !line.trim_start().starts_with("//"));
            let lines = code.filter(|line| names_a_protocol_version(line));
            found.extend(lines.map(|line| format!("{}: {line}", path.display())));
        }
    }
    assert!(found.is_empty(), "name the rule in `legacy.rs`:\n{}", found.join("\n"));
}

#[test]
fn index_lists_every_decision_under_its_title() {
    let directory = root().join("docs/decisions");
    let index = fs::read_to_string(directory.join("README.md")).unwrap().replace("\n  ", " ");
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        let page = fs::read_to_string(entry.path()).unwrap();
        let heading = page.lines().next().and_then(|line| line.strip_prefix("# "));
        if let Some((number, title)) = heading.and_then(|it| it.split_once(": ")) {
            let item = format!("- [{number}]({name}) {title}");
            assert!(number == "0000" || index.contains(&item), "the index lacks {item}");
        }
    }
}
