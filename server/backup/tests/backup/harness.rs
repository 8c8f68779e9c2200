//! A node, and a location for its backups.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate::config::BackupConfig;
use quorate::kv::{PutOptions, ReadOptions};
use quorate::status::ProblemKind;
use quorate::{Bytes, Config, Node, ShardKey};
use quorate_backup::{
    BackupError, BackupOptions, Created, Repository, RestoreOptions, RestorePoint, Restored,
    Schedule,
};
use quorate_conformance::until_async;
use tempfile::TempDir;

/// Long enough for an overloaded machine.
pub(crate) const WITHIN: Duration = Duration::from_secs(120);

pub(crate) struct Harness {
    directory: TempDir,
    pub(crate) repository: Repository,
}

impl Harness {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let repository = Repository::open(directory.path().join("store").to_str().unwrap());
        Self { directory, repository: repository.unwrap() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the files in a folder of the location.
    pub(crate) fn files(&self, folder: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path("store").join(folder)).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    pub(crate) fn config(&self, name: &str) -> Config {
        let mut config = Config::in_dir(self.path(name));
        (config.log.segment_bytes, config.log.spares) = (8 << 20, 1);
        config.node.open_within = WITHIN;
        config
    }

    /// Returns a configuration that takes a checkpoint after each batch, and keeps no more log.
    pub(crate) fn forgetful(&self, name: &str) -> Config {
        let mut config = self.config(name);
        (config.checkpoint.log_bytes, config.retain.bytes) = (1, 0);
        config
    }

    pub(crate) async fn backup(&self, node: &Node) -> Result<Created, BackupError> {
        self.repository.backup(node.replicator().as_ref(), &options()).await
    }

    /// Starts a schedule that keeps one backup.
    pub(crate) fn schedule(&self, node: &Arc<Node>, interval: Duration) -> Schedule {
        let mut config = BackupConfig::default();
        config.url = self.path("store").display().to_string();
        (config.interval, config.keep) = (interval, 1);
        Schedule::start(Arc::clone(node), &config).unwrap().unwrap()
    }

    pub(crate) async fn restore(
        &self,
        config: &Config,
        point: RestorePoint,
    ) -> Result<Restored, BackupError> {
        let mut options = RestoreOptions::default();
        options.point = point;
        self.repository.restore(config, &options).await
    }

    /// Restores a backup of one group, and returns the value of `key` in it.
    pub(crate) async fn restored_value(&self, point: RestorePoint, key: &str) -> Option<Bytes> {
        let config = self.config("restored");
        self.restore(&config, point).await.unwrap();
        let node = Node::open(config).await.unwrap();
        let value = get(&node, 0, key).await;
        node.close().await.unwrap();
        fs::remove_dir_all(self.path("restored")).unwrap();
        value
    }
}

pub(crate) fn options() -> BackupOptions {
    let mut options = BackupOptions::default();
    options.within = WITHIN;
    options
}

fn shard(number: u32) -> ShardKey {
    ShardKey::new("acme", &number.to_string()).unwrap()
}

pub(crate) async fn put(node: &Node, namespace: u32, key: &str, value: impl AsRef<[u8]>) {
    let options = PutOptions::default().within(WITHIN);
    node.kv().put(&shard(namespace), key.as_bytes(), value.as_ref(), options).await.unwrap();
}

pub(crate) async fn get(node: &Node, namespace: u32, key: &str) -> Option<Bytes> {
    let options = ReadOptions::default().within(WITHIN);
    let got = node.kv().get(&shard(namespace), key.as_bytes(), options).await.unwrap();
    got.entry.map(|entry| entry.value)
}

pub(crate) fn has_problem(node: &Node, kind: ProblemKind) -> bool {
    node.status().problems.iter().any(|problem| problem.kind == kind.name())
}

/// Polls a condition that has no event.
pub(crate) async fn until(holds: impl AsyncFn() -> bool) {
    until_async("the condition holds", WITHIN, || holds(), |holds| *holds).await;
}

/// Writes until the checkpoint of the first group covers all earlier writes.
pub(crate) async fn checkpoint(node: &Node) {
    let applied = node.status().groups[0].applied;
    until(async || {
        put(node, 0, "zz", "").await;
        node.status().groups[0].checkpoint > applied
    })
    .await;
}

#[track_caller]
pub(crate) fn assert_refused<T: std::fmt::Debug>(result: Result<T, BackupError>, expected: &str) {
    let message = result.unwrap_err().to_string();
    assert!(message.contains(expected), "{message}");
}
