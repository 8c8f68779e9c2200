//! Commands that get an answer from a cluster however slow it is.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::Ended;
use super::wait::{PATIENCE, poll};

/// Parts of the errors with which Raft ends an admin request after an election or its timeout.
const INTERRUPTIONS: [&str; 5] = [
    "has become the leader instead",
    "not finished: ",
    "did not answer at",
    "retry later",
    " reachable; start ",
];

/// Adds a generous `--within` to a command that has no subcommand yet.
pub(crate) fn patient(mut command: Command) -> Command {
    command.arg(format!("--within={PATIENCE:?}"));
    command
}

/// Gives each client in the directory of a cluster enough time for its first contact.
pub(crate) fn make_clients_patient(cluster: &Path) {
    let patient = format!("[client]\nconnect_within = \"{PATIENCE:?}\"\n");
    for entry in fs::read_dir(cluster).unwrap() {
        let file = entry.unwrap().path().join("client.toml");
        if let Ok(config) = fs::read_to_string(&file) {
            fs::write(file, config.replace("[client]\n", &patient)).unwrap();
        }
    }
}

/// Runs a command that must succeed. Like an operator, it repeats an interrupted `member` command.
#[track_caller]
pub(crate) fn succeed(mut command: Command) -> Ended {
    let has = |word: &str| command.get_args().any(|argument| argument == word);
    let (is_admin, is_removal) = (has("member"), has("remove"));
    let mut was_interrupted = false;
    let ended = poll(|| {
        let ended = Ended::from(command.output().unwrap());
        if is_admin && ended.code == 4 && INTERRUPTIONS.iter().any(|it| ended.err.contains(it)) {
            was_interrupted = true;
            return Err(format!("{command:?}: {}", ended.err));
        }
        Ok(ended)
    });
    let was_removed = was_interrupted && is_removal && ended.err.contains("is not a member");
    assert!(ended.code == 0 || was_removed, "{command:?}: {ended:?}");
    ended
}
