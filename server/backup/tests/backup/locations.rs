//! A location belongs to one timeline of one cluster, and to one user.

use std::fs;
use std::num::NonZeroU32;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::sync::Arc;
use std::time::Duration;

use quorate::Node;
use quorate::status::Timeline;
use quorate_backup::{Repository, RestoreOptions, RestorePoint};

use crate::harness::{Harness, assert_refused, options, put, until};

/// Restores the newest backup under its cluster id, and opens the result.
async fn fork(harness: &Harness, name: &str) -> Node {
    let (config, mut keep) = (harness.config(name), RestoreOptions::default());
    keep.keep_identity = true;
    harness.repository.restore(&config, &keep).await.unwrap();
    Node::open(config).await.unwrap()
}

#[tokio::test]
async fn timelines_of_one_cluster_do_not_share_a_location() {
    let (harness, second) = (Harness::new(), Harness::new());
    let live = Node::open(harness.config("live")).await.unwrap();
    put(&live, 0, "key", "value").await;
    assert_eq!(harness.backup(&live).await.unwrap().backup.timeline, Timeline::FIRST);
    let (one, other) = (fork(&harness, "one").await, fork(&harness, "other").await);
    assert_refused(harness.backup(&one).await, "each timeline needs a location of its own");
    let forked = second.backup(&one).await.unwrap().backup;
    assert_eq!(forked.timeline.parent, Some(Timeline::FIRST.id));
    assert_eq!(second.repository.describe(forked.id).await.unwrap(), forked);
    for node in [&other, &live] {
        assert_refused(second.backup(node).await, &format!("in timeline {}", forked.timeline.id));
    }
    harness.backup(&live).await.unwrap();

    // Two locations were copied into one.
    let stray = harness.path("store/backups").join(forked.id.to_string());
    fs::copy(&second.files("backups")[0], stray).unwrap();
    let pruned = harness.repository.prune(NonZeroU32::MIN, Duration::ZERO).await;
    assert_refused(pruned, &forked.id.to_string());
    assert_eq!(harness.files("backups").len(), 3);
    for node in [live, one, other] {
        node.close().await.unwrap();
    }
}

#[tokio::test]
async fn schedule_neither_counts_nor_prunes_the_backups_of_others() {
    let harness = Harness::new();
    let live = Node::open(harness.config("live")).await.unwrap();
    for value in ["1", "2"] {
        put(&live, 0, "key", value).await;
        harness.backup(&live).await.unwrap();
    }
    live.close().await.unwrap();
    let ids = harness.repository.list().await.unwrap();
    for node in [fork(&harness, "drill").await, Node::open(harness.config("new")).await.unwrap()] {
        let node = Arc::new(node);
        // With the long interval, the backups of the other cluster are not due for a successor.
        for (interval, failures) in [(Duration::from_secs(20), 1), (Duration::from_millis(20), 3)] {
            let schedule = harness.schedule(&node, interval);
            until(async || node.metrics().backups.unwrap().failures >= failures).await;
            schedule.stop().await;
            assert_eq!(node.metrics().backups.unwrap().newest, None);
            assert_eq!(harness.repository.list().await.unwrap(), ids);
        }
        node.close().await.unwrap();
    }
}

#[tokio::test]
async fn backup_of_format_2_is_restored() {
    let mut harness = Harness::new();
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/v2");
    harness.repository = Repository::open(golden).unwrap();
    let backup = harness.repository.describe(harness.repository.newest().await.unwrap()).await;
    assert_eq!(backup.unwrap().timeline.to_string(), "0d2c490f70ce3d66 (forked from first)");
    for key in ["checkpoint", "log"] {
        assert_eq!(harness.restored_value(RestorePoint::Newest, key).await.unwrap(), key);
    }
}

#[tokio::test]
async fn backup_by_root_belongs_to_the_owner_of_the_location() {
    const SERVICE: u32 = 65_534;
    let harness = Harness::new();
    fs::create_dir(harness.path("store")).unwrap();
    if chown(harness.path("store"), Some(SERVICE), None).is_err() {
        quorate_conformance::skip("only root can give a directory to another user");
        return;
    }
    let node = Node::open(harness.config("n1")).await.unwrap();
    put(&node, 0, "key", "value").await;
    harness.backup(&node).await.unwrap();
    for path in ["", "backups", "chunks"].into_iter().flat_map(|folder| harness.files(folder)) {
        assert_eq!(path.metadata().unwrap().uid(), SERVICE, "{path:?}");
    }
    // A new location stays with root, even in the directory of another user.
    let below = Repository::open(harness.path("store/new").to_str().unwrap()).unwrap();
    below.backup(node.replicator().as_ref(), &options()).await.unwrap();
    assert_eq!(harness.path("store/new/backups").metadata().unwrap().uid(), 0);
    node.close().await.unwrap();
}

#[test]
fn mistyped_url_is_not_taken_for_a_directory() {
    for url in ["s3:/b/p", "S3:b", "s3//b", "gs:/b", "file:/b", "nas:/b", "s3:/me:hunter2@b"] {
        let message = Repository::open(url).unwrap_err().to_string();
        assert!(message.contains("s3://BUCKET") && !message.contains("hunter2"), "{message}");
    }
    Repository::open("backups/2027-03-01T14:30").unwrap();
}

#[tokio::test]
async fn file_url_is_percent_decoded() {
    let harness = Harness::new();
    let node = Node::open(harness.config("n1")).await.unwrap();
    let encoded = Repository::open(&format!("file://{}", harness.path("st%6Fre").display()));
    let created = encoded.unwrap().backup(node.replicator().as_ref(), &options()).await.unwrap();
    assert_eq!(harness.repository.list().await.unwrap(), [created.backup.id]);
    node.close().await.unwrap();
}
