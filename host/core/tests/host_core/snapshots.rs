//! Installation of snapshots.

use quorate_host_core::{Fetched, SubscriptionEndReason};
use quorate_replicator::{Cursor, Frame, Scope};

use crate::harness::*;
use crate::scripted::*;

/// Returns the checkpoint of another node that is a few batches ahead.
fn snapshot(line: &str) -> Stored {
    let mut config = config();
    config.checkpoint.log_bytes = 1;
    let mut harness = Harness::open(config);
    harness.open_session(1);
    harness.store();
    let _ = harness.decide(frame(1, 1, line)).unwrap();
    harness.store();
    harness.stored.expect("it was stored")
}

#[test]
fn snapshot_is_kept_from_log_reset_until_install() {
    let snapshot = snapshot("a line");
    let (script, mut harness) = open();
    harness.staged(&snapshot);
    assert_eq!(std::mem::take(&mut harness.discarded), [snapshot.index], "it is not wanted");
    script.with(|script| script.accepts_snapshots = true);
    harness.staged(&snapshot);
    // The sender may miss the acknowledgement and offer the snapshot again. The engine ignores it.
    harness.staged(&snapshot);
    assert!(harness.flush(), "the log begins after it");
    harness.turn();
    harness.staged(&snapshot);
    assert_eq!(harness.discarded, []);
    harness.install(&snapshot).unwrap();
    assert_eq!(harness.core.status().applied, snapshot.index);
}

/// The node's other groups must keep running.
#[test]
fn panic_during_snapshot_restore_is_reported() {
    let snapshot = snapshot("unreadable");
    let (script, mut harness) = open();
    script.with(|script| script.accepts_snapshots = true);
    harness.staged(&snapshot);
    harness.run();
    let error = harness.install(&snapshot).unwrap_err().to_string();
    assert!(error.contains("unexpected payload"), "{error}");
}

#[test]
fn subscriber_that_reads_a_reset_log_is_sent_to_the_new_snapshot() {
    let snapshot = snapshot("a line");
    let (script, mut harness) = open();
    harness.propose(Frame::open_session(session(2), shard()), LONG);
    let opened = script.take(&mut harness);
    script.deliver(&mut harness, opened);
    harness.core.subscribe(Scope::All, &Cursor::beginning(), 1, &mut harness.effects);
    while harness.core.turn(harness.now, &mut harness.effects) {}
    let read = harness.effects.fetches.pop().expect("the log is read");
    script.with(|script| script.accepts_snapshots = true);
    harness.staged(&snapshot);
    harness.run();

    harness.first = snapshot.index + 1;
    harness.core.fetched(read.reader, Fetched::Trimmed(harness.first), &mut harness.effects);
    assert_eq!(harness.effects.over, [], "there is nothing to resume from yet");
    harness.install(&snapshot).unwrap();
    harness.turn();
    let [(_, SubscriptionEndReason::Compacted { snapshot: Some(at), .. })] = harness.over[..]
    else {
        panic!("{:?}", harness.over);
    };
    assert_eq!(at.index, snapshot.index);
}
