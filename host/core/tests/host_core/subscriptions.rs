//! Subscriptions: every accepted frame once, in order, from memory or from the log.

use bytes::Bytes;
use quorate_host_core::{
    CheckpointPolicy, CoreConfig, Fetched, Retain, SubscriptionEndReason, SubscriptionId,
};
use quorate_replicator::*;
use quorate_storage::Record;

use crate::harness::*;

pub(crate) fn subscribe(
    harness: &mut Harness,
    scope: Scope,
    from: &Cursor,
) -> Result<SubscriptionId, SubscribeError> {
    let responder = harness.number();
    harness.core.subscribe(scope, from, responder, &mut harness.effects);
    harness.turn();
    let (answered, begun) = harness.subscribed.pop().expect("an answer");
    assert_eq!(answered, responder);
    begun
}

/// Handles all available chunks, and returns their payloads in order.
pub(crate) fn handle(harness: &mut Harness, id: SubscriptionId) -> Vec<String> {
    let mut payloads = Vec::new();
    while !harness.chunks.is_empty() {
        for chunk in std::mem::take(&mut harness.chunks) {
            assert_eq!(chunk.subscription, id);
            assert!(chunk.frames.is_sorted_by_key(|accepted| accepted.position));
            if !chunk.frames.is_empty() {
                harness.core.handled(id);
            }
            payloads.extend(
                chunk.frames.iter().map(|a| String::from_utf8_lossy(&a.frame.payload).into_owned()),
            );
        }
        harness.turn();
    }
    payloads
}

pub(crate) fn decide_all(harness: &mut Harness, serials: std::ops::RangeInclusive<u64>) {
    for serial in serials {
        let _ = harness.decide(frame(1, serial, &serial.to_string())).unwrap();
    }
}

pub(crate) fn numbers(range: std::ops::RangeInclusive<u64>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

#[test]
fn a_subscriber_gets_old_frames_from_the_log_and_new_ones_as_they_come() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    decide_all(&mut harness, 1..=10);
    let id = subscribe(&mut harness, Scope::All, &Cursor::beginning()).unwrap();
    assert_eq!(handle(&mut harness, id), numbers(1..=10));
    decide_all(&mut harness, 11..=12);
    assert_eq!(handle(&mut harness, id), numbers(11..=12));
}

#[test]
fn log_replay_skips_repeated_and_rejected_frames() {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1, ..config.checkpoint };
    config.retain = Retain { bytes: 1 << 30, ..config.retain };
    let mut harness = Harness::open(config.clone());
    harness.open_session(1);
    decide_all(&mut harness, 1..=3);
    decide_all(&mut harness, 2..=4);
    assert_eq!(harness.decide(frame(1, 1, "other")), Ok(Decision::Reject(Rejection::IdReused)));
    while !harness.jobs.is_empty() {
        harness.store();
    }
    // After a restart, the skipped slots must come from the checkpoint.
    let mut harness = harness.restart(config);
    let id = subscribe(&mut harness, Scope::All, &Cursor::beginning()).unwrap();
    assert_eq!(handle(&mut harness, id), numbers(1..=4));
}

#[test]
fn stalled_subscriber_buffers_nothing_and_resumes() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let id = subscribe(&mut harness, Scope::All, &Cursor::now()).unwrap();
    decide_all(&mut harness, 1..=1);
    assert_eq!(harness.chunks.len(), 1);
    // While the subscriber handles the first chunk, 30 MiB are decided, more than the cache holds.
    for serial in 2..=301 {
        let payload = format!("{serial}{}", " ".repeat(100_000));
        let _ = harness.decide(Frame { settled: serial, ..frame(1, serial, &payload) }).unwrap();
    }
    assert_eq!(harness.chunks.len(), 1, "one chunk at a time");
    let handled = handle(&mut harness, id);
    let handled: Vec<u64> = handled.iter().map(|line| line.trim().parse().unwrap()).collect();
    assert_eq!(handled, (1..=301).collect::<Vec<_>>());
}

#[test]
fn a_cursor_inside_a_batch_neither_repeats_nor_misses() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    for serial in 1..=6 {
        harness.propose(frame(1, serial, &serial.to_string()), std::time::Duration::from_secs(1));
    }
    harness.run();
    let third = harness.proposed[2].1.clone().unwrap().accepted().unwrap().position;
    assert_eq!(third.slot, 2, "all six are in one batch");
    let id = subscribe(&mut harness, Scope::All, &Cursor::after([third])).unwrap();
    assert_eq!(handle(&mut harness, id), numbers(4..=6));
}

#[test]
fn a_scope_filters_and_the_cursor_moves_all_the_same() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let other = ShardKey::new("else", "where").unwrap();
    for serial in 1..=6 {
        let shard = if serial % 2 == 0 { other.clone() } else { shard() };
        let payload = serial.to_string();
        let _ = harness.decide(Frame { shard, ..frame(1, serial, &payload) }).unwrap();
    }
    for (scope, wanted) in [
        (Scope::Shard(other.clone()), vec!["2", "4", "6"]),
        (Scope::Org("org".into()), vec!["1", "3", "5"]),
        (Scope::Org("nobody".into()), vec![]),
        (Scope::Group(GroupId::new(1)), vec![]),
    ] {
        let id = subscribe(&mut harness, scope, &Cursor::beginning()).unwrap();
        let reached = harness.chunks.last().expect("a chunk").reached;
        assert_eq!(handle(&mut harness, id), wanted);
        assert!(reached.index > 1);
        harness.core.unsubscribe(id);
    }
}

#[test]
fn trimmed_and_future_cursors_are_reported() {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1 << 20, ..config.checkpoint };
    config.retain = Retain { bytes: 0, ..config.retain };
    let mut harness = Harness::open(config);
    harness.open_session(1);
    let payload = "x".repeat(500 << 10);
    for serial in 1..=10 {
        let _ = harness.decide(Frame { settled: serial, ..frame(1, serial, &payload) }).unwrap();
        while !harness.jobs.is_empty() {
            harness.store();
        }
    }
    let gone = subscribe(&mut harness, Scope::All, &Cursor::beginning()).unwrap_err();
    let SubscribeError::Compacted { oldest, snapshot: Some(snapshot) } = gone else {
        panic!("{gone}");
    };
    assert_eq!(oldest.index, harness.first);
    assert_eq!(snapshot.index, harness.stored.as_ref().unwrap().index);
    let id = subscribe(&mut harness, Scope::All, &Cursor::after([snapshot])).unwrap();
    assert_eq!(handle(&mut harness, id).len() as u64, 11 - snapshot.index);
    let ahead = Position { index: 99, ..snapshot };
    let error = subscribe(&mut harness, Scope::All, &Cursor::after([ahead])).unwrap_err();
    assert!(matches!(error, SubscribeError::Ahead { .. }), "{error}");
}

/// Returns a node that retains no log, and has decided a duplicate, a rejected frame and `large`
/// large frames.
fn trimming(large: u64) -> (CoreConfig, Harness) {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1 << 20, ..config.checkpoint };
    config.retain = Retain { bytes: 0, ..config.retain };
    let mut harness = Harness::open(config.clone());
    harness.open_session(1);
    let _ = harness.decide(frame(1, 1, "1")).unwrap();
    let _ = harness.decide(frame(1, 1, "1")).unwrap();
    assert_eq!(harness.decide(frame(1, 1, "other")), Ok(Decision::Reject(Rejection::IdReused)));
    let payload = "x".repeat(500 << 10);
    for serial in 2..2 + large {
        let _ = harness.decide(Frame { settled: serial, ..frame(1, serial, &payload) }).unwrap();
    }
    (config, harness)
}

#[test]
fn skipped_slots_are_kept_until_the_trim_is_durable() {
    let (config, mut harness) = trimming(4);
    // Store the next checkpoint while the trim is not yet durable.
    let job = harness.jobs.remove(0);
    let index = job.index;
    harness.stored.get_or_insert_default().write(job);
    harness.core.checkpointed(harness.now, index, &mut harness.effects);
    harness.turn();
    assert!(harness.pending.iter().any(|write| matches!(write.record, Record::Trim { .. })));
    harness.now += config.checkpoint.interval;
    harness.turn();
    let job = harness.jobs.pop().expect("a checkpoint is due");
    harness.stored.get_or_insert_default().write(job);
    let mut harness = harness.restart(config);
    assert_eq!(harness.core.status().log_first, 1);
    let id = subscribe(&mut harness, Scope::All, &Cursor::beginning()).unwrap();
    let given = handle(&mut harness, id);
    let small: Vec<_> = given.iter().filter(|payload| payload.len() < 10).collect();
    assert_eq!(small, ["1"]);
}

#[test]
fn entries_trimmed_during_a_fetch_are_not_delivered() {
    let (_, mut harness) = trimming(3);
    let responder = harness.number();
    harness.core.subscribe(Scope::All, &Cursor::beginning(), responder, &mut harness.effects);
    while harness.core.turn(harness.now, &mut harness.effects) {}
    let fetch = harness.effects.fetches.pop().expect("the log is read");
    let read = harness.entries.iter().filter(|entry| fetch.range.contains(&entry.index)).take(4);
    let read = read.map(|entry| (entry.clone(), Bytes::new())).collect();
    harness.store();
    assert!(harness.first > fetch.range.start);
    harness.core.fetched(fetch.reader, Fetched::Entries(read), &mut harness.effects);
    let over = harness.effects.over.pop();
    assert!(matches!(over, Some((_, SubscriptionEndReason::Compacted { .. }))), "{over:?}");
    assert!(harness.effects.chunks.is_empty());
}
