//! A node's writes or syncs fail from some system call on. The node must accept no put that starts
//! later, and must have every accepted put once the disk recovers.
//!
//! `strace` injects the errors; it must be installed and allowed to trace.
//! `QUORATE_TEST_BUDGET=long` runs 500 cases.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use fastrand::Rng;
use quorate::kv::PutOptions;
use quorate::{Client, ShardKey};
use quorate_conformance::budget;
use tokio::runtime::Runtime;

use crate::common::process::{Cluster, Process, through};
use crate::common::wait::PATIENCE;
use crate::common::writer::{Observer, connect, runtime};

/// System calls and their injected errors. Files use `fdatasync`, and directories `fsync`.
const FAULTS: [(&str, &str); 5] = [
    ("fdatasync", "EIO"),
    ("fdatasync", "ENOSPC"),
    ("fsync", "EIO"),
    ("pwrite64", "EIO"),
    ("pwrite64", "ENOSPC"),
];

/// Puts per traced run. This exceeds the number of calls before the disk fails.
const PUTS: u64 = 40;

/// How long a put may take on a node that may never answer it.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Whether processes can be traced here.
fn can_trace() -> bool {
    let mut trace = Command::new("strace");
    trace.args([
        "-D",
        "-f",
        "-q",
        "-o",
        "/dev/null",
        "-e",
        "inject=fsync:error=EIO:when=1+",
        "true",
    ]);
    trace.stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.success())
}

fn shard() -> ShardKey {
    ShardKey::new("faults", "keys").unwrap()
}

/// A put that was accepted.
struct Accepted {
    began: Duration,
    revision: u64,
}

struct Caller {
    runtime: Runtime,
    client: Client,
    next: u64,
    accepted: BTreeMap<u64, Accepted>,
}

impl Caller {
    /// Puts a new key without retrying, and returns whether the put was accepted.
    fn put(&mut self, within: Duration) -> bool {
        let (number, began) = (self.next, SystemTime::now().duration_since(UNIX_EPOCH).unwrap());
        self.next += 1;
        let (shard, key) = (shard(), key(number));
        let options = PutOptions::default().within(within);
        let put = self.client.kv().put(&shard, key.as_bytes(), key.as_bytes(), options);
        let Ok(done) = self.runtime.block_on(put) else { return false };
        self.accepted.insert(number, Accepted { began, revision: done.revision });
        true
    }

    /// Asserts that every accepted put exists with its acknowledged revision.
    #[track_caller]
    fn check(&self, observer: &Observer) {
        let (entries, _) = observer.read(&shard());
        let there = entries.iter().map(|entry| (&entry.key, (entry.created, entry.modified)));
        let there: BTreeMap<_, _> =
            there.map(|(key, revisions)| (key.to_vec(), revisions)).collect();
        for (number, Accepted { revision, .. }) in &self.accepted {
            let found = there.get(key(*number).as_bytes());
            assert_eq!(found, Some(&(*revision, *revision)), "put {number}");
        }
    }
}

fn key(number: u64) -> String {
    format!("{number:06}")
}

/// Waits for the end of the trace. Returns the time of the first error injected into the log, and
/// the total number of injected errors.
fn injected(trace: &Path) -> (Option<Duration>, usize) {
    let until = Instant::now() + PATIENCE;
    loop {
        let text = fs::read_to_string(trace).unwrap_or_default();
        let lines = || text.lines().filter(|line| line.contains("(INJECTED)"));
        // strace writes these markers when the process ends.
        let threads = |words: &str| text.lines().filter(|line| line.contains(words)).count();
        if threads("+++ killed") + threads("+++ exited") > 0 {
            let of_log = lines().find(|line| line.contains("/log/segment-"));
            let at = of_log.map(|line| {
                let seconds = line.split_whitespace().nth(1).unwrap();
                Duration::from_secs_f64(seconds.parse().unwrap())
            });
            return (at, lines().count());
        }
        assert!(Instant::now() < until, "the trace has no end: {text}");
        std::thread::yield_now();
    }
}

#[test]
fn a_disk_that_fails_leads_to_no_false_accept() {
    if !can_trace() {
        quorate_conformance::skip("strace is not there, or this process may not trace others");
        return;
    }
    let cluster = Cluster::new(1, "local");
    let (runtime, mut node) = (runtime(), cluster.serve_all().remove(0));
    let client = runtime.block_on(connect(&cluster.client_toml()));
    let mut caller = Caller { runtime, client, next: 0, accepted: BTreeMap::new() };
    let observer = Observer::new(&cluster.client_toml());
    let mut random = Rng::with_seed(1);
    let (mut met, mut hit, mut calls) = (0, 0, 0);
    let cases = budget(3, 6, 500);
    // Some runs complete all puts before the error is due, and do not count.
    for case in 0_u64.. {
        if met == cases {
            break;
        }
        let (call, error) = FAULTS[usize::try_from(case).unwrap() % FAULTS.len()];
        // Directories are synced when a node starts, and with each new file.
        let when = random.u64(1..=if call == "fsync" { 3 } else { 30 });
        node.kill();
        let trace = cluster.place.path(&format!("trace-{case}"));
        let mut command = Command::new("strace");
        command.args(["-D", "-f", "-q", "-y", "-ttt", "-o"]).arg(&trace);
        command.args(["-e", &format!("trace={call}")]);
        command.args(["-e", &format!("inject={call}:error={error}:when={when}+")]);
        let mut faulty = Process::spawn(through(command, &cluster.serve_command(1)));
        let before = caller.accepted.len();
        let (mut puts, mut unanswered) = (0, 0);
        // The node may fail during startup, and the client may need to reconnect.
        let ready = faulty.says("is ready");
        while ready && puts < PUTS && unanswered < 3 && faulty.is_running() {
            match caller.put(ANSWER_WITHIN) {
                true => puts += 1,
                false => unanswered += 1,
            }
        }
        faulty.kill();
        let (at, injected) = injected(&trace);
        calls += injected;
        met += u64::from(injected > 0);
        if let Some(at) = at {
            hit += 1;
            let late = caller.accepted.iter().skip(before).find(|(_, put)| put.began > at);
            if let Some((number, _)) = late {
                panic!("{call} {error} from {when} on: put {number} began later, and was accepted");
            }
        }
        println!("{call} {error} from {when} on: {puts} puts, {injected} calls failed");
        node = cluster.serve(1);
        // The node recovers with all its data.
        assert!(caller.put(PATIENCE), "the node must serve after its disk recovers");
        fs::remove_file(trace).unwrap();
        if (case + 1) % 10 == 0 {
            caller.check(&observer);
        }
    }
    println!(
        "{met} failing disks, {hit} of them in the log, {calls} calls that failed, {} puts",
        caller.accepted.len()
    );
    assert!(hit * 3 > cases, "too few reached the log: {hit} of {cases}");
    let Caller { runtime, client, .. } = caller;
    runtime.block_on(client.close());
    cluster.close(vec![node]);
}
