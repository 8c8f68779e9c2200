//! A restore gives the state that was backed up.

use std::cell::Cell;
use std::time::SystemTime;

use quorate::plugin::BackupRequest;
use quorate::{Consistency, Node};
use quorate_backup::{Repository, RestorePoint};

use crate::harness::{Harness, WITHIN, assert_refused, checkpoint, get, options, put, until};

#[tokio::test]
async fn backup_under_load_has_one_instant_of_all_groups() {
    const NAMESPACES: u32 = 8;
    for driver in ["local", "raft"] {
        let harness = Harness::new();
        let (mut config, mut target) = (harness.config("n1"), harness.config("restored"));
        (config.shard.groups, config.checkpoint.log_bytes) = (3, 2048);
        (config.driver.kind, target.driver.kind) = (driver.into(), driver.into());
        let node = Node::open(config).await.unwrap();
        let (rounds, is_done) = (Cell::new(0_u32), Cell::new(false));
        let load = async {
            while !is_done.get() {
                for namespace in 0..NAMESPACES {
                    put(&node, namespace, "round", (rounds.get() + 1).to_be_bytes()).await;
                }
                rounds.set(rounds.get() + 1);
            }
        };
        let backup = async {
            until(async || node.status().groups.iter().any(|group| group.checkpoint > 0)).await;
            until(async || rounds.get() > 0).await;
            let (accepted, created) = (rounds.get(), harness.backup(&node).await);
            is_done.set(true);
            (accepted, created.unwrap().backup)
        };
        let ((), (accepted, backup)) = tokio::join!(load, backup);
        node.close().await.unwrap();

        let restored = harness.restore(&target, RestorePoint::Newest).await.unwrap().directory;
        assert_ne!(restored.cluster, backup.head.cluster);
        let found = restored.groups.iter().map(|group| (group.position, group.history));
        assert!(found.eq(backup.head.groups.iter().map(|group| (group.position, group.history))));
        target.shard.groups = 3;
        let node = Node::open(target).await.unwrap();
        let mut seen = Vec::new();
        for namespace in 0..NAMESPACES {
            let round = get(&node, namespace, "round").await.unwrap();
            seen.push(u32::from_be_bytes(round[..].try_into().unwrap()));
        }
        let (first, last) = (seen[0], seen[seen.len() - 1]);
        let is_prefix = seen.is_sorted_by(|a, b| a >= b) && first - last <= 1;
        assert!(is_prefix && last >= accepted, "{driver}: {seen:?}, accepted {accepted}");
        put(&node, 0, "serves", "yes").await;
        node.close().await.unwrap();
    }
}

#[tokio::test]
async fn second_backup_writes_only_what_has_changed() {
    let harness = Harness::new();
    let node = Node::open(harness.forgetful("n1")).await.unwrap();
    for key in 0..3 {
        put(&node, 0, &format!("large{key}"), vec![key; 600 << 10]).await;
    }
    checkpoint(&node).await;
    let first = harness.backup(&node).await.unwrap();
    put(&node, 0, "small", "new").await;
    checkpoint(&node).await;
    let second = harness.backup(&node).await.unwrap();
    node.close().await.unwrap();
    assert!(first.written_bytes > 1800 << 10 && second.written_bytes < 1 << 20, "{second:?}");
    assert_eq!(harness.restored_value(RestorePoint::Newest, "small").await.unwrap(), "new");
    let point = RestorePoint::Backup(first.backup.id);
    assert_eq!(harness.restored_value(point, "small").await, None);
}

#[tokio::test]
async fn log_stays_until_a_slow_backup_has_read_it() {
    let harness = Harness::new();
    let mut config = harness.forgetful("n1");
    config.checkpoint.log_bytes = 256 << 10;
    let node = Node::open(config).await.unwrap();
    put(&node, 0, "key", "only in the log").await;
    let request = BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
    let mut source = node.backend().admin().backup(request, WITHIN).await.unwrap();
    let needed = source.head().groups[0].position.index;
    let group = || node.status().groups.remove(0);
    let write_until = async |is_done: &dyn Fn() -> bool| {
        while !is_done() {
            put(&node, 0, "large", vec![0; 300 << 10]).await;
        }
    };
    write_until(&|| group().checkpoint > needed + 3).await;
    assert_eq!(group().log_first, 1);
    while source.next().await.unwrap().is_some() {}
    write_until(&|| group().log_first > needed).await;
    node.close().await.unwrap();
}

#[tokio::test]
async fn moment_between_two_backups_lacks_later_writes() {
    let harness = Harness::new();
    let mut config = harness.config("n1");
    config.checkpoint.log_bytes = 1;
    let node = Node::open(config.clone()).await.unwrap();
    put(&node, 0, "key", "first").await;
    let first = harness.backup(&node).await.unwrap().backup;
    put(&node, 0, "key", "good").await;
    // Dates have a resolution of milliseconds.
    let wait = async || {
        let from = SystemTime::now();
        until(async || from.elapsed().unwrap().as_millis() > 5).await;
    };
    wait().await;
    let before_mistake = SystemTime::now();
    wait().await;
    // Log time forgets the quiet time before a restart.
    node.close().await.unwrap();
    let node = Node::open(config).await.unwrap();
    put(&node, 0, "key", "mistake").await;
    checkpoint(&node).await;
    wait().await;
    let second = harness.backup(&node).await.unwrap();
    assert_eq!(second.continues, Some(true));
    node.close().await.unwrap();

    let at = async |time| harness.restored_value(RestorePoint::Moment(time), "key").await.unwrap();
    assert_eq!(at(before_mistake).await, "good");
    let millisecond = std::time::Duration::from_millis(1);
    assert_eq!(at(second.backup.time - millisecond).await, "mistake");
    let target = harness.config("other");
    let refused = async |time| harness.restore(&target, RestorePoint::Moment(time)).await;
    assert_refused(refused(first.time - millisecond).await, "no backup from before");
    assert_refused(refused(second.backup.time + millisecond).await, "make another backup");
}

#[tokio::test]
async fn moment_after_the_last_batch_of_a_local_backup_is_refused() {
    let harness = Harness::new();
    let node = Node::open(harness.config("n1")).await.unwrap();
    put(&node, 0, "key", "first").await;
    harness.backup(&node).await.unwrap();
    let mut moments = Vec::new();
    for value in ["second", "third"] {
        put(&node, 0, "key", value).await;
        let moment = SystemTime::now() + std::time::Duration::from_millis(2);
        until(async || SystemTime::now() > moment).await;
        moments.push(RestorePoint::Moment(moment));
    }
    let mut local = options();
    local.consistency = Consistency::Local;
    harness.repository.backup(node.replicator().as_ref(), &local).await.unwrap();
    node.close().await.unwrap();
    assert_eq!(harness.restored_value(moments[0], "key").await.unwrap(), "second");
    assert_refused(harness.restore(&harness.config("other"), moments[1]).await, "--local");
}

#[tokio::test]
async fn two_restores_of_one_backup_share_no_timeline_and_no_history() {
    let harness = Harness::new();
    let node = Node::open(harness.config("n1")).await.unwrap();
    put(&node, 0, "key", "value").await;
    harness.backup(&node).await.unwrap();
    let mut groups = node.status().groups;
    node.close().await.unwrap();
    for name in ["one", "two"] {
        harness.restore(&harness.config(name), RestorePoint::Newest).await.unwrap();
        let node = Node::open(harness.config(name)).await.unwrap();
        groups.extend(node.status().groups);
        node.close().await.unwrap();
    }
    let [first, one, two] = &groups[..] else { panic!("{groups:?}") };
    assert_eq!([one.timeline.parent, two.timeline.parent], [Some(first.timeline.id); 2]);
    assert!(one.timeline.id != two.timeline.id && one.history != two.history);
}

#[tokio::test]
async fn backup_of_format_1_is_restored() {
    let mut harness = Harness::new();
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/v1");
    harness.repository = Repository::open(golden).unwrap();
    for key in ["checkpoint", "log"] {
        assert_eq!(harness.restored_value(RestorePoint::Newest, key).await.unwrap(), key);
    }
}
