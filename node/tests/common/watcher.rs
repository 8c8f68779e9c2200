//! Runs `quorate watch` again and again under faults, and checks that it prints every change once.

use std::fs::{self, File};
use std::path::Path;

use quorate::kv::{Transaction, TransactionOp};
use quorate::{Client, ShardKey};
use rustix::process::Signal;
use tokio::runtime::Runtime;

use super::process::{Cluster, Process};
use super::wait::PATIENCE;
use super::writer::{Observer, connect, runtime};

const NAMESPACE: &str = "acme/watched";

/// A transaction puts three keys, and the last of them expires.
const CHANGES_PER_WRITE: usize = 4;

/// The changes that a watcher leaves for the next one. All of them stay in the change list.
const LEFT_OVER: usize = 3 * CHANGES_PER_WRITE;

/// A writer, and the output of all watchers so far.
pub(crate) struct Watched<'a> {
    cluster: &'a Cluster,
    runtime: Runtime,
    client: Client,
    /// The revision of each transaction.
    written: Vec<u64>,
    printed: Vec<String>,
}

impl<'a> Watched<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let runtime = runtime();
        let client = runtime.block_on(connect(&cluster.client_toml()));
        Self { cluster, runtime, client, written: Vec::new(), printed: Vec::new() }
    }

    pub(crate) fn write(&mut self, transactions: usize) {
        let shard = ShardKey::parse(NAMESPACE).unwrap();
        for _ in 0..transactions {
            let value = format!("{:05}", self.written.len());
            let (passing, value) = (format!("passing/{value}"), value.as_bytes());
            let put = |key, ttl_ms| TransactionOp::Put { key, value, ttl_ms };
            let then = vec![put(b"a", None), put(b"b", None), put(passing.as_bytes(), Some(1))];
            let transaction = Transaction { then, ..Transaction::default() };
            let done = self.client.kv().transaction(&shard, transaction, PATIENCE);
            self.written.push(self.runtime.block_on(done).unwrap().reply.revision);
        }
    }

    /// Starts a watcher that ends shortly before the last change of `transactions` further writes.
    pub(crate) fn start(&self, client_toml: &Path, transactions: usize) -> Process {
        let changes = (self.written.len() + transactions) * CHANGES_PER_WRITE;
        self.resume(client_toml, changes - LEFT_OVER - self.printed.len())
    }

    /// Waits for a watcher, and runs further ones until the cursor is within a transaction.
    pub(crate) fn stop(&mut self, watcher: Process) {
        self.collect(watcher);
        while !self.cursor().contains('.') && self.printed.len() < self.changes() {
            self.collect(self.resume(&self.cluster.client_toml(), 1));
        }
    }

    /// Kills and restarts the leader under a watcher, which is paused meanwhile if `is_cut_off`.
    pub(crate) fn kill_leader(&mut self, nodes: &mut [Process], client: &Path, is_cut_off: bool) {
        let leader = Observer::new(&self.cluster.client_toml()).whole(nodes.len());
        let watcher = self.start(client, 30);
        self.write(10);
        if is_cut_off {
            watcher.signal(Signal::STOP);
        }
        let node = &mut nodes[leader as usize - 1];
        node.kill();
        self.write(10);
        *node = self.cluster.serve(leader);
        self.write(10);
        watcher.signal(Signal::CONT);
        self.stop(watcher);
    }

    /// Reads the remaining changes, and compares all output with the writes.
    pub(crate) fn finish(mut self) {
        self.collect(self.resume(&self.cluster.client_toml(), self.changes() - self.printed.len()));
        let mut expected = Vec::new();
        let mut expired = 0..;
        for revision in 1..=2 * self.written.len() as u64 {
            match self.written.binary_search(&revision) {
                Ok(number) => expected.extend([
                    format!("{revision}.1\tput\ta\t{number:05}"),
                    format!("{revision}.2\tput\tb\t{number:05}"),
                    format!("{revision}\tput\tpassing/{number:05}\t{number:05}"),
                ]),
                Err(_) => {
                    let number = expired.next().unwrap();
                    expected.push(format!("{revision}\tdel\tpassing/{number:05}"));
                }
            }
        }
        assert_eq!(self.printed, expected);
    }

    fn changes(&self) -> usize {
        self.written.len() * CHANGES_PER_WRITE
    }

    fn cursor(&self) -> &str {
        self.printed.last().map_or("0", |line| line.split_once('\t').unwrap().0)
    }

    fn resume(&self, client_toml: &Path, changes: usize) -> Process {
        let (limit, within) = (changes.to_string(), format!("{PATIENCE:?}"));
        let mut command = self.cluster.command_of(client_toml, &["watch", NAMESPACE]);
        command.args(["--after", self.cursor(), "--limit", &limit, "--within", &within]);
        command.args(["--progress-every", "1s"]);
        let out = File::create(self.cluster.place.path("watched")).unwrap();
        let mut watcher = Process::spawn_into(out, command);
        watcher.wait_for("watching");
        watcher
    }

    fn collect(&mut self, watcher: Process) {
        let (code, said) = watcher.end();
        assert_eq!(code, 0, "{said}");
        let out = fs::read_to_string(self.cluster.place.path("watched")).unwrap();
        self.printed.extend(out.lines().map(String::from));
    }
}
