//! Checkpoints on request, and the recipes of `docs/changes.md` for a changed extension.

use std::io::{BufRead as _, BufReader};
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate::kv::PutOptions;
use quorate::plugin::BackendExt as _;
use quorate::shard::{Extension, Refusal, ShardContext, ShardsBuilder, Table, envelope};
use quorate::{Config, ErrorKind, Node, NodeBuilder, NodeError, OpenError, ShardKey, builtin};

const WITHIN: Duration = Duration::from_secs(120);

const ADD: u16 = 1000;
const ADD_WITH_PRIORITY: u16 = 1001;

/// The versions of a program whose rows gain a priority.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Jobs {
    Old,
    /// Only a new kind writes the new rows.
    NewKind,
    /// The old kind writes them, too.
    ChangedKind,
}

impl Extension for Jobs {
    fn name(&self) -> &'static str {
        "jobs"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        ADD..=if *self == Self::Old { ADD } else { ADD_WITH_PRIORITY }
    }

    fn tables(&self) -> &'static [Table] {
        const { &[Table::new(100)] }
    }

    fn apply(
        &self,
        kind: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        let has_priority = kind == ADD_WITH_PRIORITY || *self == Self::ChangedKind;
        let (priority, revision) = (if has_priority { &[0][..] } else { &[] }, context.revision());
        context.put(100, &revision.to_be_bytes(), None, &[body, priority])?;
        envelope::write_body(answer, &revision);
        Ok(())
    }
}

impl Jobs {
    fn shards(self) -> ShardsBuilder {
        builtin::shards().extension(self)
    }

    async fn open(self, config: &Config) -> Result<Node, NodeError> {
        NodeBuilder::new(config.clone()).shards(self.shards()).open().await
    }

    fn verify(self, config: &Config) -> Result<(), NodeError> {
        builtin::drivers().verify(config, Some(&|_| Box::new(self.shards().build().0))).map(drop)
    }
}

fn config(directory: &Path) -> Config {
    let mut config = Config::in_dir(directory);
    (config.log.segment_bytes, config.log.spares) = (8 << 20, 1);
    config.node.open_within = WITHIN;
    config.checkpoint.interval = Duration::from_secs(1 << 20);
    config
}

/// Adds a job, and returns its number.
async fn add(node: &Node, kind: u16) -> u64 {
    let shard = ShardKey::new("acme", "jobs").unwrap();
    node.kv().call(&shard, kind, &"text", WITHIN).await.unwrap().answer
}

/// Runs the old program in a child process, and kills it after it has added three jobs.
///
/// The child is this binary. It runs the calling test up to this call, which must come first.
async fn kill_old_program(makes_checkpoint: bool) -> tempfile::TempDir {
    const DIRECTORY: &str = "UPGRADE_TEST_DIRECTORY";
    const DONE: &str = "the jobs are added";
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        let node = Jobs::Old.open(&config(directory.as_ref())).await.unwrap();
        for _ in 0..3 {
            add(&node, ADD).await;
        }
        if makes_checkpoint {
            node.checkpoint(WITHIN).await.unwrap();
        }
        println!("{DONE}");
        // Standard input ends only if the parent has failed.
        std::io::stdin().read_line(&mut String::new()).unwrap();
        std::process::exit(1);
    }
    let directory = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .args(["--nocapture", "--test-threads=2"])
        .env(DIRECTORY, directory.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let is_done = lines.any(|line| line.unwrap().contains(DONE));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(is_done);
    directory
}

#[track_caller]
fn assert_names_the_version(error: &NodeError) {
    let message = error.to_string();
    assert!(message.contains("changed program version") && !message.contains("corrupt"), "{error}");
}

#[tokio::test]
async fn new_kind_needs_no_checkpoint() {
    let directory = kill_old_program(false).await;
    let config = config(directory.path());
    let node = Jobs::NewKind.open(&config).await.unwrap();
    assert_eq!(add(&node, ADD_WITH_PRIORITY).await, 4);
    node.close().await.unwrap();
    Jobs::NewKind.verify(&config).unwrap();
}

#[tokio::test]
async fn changed_kind_starts_after_a_checkpoint_and_a_kill() {
    let directory = kill_old_program(true).await;
    let node = Jobs::ChangedKind.open(&config(directory.path())).await.unwrap();
    assert_eq!(add(&node, ADD).await, 4);
    node.close().await.unwrap();
}

#[tokio::test]
async fn changed_kind_is_named_as_the_cause_until_the_old_program_makes_a_checkpoint() {
    let directory = kill_old_program(false).await;
    let config = config(directory.path());
    assert_names_the_version(&Jobs::ChangedKind.open(&config).await.unwrap_err());
    let verified = Jobs::ChangedKind.verify(&config).unwrap_err();
    assert!(matches!(verified, NodeError::Open(OpenError::Replay { .. })), "{verified}");
    assert_names_the_version(&verified);

    let old = Jobs::Old.open(&config).await.unwrap();
    old.checkpoint(WITHIN).await.unwrap();
    old.close().await.unwrap();
    let new = Jobs::ChangedKind.open(&config).await.unwrap();
    assert_eq!(add(&new, ADD).await, 4);
    new.close().await.unwrap();
}

#[tokio::test]
async fn second_checkpoint_drops_the_log_of_the_old_program() {
    for driver in [
        "local",
        #[cfg(feature = "raft")]
        "raft",
    ] {
        let directory = tempfile::tempdir().unwrap();
        let mut config = config(directory.path());
        config.driver.kind = driver.into();
        let old = Jobs::Old.open(&config).await.unwrap();
        add(&old, ADD).await;
        old.checkpoint(WITHIN).await.unwrap();
        let covered = old.status().groups[0].checkpoint;
        old.close().await.unwrap();
        assert_names_the_version(&Jobs::ChangedKind.verify(&config).unwrap_err());

        config.retain.bytes = 0;
        let new = Jobs::ChangedKind.open(&config).await.unwrap();
        add(&new, ADD).await;
        new.checkpoint(WITHIN).await.unwrap();
        // This write follows the trimming in the log.
        assert_eq!(add(&new, ADD).await, 3);
        assert!(new.status().groups[0].log_first > covered, "{driver}");
        new.close().await.unwrap();
        Jobs::ChangedKind.verify(&config).unwrap();
    }
}

#[tokio::test]
async fn checkpoint_covers_every_group_and_fails_on_a_closed_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = config(directory.path());
    config.shard.groups = 3;
    let node = Node::open(config).await.unwrap();
    for round in 0..2 {
        for shard in node.backend().shard_of_each_group() {
            let options = PutOptions::default().within(WITHIN);
            node.kv().put(&shard, b"key", &[round], options).await.unwrap();
        }
        let before = node.status().groups;
        tokio::try_join!(node.checkpoint(WITHIN), node.checkpoint(WITHIN)).unwrap();
        for (before, after) in before.iter().zip(node.status().groups) {
            assert!(after.checkpoint >= before.applied && before.applied > before.checkpoint);
        }
    }
    node.close().await.unwrap();
    assert_eq!(node.checkpoint(WITHIN).await.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test]
async fn node_in_memory_refuses_a_checkpoint() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let error = node.checkpoint(WITHIN).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("durability is memory"), "{error}");
    node.close().await.unwrap();
}
