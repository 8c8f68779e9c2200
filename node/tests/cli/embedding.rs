//! The steps of "Several nodes" in `docs/embedding.md` work as the page prints them.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use crate::common::process::Process;
use crate::common::{TestDir, example};

const PAGE: &str = include_str!("../../../docs/embedding.md");
const PROGRAM: &str = include_str!("../programs/tasks.rs");

const STAND_INS: &str = r#"
cargo() {
    case $1 in
        build) mkdir -p target/debug; ln -s "$PROGRAM" target/debug/tasks ;;
        *) return 2 ;;
    esac
}
# Kills the script and its nodes when the test closes the input, also by failing or being killed.
exec 3<&0 </dev/null
( { read -r _ <&3; kill -s KILL -- -$$; } >/dev/null 2>&1 & )
set -eux
"#;

/// Returns the code blocks of the section that are in `language`.
fn blocks(language: &str) -> Vec<&'static str> {
    let (_, rest) = PAGE.split_once("\n## Several nodes\n").unwrap();
    let (section, _) = rest.split_once("\n## ").unwrap();
    let fenced = section.split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

#[test]
fn page_shows_the_program_that_is_tested() {
    let (_comment, code) = PROGRAM.split_once("\n\n").unwrap();
    assert_eq!(blocks("rust,no_run"), [code]);
}

#[test]
fn three_processes_print_what_the_page_says() {
    let (commands, place) = (blocks("sh").concat(), TestDir::new());
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{STAND_INS}{commands}")).current_dir(place.path(""));
    shell.env("PROGRAM", example("tasks")).stdin(Stdio::piped()).process_group(0);
    let (code, trace) = Process::spawn_into(File::create(place.path("out")).unwrap(), shell).end();
    let read = |name: &str| fs::read_to_string(place.path(name)).unwrap_or_default();
    let (out, logs) = (read("out"), ["n1.log", "n2.log", "n3.log"].map(read));
    assert_eq!(code, 0, "{trace}\n{out}\n{logs:#?}");

    // An ellipsis stands for text that differs between runs.
    let expected = commands.lines().filter_map(|line| line.split_once("# prints "));
    let mut rest = &*out;
    for text in expected.flat_map(|(_, text)| text.split('…')) {
        rest = rest.split_once(text).unwrap_or_else(|| panic!("no {text:?} in:\n{out}")).1;
    }
}
