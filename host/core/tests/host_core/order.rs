//! Order, durability, deadlines, limits and log time.

use std::time::Duration;

use quorate_host_core::{CheckpointPolicy, HashedFrame, Retain};
use quorate_replicator::*;

use crate::harness::*;
use crate::scripted::{self, LONG};

#[test]
fn nothing_is_accepted_before_it_is_durable() {
    let mut harness = Harness::open(config());
    harness.propose(Frame::open_session(session(1), shard()), Duration::from_secs(1));
    harness.turn();
    assert!(harness.proposed.is_empty(), "answered before the write was durable");
    assert_eq!(harness.core.status().applied, 0);
    harness.flush();
    harness.turn();
    assert_eq!(harness.proposed.len(), 1);
    assert_eq!(harness.core.status().applied, 1);
}

#[test]
fn frames_that_arrive_during_a_write_form_one_batch() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    // Two batches may be in flight: the first frame, and a large one of 64. The remaining frames
    // accumulate in a third.
    for serial in 1..=200 {
        harness.propose(frame(1, serial, "x"), Duration::from_secs(1));
        harness.turn();
    }
    harness.run();
    let positions: Vec<_> = harness
        .proposed
        .drain(..)
        .map(|(_, answer)| answer.unwrap().accepted().unwrap().position)
        .collect();
    assert!(positions.is_sorted(), "positions are in the order of proposing");
    assert_eq!(positions.last().map(|last| (last.index, last.slot)), Some((4, 134)));
}

#[test]
fn a_batch_has_bounded_frames_and_bytes() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let large = "x".repeat(limits::BATCH_BYTES_MAX / 3);
    for serial in 1..=7 {
        harness.propose(frame(1, serial, &large), Duration::from_secs(1));
    }
    harness.run();
    let slots: Vec<_> = harness
        .proposed
        .drain(..)
        .map(|(_, answer)| answer.unwrap().accepted().unwrap().position.slot)
        .collect();
    assert_eq!(slots, [0, 1, 0, 1, 0, 1, 0]);
}

#[test]
fn a_call_ends_at_its_deadline_and_the_frame_may_still_be_decided() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let slow = harness.propose(frame(1, 1, "a"), Duration::from_millis(100));
    let patient = harness.propose(frame(1, 2, "b"), Duration::from_millis(500));
    harness.turn();
    harness.pass(99);
    harness.turn();
    assert!(harness.proposed.is_empty());
    assert!(harness.core.wake_at(harness.now).unwrap() <= harness.now + Duration::from_millis(1));
    harness.pass(1);
    harness.turn();
    assert_eq!(harness.proposed, [(slow, Ok(Decision::Timeout))]);
    harness.run();
    assert_eq!(harness.proposed.len(), 2);
    assert_eq!(harness.proposed[1].0, patient);
    // The frame was already being written, so a retry returns its decision.
    let commit = harness.decide(frame(1, 1, "a")).unwrap().accepted().unwrap();
    assert_eq!(commit.reply, Reply::Known("1".into()));
    assert_eq!(harness.core.status().timeouts, 1);
}

#[test]
fn frames_that_were_never_offered_are_dropped_with_their_call() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    for serial in 1..=10 {
        harness.propose(frame(1, serial, "x"), Duration::from_millis(100));
        harness.turn();
    }
    // The first frame is placed, and nine wait for its flush.
    harness.pass(100);
    harness.turn();
    assert_eq!(harness.core.status().in_flight, 1);
    harness.run();
    assert_eq!(harness.core.status().in_flight, 0);
    assert_eq!(harness.core.status().accepted, 1);
}

#[test]
fn limits_have_typed_errors_and_lists_are_admitted_atomically() {
    let mut config = config();
    config.frames_in_flight_max = 3;
    config.bytes_in_flight_max = 10_000;
    config.frame_bytes_max = 5_000;
    let mut harness = Harness::open(config);
    harness.open_session(1);
    let long = Duration::from_secs(1);
    let large = harness.propose(frame(1, 1, &"x".repeat(5_001)), long);
    let too_large =
        ProposeError::TooLarge { what: "payload in bytes".into(), size: 5_001, limit: 5_000 };
    harness.turn();
    assert_eq!(harness.proposed.pop(), Some((large, Err(too_large))));
    let many: Vec<_> = (1..=4).map(|serial| HashedFrame::from(frame(1, serial, "x"))).collect();
    harness.core.propose_many(many[..2].to_vec(), long, 90, &mut harness.effects);
    harness.core.propose_many(many[2..].to_vec(), long, 91, &mut harness.effects);
    let frames = ProposeError::Overloaded { resource: Resource::Frames, limit: 3 };
    harness.run();
    assert_eq!(harness.proposed_many[0], (91, Err(frames)));
    assert_eq!(harness.proposed_many[1].1.as_ref().map(Vec::len), Ok(2));
    let big = "x".repeat(4_990);
    harness.propose(frame(1, 5, &big), long);
    let second = harness.propose(frame(1, 6, &big), long);
    let bytes = ProposeError::Overloaded { resource: Resource::Bytes, limit: 10_000 };
    harness.turn();
    assert_eq!(harness.proposed.pop(), Some((second, Err(bytes))));
    let none = Vec::new();
    harness.core.propose_many(none, long, 92, &mut harness.effects);
    harness.turn();
    assert_eq!(harness.proposed_many.pop(), Some((92, Ok(Vec::new()))));
}

#[test]
fn a_full_disk_refuses_proposals_and_nothing_else() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    harness.core.set_storage_full(true);
    assert_eq!(harness.decide(frame(1, 1, "a")), Err(ProposeError::StorageFull));
    harness.core.read(
        harness.now,
        Consistency::Linearizable,
        harness.now + Duration::from_secs(1),
        7,
        &mut harness.effects,
    );
    harness.run();
    assert!(matches!(harness.reads[..], [(7, Ok(_))]));
    harness.core.set_storage_full(false);
    assert!(harness.decide(frame(1, 1, "a")).is_ok());
}

#[test]
fn state_machine_deadline_triggers_exactly_one_empty_batch() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let _ = harness.decide(frame(1, 1, "alarm")).unwrap();
    let applied = harness.core.status().applied;
    let wake = harness.core.wake_at(harness.now).unwrap();
    assert_eq!(wake, harness.now + Duration::from_millis(50));
    harness.pass(49);
    harness.run();
    assert_eq!(harness.core.status().applied, applied);
    harness.pass(1);
    harness.run();
    assert_eq!(harness.core.status().applied, applied + 1);
    harness.pass(1000);
    harness.run();
    assert_eq!(harness.core.status().applied, applied + 1, "an idle group is silent");
    // The deadline was handled: the next line is the third.
    let commit = harness.decide(frame(1, 2, "x")).unwrap().accepted().unwrap();
    assert_eq!(commit.reply, Reply::Known("3".into()));
}

#[test]
fn log_time_keeps_pace_under_load_and_goes_on_after_a_restart() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    for serial in 1..=50 {
        harness.propose(frame(1, serial, "x"), Duration::from_secs(9));
        harness.turn();
        // Each batch takes 10 ms to become durable.
        harness.pass(10);
        harness.run();
    }
    let log_time = harness.core.status().log_time;
    assert!((480..=500).contains(&log_time.as_ms()), "{log_time} after 500 ms");
    let mut harness = harness.restart(config());
    assert_eq!(harness.core.status().log_time, log_time);
    harness.pass(30);
    let _ = harness.decide(frame(1, 51, "x")).unwrap();
    assert_eq!(harness.core.status().log_time, log_time.plus_ms(30));
}

#[test]
fn checkpoints_free_the_log_down_to_what_is_retained() {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1 << 20, ..config.checkpoint };
    config.retain = Retain { bytes: 2 << 20, age: Duration::ZERO };
    let mut harness = Harness::open(config.clone());
    harness.open_session(1);
    let payload = "x".repeat(100 << 10);
    let mut history = harness.core.status().history;
    for serial in 1..=100 {
        let _ = harness.decide(Frame { settled: serial, ..frame(1, serial, &payload) }).unwrap();
        assert_ne!(std::mem::replace(&mut history, harness.core.status().history), history);
        while !harness.jobs.is_empty() {
            harness.store();
        }
    }
    let kept: usize = harness.entries.len() * payload.len();
    assert!((2 << 20..5 << 20).contains(&kept), "{kept} bytes kept");
    assert_eq!(harness.core.status().log_first, harness.first);
    let harness = harness.restart(config);
    assert_eq!(harness.core.status().history, history);
    assert_eq!(harness.core.status().applied, 101);
}

#[test]
fn one_checkpoint_runs_at_a_time_and_later_frames_go_on() {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1, ..config.checkpoint };
    let mut harness = Harness::open(config.clone());
    harness.open_session(1);
    assert_eq!(harness.jobs.len(), 1);
    for serial in 1..=5 {
        let _ = harness.decide(frame(1, serial, "x")).unwrap();
    }
    assert_eq!(harness.jobs.len(), 1, "a second checkpoint began while the first was being stored");
    // The job holds the state from the start of the checkpoint, regardless of when it is stored.
    harness.store();
    assert_eq!(harness.stored.as_ref().unwrap().index, 1);
    let restarted = Harness::with(
        config,
        &quorate_driver_local::Local,
        &quorate_driver_local::LocalConfig::default(),
        harness.entries.clone(),
        harness.first,
        harness.stored.clone(),
    );
    assert_eq!(restarted.core.status().history, harness.core.status().history);
}

#[test]
fn without_stored_checkpoints_the_log_is_freed_all_the_same() {
    let mut config = config();
    config.volatile = true;
    config.checkpoint = CheckpointPolicy { log_bytes: 1 << 20, stored: false, ..config.checkpoint };
    config.retain = Retain { bytes: 1 << 20, age: Duration::ZERO };
    let mut harness = Harness::open(config);
    harness.open_session(1);
    let payload = "x".repeat(100 << 10);
    for serial in 1..=50 {
        let _ = harness.decide(Frame { settled: serial, ..frame(1, serial, &payload) }).unwrap();
    }
    assert!(harness.jobs.is_empty());
    assert!(harness.first > 20, "the log begins at {}", harness.first);
}

/// The shell handles no message during a turn, so a long one would silence all groups of the node.
#[test]
fn replay_of_few_large_frames_takes_several_turns() {
    let (mut harness, payload) = (Harness::open(config()), "x".repeat(900 << 10));
    harness.open_session(1);
    for serial in 1..=14 {
        let _ = harness.decide(Frame { settled: serial, ..frame(1, serial, &payload) }).unwrap();
    }
    let applied = harness.core.status().applied;
    let harness = harness.restart(config());
    assert_eq!(harness.core.status().applied, applied);
    assert!((2..=11).contains(&harness.turn_batches_max), "{}", harness.turn_batches_max);
}

#[test]
fn retained_log_survives_restarts() {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1 << 20, ..config.checkpoint };
    let payload = "x".repeat(100 << 10);
    for (bytes, kept_whole) in [(u64::MAX, true), (8 << 20, true), (1 << 20, false)] {
        config.retain = Retain { bytes, age: Duration::ZERO };
        let mut harness = Harness::open(config.clone());
        harness.open_session(1);
        for serial in 1..=70 {
            if serial % 25 == 0 {
                harness = harness.restart(config.clone());
            }
            let _ =
                harness.decide(Frame { settled: serial, ..frame(1, serial, &payload) }).unwrap();
            while !harness.jobs.is_empty() {
                harness.store();
            }
        }
        assert!(harness.stored.is_some());
        // 7 MiB were written in all.
        assert_eq!(
            harness.first == 1,
            kept_whole,
            "retaining {bytes}, the log begins at {}",
            harness.first
        );
    }
}

#[test]
fn a_node_that_restarts_often_trims_its_log() {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1 << 20, ..config.checkpoint };
    config.retain = Retain { bytes: 4 << 20, age: Duration::ZERO };
    let payload = "x".repeat(100 << 10);
    let mut harness = Harness::open(config.clone());
    harness.open_session(1);
    let runs = 8;
    for serial in 1..=runs * 20 {
        let _ = harness.decide(Frame { settled: serial, ..frame(1, serial, &payload) }).unwrap();
        while !harness.jobs.is_empty() {
            harness.store();
        }
        // Each run writes 2 MiB, half of the retained amount.
        if serial % 20 == 0 {
            harness = harness.restart(config.clone());
        }
    }
    let kept: usize = harness.entries.len() * payload.len();
    assert!((4 << 20..8 << 20).contains(&kept), "{kept} bytes since {}", harness.first);
}

#[test]
fn small_batch_waits_a_limited_time_for_a_stalled_flush() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    for serial in 1..=2 {
        harness.propose(frame(1, serial, "x"), Duration::from_millis(100));
        harness.turn();
    }
    assert_eq!(harness.core.wake_at(harness.now), Some(harness.now + Duration::from_millis(11)));
    harness.pass(11);
    harness.turn();
    // Only placed frames outlive their calls.
    harness.pass(100);
    harness.turn();
    assert_eq!(harness.core.status().in_flight, 2);
}

#[test]
fn delay_of_a_small_batch_counts_from_the_flush_of_the_previous_one() {
    let (script, mut harness) = scripted::open();
    script.with(|script| {
        (script.writes_batches, script.batch_delay_max) = (true, Duration::from_millis(2));
    });
    harness.propose(Frame::open_session(session(1), shard()), LONG);
    script.take(&mut harness);
    harness.propose(frame(1, 1, "x"), LONG);
    script.with(|script| script.wants = true);
    let batches_after = |harness: &mut Harness, ms| {
        harness.pass(ms);
        harness.turn();
        script.with(|script| script.proposed.len())
    };
    assert_eq!(batches_after(&mut harness, 0), 1);
    assert_eq!(batches_after(&mut harness, 5), 1, "the first batch is not durable yet");
    harness.run();
    assert_eq!(batches_after(&mut harness, 1), 1);
    assert_eq!(batches_after(&mut harness, 1), 2, "the first batch is still undecided");
}
