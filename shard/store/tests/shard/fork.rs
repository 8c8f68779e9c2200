//! Revisions after a restore or a recovery.

use std::time::{Duration, UNIX_EPOCH};

use quorate_replicator::{StateMachine as _, Timeline};
use quorate_shard::kv::{Changes, Op};
use quorate_shard::{Shards, ShardsBuilder};

use crate::support::{Harness, shard};

const NOW: u64 = 1_800_000_000;
const FLOOR: u64 = NOW * 1_000_000;

fn builder() -> ShardsBuilder {
    Shards::builder().history_bytes(1 << 20).limit(|limits| limits.changes_max = 2)
}

/// Writes a key, and returns its revision.
fn put(harness: &mut Harness, name: &str) -> u64 {
    harness.op(&shard(name), Op::put(b"k", b"v").encode());
    harness.shards.kv().revision(&shard(name)).unwrap()
}

fn backup() -> Harness {
    let mut harness = Harness::new(builder());
    assert_eq!([put(&mut harness, "a/old"), put(&mut harness, "a/old")], [1, 2]);
    harness.checkpoint();
    harness
}

fn restore(backup: &Harness, seconds: u64) -> Harness {
    let mut harness = backup.restored(builder());
    harness.fork(seconds);
    harness.restored(builder())
}

/// Returns the revisions of the changes, or the oldest one if they are compacted.
fn changes(harness: &Harness, name: &str, from: u64) -> Result<Vec<u64>, u64> {
    match harness.shards.kv().changes(&shard(name), from, b"", 9).unwrap() {
        Changes::Changes { changes, .. } => Ok(changes.iter().map(|it| it.revision).collect()),
        Changes::Compacted { oldest } => Err(oldest),
        other => panic!("{other:?}"),
    }
}

#[test]
fn revisions_jump_and_the_earlier_ones_are_compacted() {
    let mut restored = restore(&backup(), NOW);
    let got = restored.shards.kv().get(&shard("a/old"), b"k").unwrap();
    assert_eq!((got.revision, got.entry.unwrap().modified), (FLOOR, 2));
    assert_eq!(put(&mut restored, "a/old"), FLOOR + 1);
    for from in [1, 3, 4, FLOOR] {
        assert_eq!(changes(&restored, "a/old", from), Err(FLOOR + 1));
    }
    assert_eq!(changes(&restored, "a/old", FLOOR + 1), Ok(vec![FLOOR + 1]));
    assert_eq!(restored.shards.kv().get_at(&shard("a/old"), b"k", 3), Ok(None));
}

#[test]
fn namespace_of_the_lost_timeline_begins_above_it() {
    let mut restored = restore(&backup(), NOW);
    assert_eq!(changes(&restored, "a/lost", 4), Err(FLOOR + 1));
    assert_eq!(changes(&restored, "a/lost", 1), Ok(vec![]));
    let revisions: Vec<_> = (0..3).map(|_| put(&mut restored, "a/lost")).collect();
    assert_eq!(revisions, [FLOOR + 1, FLOOR + 2, FLOOR + 3]);
    assert_eq!(changes(&restored, "a/lost", 4), Err(FLOOR + 1));
    assert_eq!(changes(&restored, "a/lost", 1), Ok(revisions));
}

#[test]
fn later_restore_of_one_backup_begins_above_the_earlier_one() {
    let mut backup = restore(&backup(), NOW);
    put(&mut backup, "a/old");
    backup.checkpoint();
    let [first, second] = [1, 2].map(|later| put(&mut restore(&backup, NOW + later), "a/old"));
    assert_eq!([first, second], [FLOOR + 1_000_001, FLOOR + 2_000_001]);

    let skips = |view: quorate_shard::ShardView<'_>| {
        [2, 3, FLOOR, FLOOR + 1, FLOOR + 2, first].map(|revision| view.has_skipped(revision))
    };
    let skipped = restore(&backup, NOW + 2).shards.read(&shard("a/old"), skips).unwrap();
    assert_eq!(skipped, Some([false, true, false, false, true, true]));
}

#[test]
fn wrong_clock_neither_repeats_revisions_nor_exceeds_the_numbers_of_json() {
    let backup = restore(&backup(), NOW);
    let mut firsts = Vec::from([0, 5, NOW - 9, NOW, NOW * 100].map(|seconds| {
        let mut harness = restore(&backup, seconds);
        put(&mut harness, "a/new")
    }));
    // A clock that is behind makes a timeline begin just after its parent.
    let parent = Timeline::FIRST.fork(1, UNIX_EPOCH + Duration::from_secs(NOW));
    let mut behind = backup.restored(builder());
    behind.machine.begin_timeline(&parent.fork(77, UNIX_EPOCH));
    firsts.extend([put(&mut behind, "a/old"), FLOOR, 1 << 53]);
    firsts.sort_unstable();
    assert_eq!((firsts[0], firsts[7]), (FLOOR, 1 << 53));
    assert!(firsts.windows(2).all(|pair| pair[1] - pair[0] > 1_000_000), "{firsts:?}");
}

#[test]
fn namespace_forgets_only_its_oldest_jumps() {
    let mut harness = backup();
    (0..65).for_each(|later| harness.fork(NOW + later));
    let skips = |view: quorate_shard::ShardView<'_>| [3, FLOOR + 1].map(|it| view.has_skipped(it));
    let restored = harness.restored(builder());
    assert_eq!(restored.shards.read(&shard("a/old"), skips), Ok(Some([false, true])));
}
