//! Driver switches preserve positions, cursors, sessions and log time.

use quorate_driver_local::{Local, LocalConfig};
use quorate_host_core::{CheckpointPolicy, CoreConfig, HandOverError, Inheritance};
use quorate_replicator::*;
use quorate_storage::Record;

use crate::harness::*;
use crate::scripted::{Scripted, open_with};
use crate::subscriptions::{decide_all, handle, numbers, subscribe};

/// Returns a node that has decided ten frames, and the position of the last.
fn ten() -> (Harness, Position) {
    ten_with(config())
}

fn ten_with(config: CoreConfig) -> (Harness, Position) {
    let mut harness = Harness::open(config);
    harness.open_session(1);
    decide_all(&mut harness, 1..=9);
    let last = harness.decide(frame(1, 10, "10")).unwrap();
    (harness, last.accepted().unwrap().position)
}

fn compacted(error: &SubscribeError) -> (Position, Position) {
    let SubscribeError::Compacted { oldest, snapshot: Some(snapshot) } = error else {
        panic!("{error}")
    };
    (*oldest, *snapshot)
}

#[test]
fn the_epoch_rises_and_nothing_else_changes() {
    let (mut harness, last) = ten();
    harness.pass(5000);
    harness.open_session(2);
    let answers: Vec<_> =
        (8..=10).map(|at| harness.decide(frame(1, at, &at.to_string()))).collect();
    let before = harness.core.inheritance();

    let mut harness = harness.inherit(config());
    let after = harness.core.inheritance();
    let Inheritance { position, log_time, sessions, .. } = after;
    assert_eq!((position.epoch, position.index), (2, before.position.index + 1));
    assert_eq!((log_time, sessions), (before.log_time, 2));
    assert_ne!(after.history, before.history, "the epoch is part of the history");
    // Retries of earlier frames get the original answer and position.
    for (serial, answer) in (8..=10).zip(answers) {
        assert_eq!(harness.decide(frame(1, serial, &serial.to_string())), answer);
    }
    let fresh = harness.decide(frame(1, 11, "11")).unwrap().accepted().unwrap();
    assert!(fresh.position > last && fresh.position > position, "{fresh:?}");
    assert_eq!(fresh.reply, Reply::Known("11".into()));

    // The same holds after a restart and a second switch.
    let harness = harness.restart(config());
    let mut harness = harness.inherit(config());
    assert_eq!(harness.core.position().epoch, 3);
    let again = harness.decide(frame(1, 11, "11")).unwrap();
    assert_eq!(again, Decision::Accept(fresh));
}

#[test]
fn caught_up_subscriber_resumes_in_the_next_epoch() {
    let (harness, last) = ten();
    let reached = harness.core.position();
    let mut harness = harness.inherit(config());
    let began = harness.core.position();
    decide_all(&mut harness, 11..=12);
    for cursor in [last, reached, began] {
        let id = subscribe(&mut harness, Scope::All, &Cursor::after([cursor])).unwrap();
        assert_eq!(handle(&mut harness, id), numbers(11..=12), "after {cursor}");
        harness.core.unsubscribe(id);
    }
}

#[test]
fn subscriber_may_skip_epochs_without_accepted_frames() {
    let (harness, last) = ten();
    let reached = harness.core.position();
    let mut harness = harness.inherit(config());
    let second = harness.core.position();
    // A repeated frame takes an index and is not accepted.
    let _ = harness.decide(frame(1, 10, "10")).unwrap();
    let quiet = harness.core.position();
    let harness = harness.inherit(config());
    let third = harness.core.position();
    let mut harness = harness.inherit(config());
    let fourth = harness.core.position();
    assert_eq!((second.epoch, third.epoch, fourth.epoch), (2, 3, 4));
    decide_all(&mut harness, 11..=12);
    for cursor in [last, reached, second, quiet, third, fourth] {
        let id = subscribe(&mut harness, Scope::All, &Cursor::after([cursor])).unwrap();
        assert_eq!(handle(&mut harness, id), numbers(11..=12), "after {cursor}");
        harness.core.unsubscribe(id);
    }
    // A cursor is invalid if it is past the end of its epoch, or before the last accepted frame.
    let lost = [
        Position { index: second.index, ..reached },
        Position { index: third.index, ..second },
        Position { index: fourth.index, ..third },
        Position { index: last.index - 1, slot: u32::MAX, ..reached },
    ];
    for cursor in lost {
        let error = subscribe(&mut harness, Scope::All, &Cursor::after([cursor])).unwrap_err();
        assert_eq!(compacted(&error).1, fourth, "after {cursor}");
    }
}

#[test]
fn subscriber_may_skip_batches_without_accepted_frames() {
    let (mut harness, last) = ten();
    // A duplicate is not accepted again.
    let _ = harness.decide(frame(1, 10, "10")).unwrap();
    harness.open_session(3);
    let mut harness = harness.restart(config()).inherit(config());
    decide_all(&mut harness, 11..=11);
    let id = subscribe(&mut harness, Scope::All, &Cursor::after([last])).unwrap();
    assert_eq!(handle(&mut harness, id), numbers(11..=11));
}

#[test]
fn subscriber_missing_frames_of_an_old_epoch_is_sent_to_the_snapshot() {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1, ..config.checkpoint };
    let (mut harness, last) = ten_with(config.clone());
    while !harness.jobs.is_empty() {
        harness.store();
    }
    // Restart from a checkpoint that covers the whole log.
    let mut harness = harness.restart(config.clone()).inherit(config);
    let began = harness.core.position();
    decide_all(&mut harness, 11..=12);
    let earlier = Position { index: last.index - 1, slot: u32::MAX, ..last };
    for cursor in [Cursor::beginning(), Cursor::after([earlier])] {
        let (oldest, snapshot) =
            compacted(&subscribe(&mut harness, Scope::All, &cursor).unwrap_err());
        assert_eq!(snapshot, began, "{cursor}");
        assert!(oldest > began, "{cursor}");
        let id = subscribe(&mut harness, Scope::All, &Cursor::after([snapshot])).unwrap();
        assert_eq!(handle(&mut harness, id), numbers(11..=12));
        harness.core.unsubscribe(id);
    }
}

#[test]
fn subscriber_that_saw_lost_frames_is_sent_to_the_snapshot() {
    let (harness, last) = ten();
    // Other nodes continued the old epoch beyond the hand-over.
    let lost = Position { index: last.index + 5, ..last };
    let mut harness = harness.inherit(config());
    let began = harness.core.position();
    // Advance past the lost index, so that only the epoch reveals the problem.
    decide_all(&mut harness, 11..=30);
    let error = subscribe(&mut harness, Scope::All, &Cursor::after([lost])).unwrap_err();
    assert_eq!(compacted(&error).1, began);
    // The same holds after another switch, for cursors of both earlier epochs, even at indexes
    // without accepted frames.
    for _ in 0..5 {
        let _ = harness.decide(frame(1, 30, "30")).unwrap();
    }
    let quiet = Position { index: harness.core.position().index - 2, ..last };
    let mut harness = harness.inherit(config());
    for cursor in [lost, last, began, quiet] {
        let error = subscribe(&mut harness, Scope::All, &Cursor::after([cursor])).unwrap_err();
        assert_eq!(compacted(&error).1, harness.core.position());
    }
    // A cursor from a future epoch is ahead.
    let later = Position { epoch: 9, index: 1, ..last };
    let error = subscribe(&mut harness, Scope::All, &Cursor::after([later])).unwrap_err();
    assert!(matches!(error, SubscribeError::Ahead { .. }), "{error}");
}

#[test]
fn hand_over_of_possibly_stale_state_must_be_forced() {
    // The scripted engine cannot tell whether other nodes have decided more.
    let unsure = || {
        let mut config = config();
        config.volatile = true;
        open_with(config).1.core
    };
    let HandOverError::Unsure { missing } = unsure().hand_over(false).unwrap_err() else {
        panic!("expected an Unsure error");
    };
    assert!(missing.contains("other nodes"), "{missing}");
    let left = unsure().hand_over(true).unwrap();
    assert_eq!(left.missing, Some(missing));
    let refused = left.found(&Scripted::default(), &(), [2; 16]).unwrap_err();
    assert!(refused.to_string().contains("does not take over"), "{refused}");
}

#[test]
fn new_log_starts_after_the_inherited_index() {
    let (harness, _) = ten();
    let left = harness.leave(config());
    let position = left.state.position;
    let (job, records) = left.found(&Local, &LocalConfig::default(), [2; 16]).unwrap();
    assert_eq!(job.index, position.index);
    let [Record::Reset { index }] = &records[..] else { panic!("{records:?}") };
    assert_eq!(*index, position.index);
}
