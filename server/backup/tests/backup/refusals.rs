//! Nothing incomplete is restored, and nothing good is overwritten.

use std::fs;
use std::time::Duration;

use quorate::Node;
use quorate::builtin::data_dir_info;
use quorate_backup::{BackupError, RestoreOptions, RestorePoint};

use crate::harness::{Harness, assert_refused, checkpoint, get, options, put};

#[tokio::test]
async fn truncated_changed_or_missing_object_is_refused() {
    let harness = Harness::new();
    let node = Node::open(harness.forgetful("n1")).await.unwrap();
    put(&node, 0, "key", "value").await;
    checkpoint(&node).await;
    let id = harness.backup(&node).await.unwrap().backup.id;
    node.close().await.unwrap();
    let target = harness.config("restored");
    for file in [harness.files("chunks"), harness.files("backups")].concat() {
        let intact = fs::read(&file).unwrap();
        let mut flipped = intact.clone();
        flipped[intact.len() / 2] ^= 1;
        let (shorter, longer) = (intact[..intact.len() - 1].to_vec(), [&intact[..], b"x"].concat());
        for content in [Some(flipped), Some(shorter), Some(longer), None] {
            content.map_or_else(|| fs::remove_file(&file), |it| fs::write(&file, it)).unwrap();
            assert!(harness.repository.verify(id).await.is_err());
            let error = harness.restore(&target, RestorePoint::Newest).await.unwrap_err();
            assert!(matches!(error, BackupError::Corrupt { .. } | BackupError::Refused { .. }));
            assert_eq!(data_dir_info(&target.node.data_dir).unwrap(), None);
        }
        fs::write(&file, intact).unwrap();
    }
    // The failed restores have left nothing in the directory.
    assert_eq!(harness.restored_value(RestorePoint::Newest, "key").await.unwrap(), "value");
}

#[tokio::test]
async fn full_backup_repairs_a_chunk_and_so_do_four_others() {
    let harness = Harness::new();
    let mut config = harness.config("n1");
    config.checkpoint.interval = Duration::from_secs(1 << 30);
    let node = Node::open(config).await.unwrap();
    put(&node, 0, "key", "value").await;
    let id = harness.backup(&node).await.unwrap().backup.id;
    let chunk = harness.files("chunks").remove(0);
    fs::write(&chunk, vec![0; fs::read(&chunk).unwrap().len()]).unwrap();
    let mut full = options();
    full.full = true;
    harness.repository.backup(node.replicator().as_ref(), &full).await.unwrap();
    harness.repository.verify(id).await.unwrap();

    fs::write(&chunk, vec![0; fs::read(&chunk).unwrap().len()]).unwrap();
    for _ in 0..4 {
        harness.backup(&node).await.unwrap();
    }
    harness.repository.verify(id).await.unwrap();
    node.close().await.unwrap();
}

#[tokio::test]
async fn restore_keeps_existing_data_and_the_old_identity_needs_consent() {
    let harness = Harness::new();
    let node = Node::open(harness.config("n1")).await.unwrap();
    let cluster = harness.backup(&node).await.unwrap().backup.head.cluster;
    put(&node, 0, "key", "later").await;
    let restore = async |config| harness.restore(&config, RestorePoint::Newest).await;
    assert_refused(restore(harness.config("n1")).await, "in use");
    node.close().await.unwrap();
    assert_refused(restore(harness.config("n1")).await, "never overwrites");
    let node = Node::open(harness.config("n1")).await.unwrap();
    assert_eq!(get(&node, 0, "key").await.unwrap(), "later");
    node.close().await.unwrap();
    fs::remove_file(harness.path("n1/MANIFEST")).unwrap();
    assert_refused(restore(harness.config("n1")).await, "never overwrites");

    let mut same = harness.config("same");
    same.node.cluster = cluster.to_string();
    assert_refused(restore(same.clone()).await, "--keep-identity");
    let mut keep = RestoreOptions::default();
    keep.keep_identity = true;
    assert_eq!(harness.repository.restore(&same, &keep).await.unwrap().directory.cluster, cluster);
}

#[tokio::test]
async fn node_that_lost_its_data_cannot_displace_the_backups() {
    let harness = Harness::new();
    let node = Node::open(harness.config("n1")).await.unwrap();
    put(&node, 0, "key", "value").await;
    let cluster = harness.backup(&node).await.unwrap().backup.head.cluster;
    node.close().await.unwrap();
    let mut same = harness.config("same");
    same.node.cluster = cluster.to_string();
    for (config, expected) in [(harness.config("new"), "of cluster"), (same, "older state")] {
        let empty = Node::open(config).await.unwrap();
        assert_refused(harness.backup(&empty).await, expected);
        empty.close().await.unwrap();
    }
    assert_eq!(harness.repository.list().await.unwrap().len(), 1);
}

#[tokio::test]
async fn moment_in_a_gap_of_the_log_is_refused() {
    let harness = Harness::new();
    let node = Node::open(harness.forgetful("n1")).await.unwrap();
    let first = harness.backup(&node).await.unwrap().backup;
    // The log is trimmed in pieces, and the trim becomes visible with a later write.
    while node.status().groups[0].log_first <= first.head.groups[0].position.index + 1 {
        put(&node, 0, "large", vec![0; 300 << 10]).await;
    }
    put(&node, 0, "key", "value").await;
    let second = harness.backup(&node).await.unwrap();
    node.close().await.unwrap();
    assert_eq!(second.continues, Some(false));
    let between = RestorePoint::Moment(first.time + Duration::from_micros(1));
    assert_refused(harness.restore(&harness.config("other"), between).await, "log between");
    assert_eq!(harness.restored_value(RestorePoint::Newest, "key").await.unwrap(), "value");
}

#[test]
fn password_in_the_configured_url_is_not_shown() {
    let text = "[backup]\nurl = \"s3://me:hunter2@bucket\"";
    let message = quorate::Config::from_toml(text).unwrap_err().to_string();
    assert!(message.contains("backup.url") && !message.contains("hunter2"), "{message}");
}
