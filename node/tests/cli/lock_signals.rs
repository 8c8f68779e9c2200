//! Signals to `lock run` leave neither a lock without a command nor a command without a lock.

use std::process::Command;
#[cfg(target_os = "linux")]
use std::sync::Arc;
use std::time::Duration;

use quorate::ShardKey;
use quorate::kv::ReadOptions;
use quorate::lock::LockOptions;
use rustix::process::Signal;

use crate::common::process::{Cluster, Process, through};
use crate::common::wait::{PATIENCE, wait_until};
use crate::common::writer::{connect, runtime};

const SIGNALS: [Signal; 7] = [
    Signal::TERM,
    Signal::INT,
    Signal::QUIT,
    Signal::USR1,
    Signal::ALARM,
    Signal::XCPU,
    Signal::ABORT,
];

/// Prints its process id, and runs until the test removes its directory.
const RUNS: &str = "echo $$ >&2; while [ -d cluster ]; do sleep 0.1; done";

fn lock_run(cluster: &Cluster, ttl: &str, script: &str) -> Process {
    let mut without_core_dumps = Command::new("sh");
    without_core_dumps.args(["-c", "ulimit -c 0; exec \"$0\" \"$@\""]);
    let arguments = ["lock", "run", "acme/jobs", "a", "--ttl", ttl, "--", "sh", "-c", script];
    Process::spawn(through(without_core_dumps, &cluster.command(&arguments)))
}

fn command_id(holder: &mut Process) -> u32 {
    holder.next("a process id", |line| line.parse().ok())
}

#[test]
fn signalled_waiter_leaves_the_queue() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let _nodes = cluster.serve_all();
    let runtime = runtime();
    let client = runtime.block_on(connect(&cluster.client_toml()));
    let locks = client.locks().clone();
    let shard = ShardKey::new("acme", "jobs").unwrap();
    let options = LockOptions::default().ttl(Duration::from_secs(3600));
    let _guard = runtime.block_on(locks.acquire(&shard, "a", options)).unwrap();
    let waiters = || {
        let lock = locks.get(&shard, "a", ReadOptions::default().within(PATIENCE));
        runtime.block_on(lock).unwrap().unwrap().1.len()
    };
    for signal in SIGNALS {
        let waiter = lock_run(&cluster, "1h", "true");
        wait_until(|| waiters() == 1);
        waiter.signal(signal);
        let (code, log) = waiter.end();
        assert_eq!((code, waiters()), (128 + signal.as_raw(), 0), "{signal:?}: {log}");
    }
}

#[test]
fn holder_forwards_terminating_signals_and_releases_the_lock() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let _nodes = cluster.serve_all();
    for signal in SIGNALS {
        let script = format!("trap 'exit 3' {}; {RUNS}", signal.as_raw());
        let mut holder = lock_run(&cluster, "1h", &script);
        command_id(&mut holder);
        holder.signal(signal);
        let (code, log) = holder.end();
        assert_eq!(code, 3, "{signal:?}: {log}");
        assert_eq!(cluster.ok(&["lock", "show", "acme/jobs"]).out, "");
    }
}

#[test]
fn watchdog_ends_the_command_of_a_killed_holder() {
    let cluster = Cluster::new(1, "local").with_patient_client();
    let _nodes = cluster.serve_all();
    let mut holder = lock_run(&cluster, "10s", &format!("trap 'echo survives >&2' TERM; {RUNS}"));
    command_id(&mut holder);
    // A forwarded signal shows that the holder has finished starting the command.
    holder.signal(Signal::TERM);
    holder.wait_for("survives");
    holder.signal(Signal::KILL);
    // The command keeps standard error open as long as it runs.
    assert_eq!(holder.end().0, 128 + Signal::KILL.as_raw());
}

#[test]
#[cfg(target_os = "linux")]
fn suspended_holder_stops_its_command_and_kills_it_if_the_lock_expires() {
    let is_stopped = |id: u32| {
        std::fs::read_to_string(format!("/proc/{id}/status")).unwrap().contains("State:\tT")
    };
    // The command substitution of a shell ignores this signal.
    let always = Arc::new(true.into());
    signal_hook::flag::register_conditional_default(Signal::TSTP.as_raw(), always).unwrap();
    let cluster = Cluster::new(1, "local").with_patient_client();
    let _nodes = cluster.serve_all();
    let suspended = |ttl| {
        let mut holder = lock_run(&cluster, ttl, "echo $$ >&2; exec sleep 90");
        let command = command_id(&mut holder);
        holder.signal(Signal::TSTP);
        wait_until(|| is_stopped(holder.id()) && is_stopped(command));
        (holder, command)
    };

    let (holder, command) = suspended("1h");
    holder.signal(Signal::CONT);
    wait_until(|| !is_stopped(command));
    holder.signal(Signal::TERM);
    assert_eq!(holder.end().0, 143);

    let (holder, _) = suspended("4s");
    assert_eq!(lock_run(&cluster, "1h", "true").end().0, 0);
    holder.signal(Signal::CONT);
    let (code, log) = holder.end();
    assert!(code == 124 && log.contains("signal: 9"), "{code}: {log}");
}
