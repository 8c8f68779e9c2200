//! Prunes, and the schedule.

use std::fs::{self, File};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::{Duration, Instant, SystemTime};

use quorate::plugin::Clock;
use quorate::status::ProblemKind;
use quorate::{Node, NodeBuilder};
use quorate_backup::{BackupError, RestorePoint};

use crate::harness::{Harness, checkpoint, has_problem, options, put, until};

const ONE: NonZeroU32 = NonZeroU32::MIN;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[tokio::test]
async fn prune_keeps_the_chunks_that_a_kept_backup_shares() {
    let harness = Harness::new();
    let node = Node::open(harness.forgetful("n1")).await.unwrap();
    put(&node, 0, "large", vec![1; 600 << 10]).await;
    let mut ids = Vec::new();
    for value in ["1", "2", "3"] {
        put(&node, 0, "small", value).await;
        checkpoint(&node).await;
        ids.push(harness.backup(&node).await.unwrap().backup.id);
    }
    node.close().await.unwrap();
    assert_eq!(harness.repository.prune(ONE, DAY).await.unwrap().kept, 3);
    let pruned = harness.repository.prune(ONE, Duration::ZERO).await.unwrap();
    assert!(pruned.removed == ids[..2] && pruned.freed_bytes > 0, "{pruned:?}");
    assert_eq!(harness.repository.list().await.unwrap(), ids[2..]);
    assert_eq!(harness.restored_value(RestorePoint::Newest, "small").await.unwrap(), "3");

    // The chunks of an unreadable manifest are unknown, so all of them stay.
    let chunks = harness.files("chunks").len();
    fs::write(&harness.files("backups")[0], "?").unwrap();
    let refused = harness.repository.prune(ONE, Duration::ZERO).await;
    assert!(matches!(refused, Err(BackupError::Corrupt { .. })));
    assert_eq!(harness.files("chunks").len(), chunks);
}

#[tokio::test]
async fn backup_takes_no_lease_until_the_node_has_begun() {
    let harness = Harness::new();
    let node = Node::open(harness.config("node")).await.unwrap();
    node.close().await.unwrap();
    harness.backup(&node).await.unwrap_err();
    assert!(!harness.path("store/running").exists());
}

#[tokio::test]
async fn backup_and_prune_exclude_each_other_until_a_lease_expires() {
    let harness = Harness::new();
    let node = Node::open(harness.config("n1")).await.unwrap();
    put(&node, 0, "key", "value").await;
    harness.backup(&node).await.unwrap();
    // The location now looks like that of a backup that has not written its manifest yet.
    fs::remove_file(&harness.files("backups")[0]).unwrap();
    let lease = File::create(harness.path("store/running/backup-1")).unwrap();
    lease.set_modified(SystemTime::now() + DAY).unwrap();
    let prune = async || harness.repository.prune(ONE, Duration::ZERO).await;
    assert!(matches!(prune().await, Err(BackupError::Busy { .. })));
    assert!(!harness.files("chunks").is_empty());
    lease.set_modified(SystemTime::now() - DAY).unwrap();
    prune().await.unwrap();
    assert!(harness.files("chunks").is_empty() && harness.files("running").is_empty());

    File::create(harness.path("store/running/prune-1")).unwrap();
    let mut impatient = options();
    (impatient.within, impatient.consistency) = (Duration::ZERO, quorate::Consistency::Local);
    let refused = harness.repository.backup(node.replicator().as_ref(), &impatient).await;
    assert!(matches!(refused, Err(BackupError::Busy { .. })), "{refused:?}");
    node.close().await.unwrap();
}

#[tokio::test]
async fn schedule_reports_failures_and_then_backs_up_and_prunes() {
    let harness = Harness::new();
    let node = Arc::new(Node::open(harness.config("n1")).await.unwrap());
    fs::write(harness.path("store"), "not a directory").unwrap();
    let schedule = harness.schedule(&node, Duration::from_millis(20));
    until(async || node.metrics().backups.unwrap().failures > 0).await;
    assert!(has_problem(&node, ProblemKind::BackupFailing));
    fs::remove_file(harness.path("store")).unwrap();
    until(async || {
        let oldest = harness.repository.list().await.unwrap().first().map(ToString::to_string);
        oldest.is_some_and(|id| !id.starts_with("000001"))
    })
    .await;
    schedule.stop().await;
    assert!(node.metrics().backups.unwrap().newest.is_some());
    assert!(!has_problem(&node, ProblemKind::BackupFailing));
    Arc::into_inner(node).expect("the schedule has released the node").close().await.unwrap();
}

/// A clock whose calendar is off by a number of days.
#[derive(Debug)]
struct WrongCalendar {
    began: Instant,
    days: AtomicI32,
}

impl Clock for WrongCalendar {
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn calendar(&self) -> SystemTime {
        let days = self.days.load(Ordering::SeqCst);
        let offset = DAY * days.unsigned_abs();
        if days < 0 { SystemTime::now() - offset } else { SystemTime::now() + offset }
    }
}

#[tokio::test]
async fn ages_follow_the_clock_of_the_node_unless_it_is_ahead_of_the_store() {
    let harness = Harness::new();
    let clock = Arc::new(WrongCalendar { began: Instant::now(), days: (-30).into() });
    let builder = NodeBuilder::new(harness.config("n1")).clock(Arc::clone(&clock) as _);
    let node = builder.open().await.unwrap();
    let kept_after_backup = async |day, keep_for| {
        clock.days.store(day, Ordering::SeqCst);
        let time = harness.backup(&node).await.unwrap().backup.time;
        assert_eq!(time + DAY < SystemTime::now(), day < 0);
        harness.repository.prune(ONE, keep_for).await.unwrap().kept
    };
    assert_eq!(kept_after_backup(-30, 7 * DAY).await, 1);
    assert_eq!(kept_after_backup(-25, 7 * DAY).await, 2);
    assert_eq!(kept_after_backup(-20, 7 * DAY).await, 2);
    assert_eq!(kept_after_backup(365, 22 * DAY).await, 2);
    node.close().await.unwrap();
}

#[tokio::test]
async fn schedule_reports_each_lease_that_keeps_blocking_it() {
    let harness = Harness::new();
    let node = Arc::new(Node::open(harness.config("n1")).await.unwrap());
    fs::create_dir_all(harness.path("store/running")).unwrap();
    // The last lease never expires. It stops the prunes, but not the backups.
    for (name, ahead) in [("backup-1", 0), ("prune-1", 0), ("backup-2", 1)] {
        let lease = harness.path("store/running").join(name);
        File::create(&lease).unwrap().set_modified(SystemTime::now() + ahead * DAY).unwrap();
        let schedule = harness.schedule(&node, Duration::from_millis(20));
        until(async || node.metrics().backups.unwrap().failures > 0).await;
        until(async || harness.repository.list().await.unwrap().len() >= 2 * ahead as usize).await;
        schedule.stop().await;
        fs::remove_file(lease).unwrap();
    }
    node.close().await.unwrap();
}

#[tokio::test]
async fn schedule_repeats_a_failed_prune_without_a_further_backup() {
    let harness = Harness::new();
    let node = Arc::new(Node::open(harness.config("n1")).await.unwrap());
    harness.backup(&node).await.unwrap();
    let corrupt = harness.path("store/backups/000000-0000000000000000");
    fs::write(&corrupt, "?").unwrap();
    let schedule = harness.schedule(&node, Duration::from_millis(20));
    until(async || has_problem(&node, ProblemKind::PruneFailing)).await;
    // A closed node makes no further backups.
    node.close().await.unwrap();
    fs::remove_file(corrupt).unwrap();
    until(async || !has_problem(&node, ProblemKind::PruneFailing)).await;
    assert_eq!(harness.files("backups").len(), 1);
    schedule.stop().await;
}
