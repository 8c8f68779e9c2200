//! The steps of "Several nodes" in `docs/embedding.md` work as the page prints them.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use crate::common::process::{Process, free_addresses, through};
use crate::common::{TestDir, example};

const PAGE: &str = include_str!("../../../docs/embedding.md");
const PROGRAM: &str = include_str!("../programs/tasks.rs");
const ADDRESSES: [&str; 3] = ["127.0.0.1:7411", "127.0.0.1:7412", "127.0.0.1:7413"];

/// `through` appends the path of the binary `quorate`, which becomes `$0`.
const STAND_INS: &str = r#"
BINARY=$0
# The default timeouts are too short on an overloaded machine.
quorate() { "$BINARY" --within 2m "$@"; }
cargo() {
    case $1 in
        build) mkdir -p target/debug; ln -s "$PROGRAM" target/debug/tasks ;;
        install) ;;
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
    let addresses = free_addresses(ADDRESSES.len());
    let localize = |text: &str| {
        let pairs = ADDRESSES.iter().zip(&addresses);
        pairs.fold(text.to_owned(), |text, (shown, free)| text.replace(*shown, free))
    };
    let commands = blocks("sh").concat();
    let unmapped = ADDRESSES.iter().fold(commands.clone(), |text, shown| text.replace(*shown, ""));
    assert!(!unmapped.contains(':'), "unmapped address in:\n{unmapped}");

    let place = TestDir::new();
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{STAND_INS}{}", localize(&commands)));
    let mut shell = through(shell, &place.bare());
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

    // The first block is the manifest, with which `.ci/pages` compiles the program.
    let (shown, written) = (localize(blocks("toml")[1]), read("cluster/n1/node.toml"));
    for line in shown.lines() {
        assert!(written.lines().any(|it| it == line), "no {line:?} in:\n{written}");
    }
}
