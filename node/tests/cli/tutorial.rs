//! The code of `docs/tutorial.md` is compiled, and its commands work.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process_group};

use crate::common::installed::skips_without;
use crate::common::process::{Process, through};
use crate::common::turns::take_turn;
use crate::common::{TestDir, example};

const PAGE: &str = include_str!("../../../docs/tutorial.md");

/// The files that compile the code of the page.
const SOURCES: [&str; 3] = [
    include_str!("bank.rs"),
    include_str!("../../../examples/bank.rs"),
    include_str!("../../../examples/bank_v2.rs"),
];

/// Each `cargo build` yields the next version of the bank. `dev` chooses free ports.
const STAND_INS: &str = r#"
next=$0
cargo() { mkdir -p target/debug; rm -f target/debug/bank; cp "$next" target/debug/bank; next=$V2; }
first_node() { sed -n 's/.* n1 serves //p' dev.log | tail -n 1; }
set -eux
"#;

fn blocks(language: &str) -> Vec<&'static str> {
    let fenced = PAGE.split("```").skip(1).step_by(2);
    fenced.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

#[test]
fn every_rust_block_is_compiled() {
    assert_eq!(blocks("rust").len(), PAGE.matches("```rust").count());
    for block in blocks("rust") {
        assert!(SOURCES.iter().any(|source| source.contains(block)), "in no source:\n{block}");
    }
}

/// Kills a script with the programs that it has started in the background.
struct Group(Pid);

impl Drop for Group {
    fn drop(&mut self) {
        // The group is empty if the script has succeeded.
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

#[test]
fn commands_print_what_the_page_says() {
    if skips_without("curl") {
        return;
    }
    let (mut script, mut expected) = (STAND_INS.to_owned(), Vec::new());
    for line in blocks("sh").concat().lines() {
        let line = line.replace(" --base-port 7410", "");
        let line = line.replace("http://127.0.0.1:7410", "$(first_node)");
        assert!(!line.contains("7410") && !line.contains("://"), "unmapped address in: {line}");
        if let Some((command, message)) = line.split_once("# fails with ") {
            script += &format!("if {command} 2>&1; then false; fi\n");
            expected.push(format!("bank: {message}"));
        } else {
            script += &format!("{line}\n");
            expected.extend(line.split_once("# prints ").map(|(_, text)| text.to_owned()));
        }
    }
    // The default timeouts are too short on an overloaded machine.
    for call in ["\nbank ", "if bank ", "until bank "] {
        script = script.replace(call, &format!("{call}--within 2m "));
    }
    take_turn();
    let place = TestDir::of_example("bank");
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(script.replace("\nbank ", "\necho next step >&2; bank "));
    let mut shell = through(shell, &place.bare());
    shell.env("V2", example("bank_v2")).env("no_proxy", "*").process_group(0);
    shell.env("QUORATE_LOG_SEGMENT_BYTES", (8 << 20).to_string());
    let mut shell = Process::spawn_into(File::create(place.path("out")).unwrap(), shell);
    let _group = Group(Pid::from_raw(shell.id().try_into().unwrap()).unwrap());
    // Each step has its own timeout.
    while shell.says("next step") {}
    let (code, trace) = shell.end();
    let out = fs::read_to_string(place.path("out")).unwrap();
    let log = fs::read_to_string(place.path("dev.log")).unwrap_or_default();
    assert_eq!(code, 0, "{trace}\n{out}\n{log}");
    let mut rest = &*out;
    for text in expected {
        rest = rest.split_once(&text).unwrap_or_else(|| panic!("no {text} in:\n{rest}")).1;
    }
}
