//! Read barriers and decision queries.

use std::time::Duration;

use quorate_replicator::*;

use crate::harness::*;

fn read(harness: &mut Harness, level: Consistency, within_ms: u64) -> u64 {
    let responder = harness.number();
    let deadline = harness.now + Duration::from_millis(within_ms);
    harness.core.read(harness.now, level, deadline, responder, &mut harness.effects);
    harness.turn();
    responder
}

#[test]
fn a_barrier_passes_when_everything_decided_is_applied() {
    let mut harness = Harness::open(config());
    let idle = read(&mut harness, Consistency::Linearizable, 100);
    assert_eq!(harness.reads, [(idle, Ok(harness.core.position()))]);
    harness.open_session(1);
    let after = read(&mut harness, Consistency::Linearizable, 100);
    let reached = harness.reads.pop().unwrap();
    assert_eq!((reached.0, reached.1.unwrap().index), (after, 1));
}

#[test]
fn local_and_fresh_bounded_reads_return_immediately() {
    let mut harness = Harness::open(config());
    read(&mut harness, Consistency::Local, 0);
    read(&mut harness, Consistency::Linearizable, 100);
    harness.pass(50);
    read(&mut harness, Consistency::Bounded(Duration::from_millis(50)), 0);
    assert_eq!(harness.reads.len(), 3);
}

#[test]
fn the_decision_of_a_frame_can_be_asked_for() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let made = harness.decide(frame(1, 1, "a")).unwrap();
    let _ = harness.decide(Frame { settled: 3, ..frame(1, 3, "c") }).unwrap();
    let mut ask = |number, serial| {
        let responder = harness.number();
        let id = FrameId { session: session(number), serial };
        harness.core.decision(
            id,
            harness.now + Duration::from_secs(1),
            responder,
            &mut harness.effects,
        );
        harness.run();
        harness.decisions.pop().expect("an answer").1
    };
    assert_eq!(ask(1, 1), Err(ReadError::Forgotten), "it was settled");
    assert!(matches!(ask(1, 3), Ok(Decision::Accept(_))));
    assert_eq!(ask(1, 4), Ok(Decision::Undecided));
    assert_eq!(ask(2, 1), Err(ReadError::Forgotten));
    assert!(matches!(ask(1, FrameId::OPEN), Ok(Decision::Accept(_))));
    assert!(matches!(made, Decision::Accept(_)));
}
