//! Faults and closing: the group stops, and all pending calls fail.

use std::time::Duration;

use quorate_driver_api::{BatchEncoder, BatchHead, HistoryHash, ProtocolVersion};
use quorate_driver_local::{Local, LocalConfig};
use quorate_replicator::*;
use quorate_storage::{Body, Entry, Tag};

use crate::harness::*;

#[test]
fn close_fails_pending_and_later_calls() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    // The first frame is placed, and the second waits for its flush.
    let calls: Vec<_> = (1..=2)
        .map(|serial| {
            let responder = harness.propose(frame(1, serial, "x"), Duration::from_secs(1));
            harness.turn();
            responder
        })
        .collect();
    harness.core.close(&mut harness.effects);
    harness.core.close(&mut harness.effects);
    harness.turn();
    harness.proposed.sort_by_key(|(responder, _)| *responder);
    let closed = |submitted| Err(ProposeError::Closed { submitted });
    assert_eq!(harness.proposed, [(calls[0], closed(true)), (calls[1], closed(false))]);
    harness.proposed.clear();
    assert_eq!(harness.decide(frame(1, 9, "x")), closed(false));
    harness.core.read(harness.now, Consistency::Local, harness.now, 1, &mut harness.effects);
    harness.core.subscribe(Scope::All, &Cursor::now(), 2, &mut harness.effects);
    harness.turn();
    assert_eq!(harness.reads, [(1, Err(ReadError::Closed))]);
    assert_eq!(harness.subscribed, [(2, Err(SubscribeError::Closed))]);
    assert_eq!(harness.core.wake_at(harness.now), None);
}

#[test]
fn state_machine_panic_stops_the_group_and_reports_the_index() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let error = harness.decide(frame(1, 1, "panic")).unwrap_err();
    assert!(error.may_commit());
    assert!(!error.to_string().contains("asked to"), "the message is only logged: {error}");
    assert!(error.to_string().contains("index 2"), "{error}");
    assert!(matches!(
        harness.decide(frame(1, 2, "x")),
        Err(ProposeError::Faulted { submitted: false, .. })
    ));
    assert!(harness.events.iter().any(|event| matches!(event, Event::Faulted { .. })));
}

#[test]
fn after_a_failed_write_nothing_is_written_or_accepted() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let responder = harness.propose(frame(1, 1, "x"), Duration::from_secs(1));
    harness.turn();
    harness.pending.clear();
    harness.core.fail("the log could not be synced: EIO", &mut harness.effects);
    harness.turn();
    let cause = "the log could not be synced: EIO".to_owned();
    assert_eq!(
        harness.proposed,
        [(responder, Err(ProposeError::Faulted { cause, submitted: true }))]
    );
    assert!(harness.decide(frame(1, 2, "y")).is_err());
    assert!(harness.pending.is_empty());
}

/// An entry as a proposer with this history would write it.
fn entry(index: u64, witness: HistoryHash) -> Entry {
    stamped(index, witness, LogTime::ZERO)
}

fn stamped(index: u64, witness: HistoryHash, log_time: LogTime) -> Entry {
    let head = BatchHead { log_time, witness };
    let body = Body::Frames(BatchEncoder::default().encode(
        ProtocolVersion::newest_for(false),
        &head,
        None,
        [].iter(),
    ));
    Entry { index, tag: Tag::ZERO, head: Bytes::new(), body }
}

#[test]
fn a_history_that_differs_stops_the_node() {
    let honest = HistoryHash { index: 0, history: [0; 32] };
    let other = HistoryHash { index: 1, history: [9; 32] };
    let open = |entries| Harness::with(config(), &Local, &LocalConfig::default(), entries, 1, None);
    let harness = open(vec![entry(1, honest), entry(2, honest)]);
    assert_eq!(harness.core.faulted(), None);
    let harness = open(vec![entry(1, honest), entry(2, other)]);
    let cause = harness.core.faulted().expect("it must stop");
    assert!(cause.contains("history at index 1 differs"), "{cause}");
    assert_eq!(harness.core.fault_kind(), Some(quorate_host_core::FaultKind::Diverged));
    assert_eq!(harness.core.status().applied, 1);
}

#[test]
fn a_proposer_that_is_behind_does_not_turn_log_time_back() {
    let honest = HistoryHash { index: 0, history: [0; 32] };
    let times = [50, 20, 60].map(LogTime::from_ms);
    let entries = (1..).zip(times).map(|(index, time)| stamped(index, honest, time)).collect();
    for (count, reached) in [(1, 50), (2, 50), (3, 60)] {
        let entries: Vec<_> = Vec::<Entry>::clone(&entries)[..count].to_vec();
        let harness = Harness::with(config(), &Local, &LocalConfig::default(), entries, 1, None);
        assert_eq!(harness.core.status().log_time, LogTime::from_ms(reached));
    }
}

#[test]
fn malformed_entry_stops_the_node() {
    let body = Body::Frames(Bytes::from_static(b"\xc1 not a batch"));
    let entry = Entry { index: 1, tag: Tag::ZERO, head: Bytes::new(), body };
    let harness = Harness::with(config(), &Local, &LocalConfig::default(), vec![entry], 1, None);
    assert!(harness.core.faulted().expect("it must stop").contains("entry 1"));
}
