//! The problems in the status of a node, and the failures that its groups tolerate.

use std::time::{Duration, SystemTime};

use quorate::kv::PutOptions;
use quorate::status::{BackupMetrics, Voting};
use quorate::{Config, Node, NodeId, ShardKey};
use quorate_conformance::until;

const WITHIN: Duration = Duration::from_secs(120);

fn has(node: &Node, kind: &str) -> bool {
    node.status().problems.iter().any(|problem| problem.kind == kind)
}

#[tokio::test]
async fn backup_is_overdue_after_two_intervals() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let mut backups = BackupMetrics::default();
    backups.interval = Duration::from_secs(3600);
    for (intervals, is_overdue) in [(None, false), (Some(3), true), (Some(1), false)] {
        backups.newest = intervals.map(|count| SystemTime::now() - backups.interval * count);
        node.report_backups(Some(backups));
        assert_eq!(has(&node, "backup_overdue"), is_overdue, "{intervals:?}");
    }
}

#[cfg(feature = "testing")]
#[tokio::test(start_paused = true)]
async fn configured_service_is_a_problem_until_the_program_starts_it() {
    let mut config = Config::in_memory();
    (config.backup.url, config.http.listen) = ("copies".into(), "127.0.0.1:7480".into());
    let clock = std::sync::Arc::new(quorate::testing::TokioClock::new());
    let node = quorate::NodeBuilder::new(config).clock(clock).open().await.unwrap();
    let messages = || {
        let own = node.status().problems.into_iter().filter(|it| it.kind == "service_not_running");
        Vec::from_iter(own.map(|problem| problem.message))
    };
    assert_eq!(messages(), [""; 0]);
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(messages(), ["the program ignores the setting of backup.url and http.listen"]);
    node.report_service("http.listen");
    assert_eq!(messages(), ["the program ignores the setting of backup.url"]);
    node.report_service("backup.url");
    assert_eq!(messages(), [""; 0]);
}

#[tokio::test]
async fn cold_store_is_a_problem_until_its_file_can_be_written() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = Config::in_dir(directory.path());
    config.log.segment_bytes = 8 << 20;
    (config.checkpoint.log_bytes, config.checkpoint.interval) = (1, Duration::from_millis(10));
    (config.cold.enabled, config.cold.idle) = (true, Duration::from_millis(10));
    let node = Node::open(config).await.unwrap();
    let obstacle = directory.path().join("cold.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    let (shard, options) = (ShardKey::new("a", "b").unwrap(), PutOptions::default().within(WITHIN));
    node.kv().put(&shard, b"key", b"value", options).await.unwrap();

    let is_failing = || has(&node, "cold_store_failing");
    until("the problem shows", WITHIN, is_failing, |it| *it).await;
    std::fs::remove_dir(&obstacle).unwrap();
    until("the problem ends", WITHIN, is_failing, |it| !*it).await;
    node.close().await.unwrap();
}

#[test]
fn most_powerful_voters_are_assumed_to_fail_first() {
    let nodes = [1, 2, 3, 4, 5].map(NodeId::new);
    let tolerated = |voting: &Voting| {
        [5, 4, 3, 2].map(|up| voting.failures_tolerated(|node| node.number() <= up))
    };
    assert_eq!(tolerated(&Voting::majority(&nodes)), [Some(2), Some(1), Some(0), None]);
    let weighted = Voting::new(nodes.into_iter().zip([1, 1, 3, 1, 1]), 5);
    assert_eq!(tolerated(&weighted), [Some(0), Some(0), Some(0), None]);
}
