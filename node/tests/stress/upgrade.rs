//! A rolling restart from an older program to this one, under load, loses no acknowledged write.
//!
//! `QUORATE_TEST_OLD_BINARY` is the absolute path of the last release. Without it, this program
//! plays that part.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs};

use quorate::Status;
use quorate_driver_api::ProtocolVersion;
use rustix::process::Signal;

use crate::common::process::{Cluster, Process, free_addresses};
use crate::common::writer::{Observer, Writer};
use crate::common::{Ended, TestDir};

/// Writes that each writer completes in each step.
const WRITES: usize = 30;

/// The log that nodes retain in the test of snapshots.
const RETAIN_BYTES: usize = 512 << 10;

#[derive(Clone, Copy, Debug)]
enum Program {
    Old,
    /// This program with the old one's `node.protocol_max`.
    HeldBack,
    New,
}

fn old_binary() -> Option<PathBuf> {
    env::var_os("QUORATE_TEST_OLD_BINARY").map(PathBuf::from)
}

/// The newest protocol version of the old program's store. Its setting may allow a newer one.
static OLD_PROTOCOL: LazyLock<u8> = LazyLock::new(|| {
    let place = TestDir::new();
    let mut explain = Program::Old.command(&place);
    explain.args(["config", "explain"]);
    let settings = succeed(explain);
    let (_, rest) = settings.split_once("protocol_max").expect("the setting exists");
    let default: Option<u8> = rest.split_whitespace().find_map(|word| word.parse().ok());
    default.expect("the setting has a value").min(ProtocolVersion::newest_for(false).number())
});

impl Program {
    fn command(self, place: &TestDir) -> Command {
        let (mut command, is_held_back) = match (self, old_binary()) {
            (Self::Old, Some(binary)) => (place.bare_of(binary), false),
            (Self::HeldBack, _) => (place.bare(), true),
            (Self::Old | Self::New, _) => (place.bare(), false),
        };
        if is_held_back {
            command.env("QUORATE_NODE_PROTOCOL_MAX", OLD_PROTOCOL.to_string());
        }
        command.env("QUORATE_LOG_SEGMENT_BYTES", (8 << 20).to_string());
        // Checkpoints have a format, too.
        command.env("QUORATE_CHECKPOINT_LOG_BYTES", (64 << 10).to_string());
        command
    }

    /// Returns a command that works on the files of a node.
    fn at(self, cluster: &Cluster, node: u64, name: &str) -> Command {
        let mut command = self.command(&cluster.place);
        command.arg(name).arg("--config").arg(cluster.node_toml(node));
        command
    }
}

#[track_caller]
fn succeed(command: Command) -> String {
    let shown = format!("{command:?}");
    let ended = Ended::of(command);
    assert_eq!(ended.code, 0, "{shown}: {}{}", ended.out, ended.err);
    ended.out
}

/// A cluster that the old program founded, with writers that never pause.
struct Upgrade {
    nodes: Vec<Process>,
    writers: Vec<Writer>,
    observer: Observer,
    cluster: Cluster,
}

impl Upgrade {
    /// `settings` is appended to the configuration of each node.
    fn begin(driver: &str, count: usize, settings: &str) -> Self {
        let cluster = Cluster { place: TestDir::new(), addresses: free_addresses(count) };
        let named = cluster.addresses.iter().zip(1..).map(|(at, node)| format!("n{node}={at}"));
        let mut init = Program::Old.command(&cluster.place);
        init.args(["init-cluster", "--out", "cluster", "--driver", driver, "--nodes"]);
        init.arg(named.collect::<Vec<_>>().join(","));
        succeed(init);
        for file in (1..=count as u64).map(|node| cluster.node_toml(node)) {
            fs::write(&file, fs::read_to_string(&file).unwrap() + settings).unwrap();
        }
        let cluster = cluster.with_patient_client();
        let serve = |node| Process::spawn(Program::Old.at(&cluster, node, "serve"));
        let nodes = (1..=count as u64).map(serve).collect();
        let observer = Observer::new(&cluster.client_toml());
        observer.whole(count);
        let writers = ["a", "b", "c"].map(|name| Writer::start(&cluster.client_toml(), name));
        let upgrade = Self { nodes, writers: writers.into(), observer, cluster };
        upgrade.write();
        upgrade
    }

    fn write(&self) {
        self.writers.iter().for_each(|writer| writer.wait_for(WRITES));
    }

    /// Restarts a node with `program`. Returns whether the old program could read its directory.
    fn restart(&mut self, node: u64, program: Program) -> bool {
        self.restart_after(node, program, Self::write)
    }

    /// Restarts a node with `program`, after the others have trimmed the log that it has missed.
    fn restart_with_snapshot(&mut self, node: u64, program: Program) {
        self.restart_after(node, program, |upgrade| {
            upgrade.write();
            let applied = |all: &[Status]| all.iter().map(|it| it.groups[0].applied).max();
            let missed = upgrade.observer.wait_for("a status", applied) + 1;
            let value = "v".repeat(RETAIN_BYTES / 5);
            for key in 0..20 {
                upgrade.old_client(&["kv", "put", "acme/large", &key.to_string(), &value]);
            }
            upgrade.observer.wait_for("a trimmed log on all running nodes", |all| {
                let has_trimmed = |it: &&Status| it.groups[0].log_first > missed;
                (all.iter().filter(has_trimmed).count() == upgrade.nodes.len()).then_some(())
            });
        });
    }

    fn restart_after(&mut self, node: u64, program: Program, meanwhile: fn(&Self)) -> bool {
        let at = usize::try_from(node - 1).unwrap();
        let process = self.nodes.remove(at);
        process.signal(Signal::TERM);
        let (code, log) = process.end();
        assert_eq!(code, 0, "{log}");
        meanwhile(self);
        succeed(Program::New.at(&self.cluster, node, "rehearse"));
        let is_readable = Ended::of(Program::Old.at(&self.cluster, node, "verify")).code == 0;
        self.nodes.insert(at, Process::spawn(program.at(&self.cluster, node, "serve")));
        self.observer.whole(self.nodes.len());
        self.write();
        println!("n{node} runs {program:?}; the old program could read its data: {is_readable}");
        is_readable
    }

    fn await_protocol(&self, version: u8) {
        let has_it = |status: &Status| status.groups[0].protocol == Some(version);
        self.observer.wait_for("at that protocol version", |all| {
            (all.len() == self.nodes.len() && all.iter().all(has_it)).then_some(())
        });
    }

    fn old_client(&self, arguments: &[&str]) -> String {
        let mut command = Program::Old.command(&self.cluster.place);
        command.arg("--connect").arg(self.cluster.client_toml()).args(arguments);
        succeed(command)
    }

    /// Checks that each node has each acknowledged write once.
    fn finish(self, driver: &str) {
        let Self { nodes, writers, observer, cluster } = self;
        let observer_of = |node| Observer::new(&cluster.client_of(&[node]));
        let observers = Vec::from_iter((1..=nodes.len() as u64).map(observer_of));
        let writes: usize = writers.into_iter().map(|writer| writer.finish(&observers)).sum();
        observer.same_history(nodes.len());
        cluster.close(nodes);
        println!("{driver}: each node has all {writes} acknowledged writes, each applied once");
    }
}

fn roll(driver: &str, count: u64) {
    let mut upgrade = Upgrade::begin(driver, usize::try_from(count).unwrap(), "");
    if old_binary().is_some() {
        for node in 1..=count {
            assert!(upgrade.restart(node, Program::HeldBack));
        }
        assert!(upgrade.restart(1, Program::Old), "a rollback is possible");
    }
    for node in 2..=count {
        assert!(upgrade.restart(node, Program::New));
    }
    upgrade.await_protocol(*OLD_PROTOCOL);
    assert!(upgrade.restart(2, Program::New), "one old member keeps all directories readable");

    assert!(upgrade.restart(1, Program::New));
    let newest = ProtocolVersion::newest_for(false).number();
    upgrade.await_protocol(newest);
    let is_readable = upgrade.restart(1, Program::HeldBack);
    let knows_format = *OLD_PROTOCOL == newest;
    assert_eq!(is_readable, knows_format, "the old program refuses a newer format");
    upgrade.await_protocol(newest);
    if old_binary().is_some() {
        upgrade.old_client(&["kv", "put", "acme/old", "client", "works"]);
        assert_eq!(upgrade.old_client(&["kv", "get", "acme/old", "client"]), "works");
    }
    upgrade.finish(driver);
}

#[test]
fn rolling_upgrade_of_raft_loses_no_acknowledged_write() {
    roll("raft", 3);
}

#[test]
fn rolling_upgrade_of_validators_loses_no_acknowledged_write() {
    roll("quorum", 4);
}

#[test]
fn validators_of_both_programs_send_each_other_snapshots() {
    let mut upgrade = Upgrade::begin("quorum", 4, &format!("\n[retain]\nbytes = {RETAIN_BYTES}\n"));
    // The first snapshot comes from old validators only, and the last one from new ones only.
    for node in 1..=3 {
        upgrade.restart_with_snapshot(node, Program::HeldBack);
    }
    upgrade.restart_with_snapshot(4, Program::Old);
    upgrade.finish("quorum");
}
