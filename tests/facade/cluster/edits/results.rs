//! A single node keeps the results of its acknowledged commands, however it was stopped.

use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use quorate::builtin::{self, SwitchOptions};
use quorate::plugin::Registry;
use quorate::state::{Context, Replicated};
use quorate::testing::TokioClock;
use quorate::{Config, ErrorKind, Node, NodeBuilder};
use quorate_driver_local::Local;
use quorate_driver_raft::RaftDriver;
use quorate_host::{HostConfig, Hosted, Rehearsal};
use quorate_replicator::{BackupRequest, Consistency};
use quorate_shard::ShardsBuilder;
use quorate_storage::{Disk, DiskFile, Fault, Keep, OpenMode, RealDisk, SimDisk};
use serde::{Deserialize, Serialize};

use super::single::{DRIVERS, Data, NoMail, machine, named};
use super::{Users, addresses, shard};
use crate::cluster::MINUTE;

/// A computer with a simulated disk, on which one node runs.
pub(super) struct Machine {
    driver: &'static str,
    disk: SimDisk,
    boots: u32,
    pub(super) consent: String,
}

impl Machine {
    pub(super) fn new(driver: &'static str) -> Self {
        Self { driver, disk: SimDisk::new(1), boots: 0, consent: String::new() }
    }

    /// Ends the process. The operating system keeps all that it has written.
    pub(super) fn kill(&mut self) {
        self.disk = self.disk.fork(Keep::All);
    }

    fn cut_power(&mut self, keep: Keep) {
        (self.disk, self.boots) = (self.disk.fork(keep), self.boots + 1);
    }

    pub(super) async fn open(
        &self,
        register: fn(ShardsBuilder) -> ShardsBuilder,
    ) -> Result<Node, String> {
        let (mut config, mut host) = (Config::in_dir("simulated"), HostConfig::default());
        config.driver.kind = self.driver.into();
        (host.disk, host.is_disk_simulated) = (Some(Arc::new(self.disk.clone()) as _), true);
        (host.boot, host.consent) = (self.boots.to_string(), self.consent.clone());
        (host.log.segment_bytes, host.log.block_bytes_max) = (512 << 10, 256 << 10);
        host.log.spares = 1;
        host.checkpoint.interval = 60 * MINUTE;
        let registry = Registry::new().with(Hosted::new(Local, host.clone()));
        let builder =
            NodeBuilder::new(config).registry(registry.with(Hosted::new(RaftDriver, host)));
        let builder =
            builder.clock(Arc::new(TokioClock::new())).shards(register(builtin::shards()));
        builder.open().await.map_err(|error| error.to_string())
    }

    async fn run<const FEE: u64>(&self) -> Result<Node, String> {
        self.open(ShardsBuilder::register::<Account<FEE>>).await
    }
}

/// The rule changes with the fee, but no reply shows that.
#[derive(Default, Serialize, Deserialize)]
struct Account<const FEE: u64> {
    balance: u64,
    note: String,
}

impl<const FEE: u64> Replicated for Account<FEE> {
    const NAME: &str = "account";
    /// The length of the note.
    type Command = usize;
    type Reply = ();

    fn apply(&mut self, note: usize, _: &Context) {
        (self.balance, self.note) = (self.balance + 500 - FEE, "x".repeat(note));
    }
}

const LARGE: usize = 70 << 10;

async fn deposit(node: &Node, note: usize) -> bool {
    node.state::<Account<0>>(&shard()).within(MINUTE).propose(note).await.is_ok()
}

async fn balance<const FEE: u64>(node: &Node) -> u64 {
    node.state::<Account<FEE>>(&shard()).read(|it| it.balance).await.unwrap()
}

/// The first program deposits 500 twice, and the second 490 twice, each with a checkpoint in
/// between. Stops at the first failure, and returns the acknowledged sum and the unanswered amount.
async fn story(machine: &mut Machine, note: usize, cut_at: u64) -> Option<(u64, u64)> {
    let first = machine.run::<0>().await.unwrap();
    let (mut sum, mut left, mut node) = (0, cut_at, first);
    for amount in [500, 490] {
        let before = machine.disk.ops();
        machine.disk.cut_at(before + left);
        if amount == 490 {
            let Ok(second) = machine.run::<10>().await else { return Some((sum, 0)) };
            node = second;
        }
        for has_checkpoint in [true, note == LARGE] {
            if !deposit(&node, note).await {
                return Some((sum, amount));
            }
            sum += amount;
            if has_checkpoint && node.checkpoint(MINUTE).await.is_err() {
                return Some((sum, 0));
            }
        }
        let Some(rest) = left.checked_sub(machine.disk.ops() - before) else {
            return Some((sum, 0));
        };
        left = rest;
        machine.kill();
    }
    None
}

#[tokio::test(start_paused = true)]
async fn third_build_keeps_all_results_or_is_refused_after_a_stop_at_each_disk_operation() {
    let stops = [None, Some(Keep::None), Some(Keep::Random)];
    for (driver, note) in [("local", 10), ("raft", 10), ("raft", LARGE)] {
        for (power_cut, mut cut_at) in stops.map(|it| (it, 0)) {
            let mut refused = 0;
            loop {
                let mut machine = Machine::new(driver);
                let Some((sum, unanswered)) = story(&mut machine, note, cut_at).await else {
                    break;
                };
                let case = format!("{driver}, {note}, {power_cut:?}, operation {cut_at}");
                match power_cut {
                    Some(keep) => machine.cut_power(keep),
                    None => machine.kill(),
                }
                let node = match machine.run::<20>().await {
                    Ok(node) => node,
                    Err(refusal) => {
                        assert!(power_cut.is_some() || note == LARGE, "{case}: {refusal}");
                        assert!(refusal.contains("\"replay\""), "{case}: {refusal}");
                        refused += 1;
                        // One of the earlier programs has written the file, and can close.
                        machine.kill();
                        let mut earlier = machine.run::<10>().await;
                        if earlier.is_err() {
                            machine.kill();
                            earlier = machine.run::<0>().await;
                        }
                        earlier.expect(&case).close().await.unwrap();
                        machine.run::<20>().await.expect(&case)
                    }
                };
                // A command without an answer may have run with any of the rules.
                let more = balance::<20>(&node).await.checked_sub(sum).expect(&case);
                assert!(
                    more == 0 || unanswered > 0 && (480..=500).contains(&more),
                    "{case}: {more}"
                );
                cut_at += 1;
            }
            assert!(cut_at > 20, "{cut_at}");
            assert_eq!(refused > 0, power_cut.is_some() || note == LARGE);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn crash_loop_keeps_the_taken_results_although_its_own_outgrow_the_limit() {
    let mut machine = Machine::new("local");
    assert!(deposit(&machine.run::<0>().await.unwrap(), 0).await);
    for turn in 0..4 {
        if turn == 3 {
            machine.cut_power(Keep::None)
        } else {
            machine.kill()
        }
        let node = machine.run::<10>().await.unwrap();
        assert_eq!(balance::<10>(&node).await, 500 + turn * 490);
        assert!(deposit(&node, LARGE).await);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_write_of_the_file_answers_the_command_and_never_loses_its_result() {
    let mut refused = 0;
    for operation in 0..12 {
        let mut machine = Machine::new("local");
        let node = machine.run::<0>().await.unwrap();
        machine.disk.fail_at(machine.disk.ops() + operation, Fault::Full);
        let is_acknowledged = deposit(&node, 0).await;
        machine.kill();
        match machine.run::<10>().await {
            Ok(node) => {
                assert!(balance::<10>(&node).await == 500 || !is_acknowledged, "{operation}")
            }
            Err(refusal) => refused += u32::from(refusal.contains("\"replay\"") && is_acknowledged),
        }
    }
    assert!(refused > 0);
}

/// A disk that cannot put `RESULTS` in place until its sender is dropped.
#[derive(Debug)]
struct Stalling(RealDisk, Mutex<mpsc::Receiver<()>>);

impl Disk for Stalling {
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if to == "RESULTS" {
            self.1.lock().unwrap().recv().unwrap_err();
        }
        self.0.rename(from, to)
    }

    fn create_dir_all(&self, dir: &str) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        self.0.open(path, mode)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn std::fmt::Debug + Send + Sync>> {
        self.0.lock(path)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_write_of_the_file_holds_the_answer_back_and_blocks_no_round() {
    let (folder, (stall, stalled)) = (tempfile::tempdir().unwrap(), mpsc::channel());
    let mut host = HostConfig::default();
    host.disk = Some(Arc::new(Stalling(RealDisk::new(folder.path()), Mutex::new(stalled))));
    let builder = NodeBuilder::new(Config::in_dir(folder.path())).register::<Account<0>>();
    let node =
        builder.registry(Registry::new().with(Hosted::new(Local, host))).open().await.unwrap();
    let account = node.state::<Account<0>>(&shard());
    let error = account.within(Duration::from_secs(2)).propose(0).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::OutcomeUnknown, "{error}");
    node.ready(MINUTE).await.unwrap();
    node.checkpoint(MINUTE).await.unwrap();
    drop(stall);
    assert!(deposit(&node, 0).await);
    assert_eq!(balance::<0>(&node).await, 1000);
}

/// Returns the data of two deposits after the checkpoint.
async fn killed(driver: &str, note: usize) -> Data {
    let data = Data::empty(driver);
    let node = data.open::<Account<0>>().await;
    assert!(deposit(&node, note).await && deposit(&node, note).await);
    node.backend().close().await.unwrap();
    data
}

#[tokio::test(start_paused = true)]
async fn large_values_need_the_earlier_program_or_an_override_that_works_once() {
    for driver in DRIVERS {
        let data = killed(driver, LARGE).await;
        let directory = &data.0.node.data_dir;
        let refusal = data.refusal::<Account<10>>().await;
        assert!(refusal.contains("a command of type `account`"), "{refusal}");
        assert!(Rehearsal::new(directory, &machine::<Account<10>>).run().is_err());
        assert!(builtin::drivers().verify(&data.0, Some(&machine::<Account<10>>)).is_err());
        builtin::drivers().verify(&data.0, Some(&machine::<Account<0>>)).unwrap();

        std::fs::write(directory.join("CONSENT"), refusal.split('"').nth(1).unwrap()).unwrap();
        let node = data.open::<Account<10>>().await;
        assert_eq!((balance::<10>(&node).await, named(directory, "kept-log-").len()), (980, 1));
        node.backend().close().await.unwrap();
        assert!(data.refusal::<Account<20>>().await.contains("\"replay\""), "{driver}");
        data.open::<Account<10>>().await.close().await.unwrap();
        assert_eq!(balance::<20>(&data.open::<Account<20>>().await).await, 980);
    }
}

#[tokio::test(start_paused = true)]
async fn standing_override_still_takes_the_results_that_exist_and_makes_no_copy() {
    for (note, expected) in [(0, 1000), (LARGE, 980)] {
        let mut data = killed("local", note).await;
        data.0.node.consent = "replay".into();
        assert_eq!(balance::<10>(&data.open::<Account<10>>().await).await, expected);
        assert_eq!(named(&data.0.node.data_dir, "kept-").len(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn switch_and_recovery_take_the_results() {
    for recovers in [false, true] {
        let (data, mut options) = (killed("raft", 0).await, SwitchOptions::default());
        (options.from_this_replica, options.allow_same_driver) = (recovers, true);
        builtin::drivers()
            .switch(&data.0, "raft", &options, Some(&machine::<Account<10>>))
            .unwrap();
        assert_eq!(balance::<10>(&data.open::<Account<10>>().await).await, 1000);
    }
}

/// An older release leaves the file as it is, and writes one of its own.
#[tokio::test(start_paused = true)]
async fn stale_file_never_overwrites_newer_data() {
    for closes in [true, false] {
        let data = killed("local", 0).await;
        let [file, mark] = ["RESULTS", "BUILD"].map(|it| data.0.node.data_dir.join(it));
        let stale = std::fs::read(&file).unwrap();
        std::fs::remove_file(&file).unwrap();
        let node = data.open::<Account<10>>().await;
        assert!(deposit(&node, 0).await);
        if closes { node.close().await } else { node.backend().close().await }.unwrap();
        std::fs::write(file, stale).unwrap();
        if !closes {
            std::fs::write(&mark, "1 0").unwrap();
        }
        let node = data.open::<Account<10>>().await;
        assert_eq!((balance::<10>(&node).await, mark.exists()), (1470, false));
    }
}

#[tokio::test(start_paused = true)]
async fn backup_waits_for_a_checkpoint_with_the_taken_results() {
    let data = killed("local", 0).await;
    let node = data.open::<Account<10>>().await;
    let request = BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
    let backup = node.backend().admin().backup(request, MINUTE).await.unwrap();
    assert!(backup.head().groups[0].checkpoint.is_some());
}

#[tokio::test(start_paused = true)]
async fn only_the_build_that_wrote_the_whole_log_rebuilds_a_checkpoint_from_it() {
    let data = Data::new("local", true).await;
    let damage = || std::fs::write(data.0.node.data_dir.join("checkpoint/g0.redb"), [7; 8192]);
    damage().unwrap();
    let node = data.open::<Users>().await;
    assert_eq!(addresses::<0>(&node).await, 3);
    node.close().await.unwrap();
    data.open::<Users<NoMail>>().await.close().await.unwrap();
    damage().unwrap();
    assert!(data.refusal::<Users<NoMail>>().await.contains("\"replay\""));
}
