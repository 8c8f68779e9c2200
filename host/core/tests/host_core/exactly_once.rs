//! Sessions ensure that each frame is applied at most once.
use quorate_host_core::{CheckpointPolicy, HashedFrame};
use quorate_replicator::*;

use crate::harness::*;
use crate::scripted::LONG;

fn accepted(decision: Result<Decision, ProposeError>) -> (Position, String) {
    let commit = decision.unwrap().accepted().expect("accepted");
    let reply = commit.reply.bytes().expect("known").to_vec();
    (commit.position, String::from_utf8(reply).unwrap())
}

#[test]
fn a_repeated_frame_is_answered_as_before_and_applied_once() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let first = accepted(harness.decide(frame(1, 1, "a")));
    let other = accepted(harness.decide(frame(1, 2, "b")));
    assert_eq!(accepted(harness.decide(frame(1, 1, "a"))), first);
    assert_eq!(accepted(harness.decide(frame(1, 3, "c"))).1, "3");
    assert!(first.0 < other.0);
}

#[test]
fn both_copies_of_a_frame_in_one_batch_get_the_same_answer() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let within = std::time::Duration::from_secs(1);
    let one = harness.propose(frame(1, 1, "a"), within);
    let two = harness.propose(frame(1, 1, "a"), within);
    harness.run();
    let answers: Vec<_> = std::mem::take(&mut harness.proposed);
    assert_eq!(answers[0], (one, answers[1].1.clone()));
    assert_eq!(answers[1].0, two);
    assert_eq!(accepted(answers[0].1.clone()).1, "1");
}

#[test]
fn an_id_with_another_payload_is_rejected_and_the_first_decision_stays() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let first = accepted(harness.decide(frame(1, 1, "a")));
    for other in [
        frame(1, 1, "b"),
        Frame { shard: ShardKey::new("org", "other").unwrap(), ..frame(1, 1, "a") },
        Frame { valid_until: Some(LogTime::from_ms(1 << 40)), ..frame(1, 1, "a") },
    ] {
        assert_eq!(harness.decide(other), Ok(Decision::Reject(Rejection::IdReused)));
    }
    assert_eq!(accepted(harness.decide(frame(1, 1, "a"))), first);
}

#[test]
fn a_frame_without_an_open_session_does_nothing() {
    let mut harness = Harness::open(config());
    assert_eq!(harness.decide(frame(1, 1, "a")), Err(ProposeError::SessionEnded));
    harness.open_session(1);
    assert_eq!(accepted(harness.decide(frame(1, 1, "a"))).1, "1");
    let close = Frame::close_session(session(1), shard());
    assert!(matches!(harness.decide(close.clone()), Ok(Decision::Accept(_))));
    assert_eq!(harness.decide(frame(1, 2, "b")), Err(ProposeError::SessionEnded));
    assert_eq!(harness.decide(close), Err(ProposeError::SessionEnded));
}

#[test]
fn repeated_open_returns_the_original_position() {
    let mut harness = Harness::open(config());
    let open = Frame::open_session(session(1), shard());
    let first = harness.decide(open.clone());
    let _ = harness.decide(frame(1, 1, "a")).unwrap();
    assert_eq!(harness.decide(open.clone()), first);
    // This holds even if the session ends in the same batch.
    let close = Frame::close_session(session(1), shard());
    let frames = [open, close].map(HashedFrame::from).into();
    harness.core.propose_many(frames, harness.now + LONG, 0, &mut harness.effects);
    harness.run();
    let answers = harness.proposed_many.pop().unwrap().1.unwrap();
    assert_eq!(Ok(&answers[0]), first.as_ref());
}

#[test]
fn settled_serials_are_forgotten_and_never_applied_again() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    accepted(harness.decide(frame(1, 1, "a")));
    accepted(harness.decide(Frame { settled: 2, ..frame(1, 2, "b") }));
    assert_eq!(harness.decide(frame(1, 1, "a")), Err(ProposeError::SessionEnded));
    assert_eq!(accepted(harness.decide(frame(1, 3, "c"))).1, "3");
    let settles_itself = Frame { settled: 5, ..frame(1, 4, "d") };
    assert!(matches!(harness.decide(settles_itself), Err(ProposeError::Invalid { .. })));
}

#[test]
fn unsettled_serials_per_session_are_limited() {
    let mut config = config();
    config.sessions.unsettled_max = 3;
    let mut harness = Harness::open(config);
    harness.open_session(1);
    for serial in 1..=3 {
        accepted(harness.decide(frame(1, serial, "x")));
    }
    let full = ProposeError::Overloaded { resource: Resource::Unsettled, limit: 3 };
    assert_eq!(harness.decide(frame(1, 4, "x")), Err(full));
    // The refusal was not a decision, so the frame is accepted once it fits.
    assert_eq!(accepted(harness.decide(Frame { settled: 3, ..frame(1, 4, "x") })).1, "4");
}

#[test]
fn list_that_partly_fits_its_session_is_not_refused() {
    let mut config = config();
    config.sessions.unsettled_max = 2;
    let mut harness = Harness::open(config);
    harness.open_session(1);
    let list =
        |serials: std::ops::Range<u64>| serials.map(|it| Frame { settled: 1, ..frame(1, it, "x") });
    let mut decide = |frames: Vec<Frame>| {
        let (now, responder) = (harness.now, harness.number());
        let frames = frames.into_iter().map(HashedFrame::from).collect();
        harness.core.propose_many(frames, now + LONG, responder, &mut harness.effects);
        harness.run();
        harness.proposed_many.pop().unwrap().1
    };
    let answer = decide(list(1..4).collect()).unwrap();
    assert!(matches!(answer[..], [Decision::Accept(_), Decision::Accept(_), Decision::Timeout]));
    // A list is refused if none of its frames fits.
    let full = ProposeError::Overloaded { resource: Resource::Unsettled, limit: 2 };
    assert_eq!(decide(list(4..6).collect()), Err(full));
}

#[test]
fn a_full_session_has_room_for_its_oldest_open_serial() {
    let mut config = config();
    config.sessions.unsettled_max = 3;
    let mut harness = Harness::open(config);
    harness.open_session(1);
    // Serial 1 was proposed first and is still open; the three after it were decided before it.
    for serial in 2..=4 {
        accepted(harness.decide(Frame { settled: 1, ..frame(1, serial, "x") }));
    }
    let full = ProposeError::Overloaded { resource: Resource::Unsettled, limit: 3 };
    assert_eq!(harness.decide(Frame { settled: 1, ..frame(1, 5, "x") }), Err(full));
    assert_eq!(accepted(harness.decide(Frame { settled: 1, ..frame(1, 1, "x") })).1, "4");
    assert_eq!(accepted(harness.decide(Frame { settled: 5, ..frame(1, 5, "x") })).1, "5");
}

#[test]
fn a_live_session_is_never_evicted_to_make_room() {
    let mut config = config();
    config.sessions.sessions_max = 2;
    let mut harness = Harness::open(config);
    harness.open_session(1);
    harness.open_session(2);
    let third = Frame::open_session(session(3), shard());
    let full = ProposeError::Overloaded { resource: Resource::Sessions, limit: 2 };
    assert_eq!(harness.decide(third.clone()), Err(full));
    let _ = harness.decide(Frame::close_session(session(1), shard())).unwrap();
    assert!(matches!(harness.decide(third), Ok(Decision::Accept(_))));
    accepted(harness.decide(frame(2, 1, "still here")));
}

#[test]
fn a_session_ends_after_log_time_without_use() {
    let mut config = config();
    config.sessions.idle_ms = 1000;
    let mut harness = Harness::open(config);
    harness.open_session(1);
    harness.open_session(2);
    harness.pass(700);
    accepted(harness.decide(frame(1, 1, "a")));
    harness.pass(700);
    // Session 2 was idle for 1,400 ms, session 1 for 700.
    accepted(harness.decide(frame(1, 2, "b")));
    assert_eq!(harness.decide(frame(2, 1, "c")), Err(ProposeError::SessionEnded));
    // A repeated open frame renews a live session.
    harness.pass(700);
    harness.open_session(1);
    harness.pass(700);
    accepted(harness.decide(frame(1, 3, "d")));
}

#[test]
fn expired_frame_is_rejected_permanently() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    harness.pass(100);
    let late = Frame { valid_until: Some(LogTime::from_ms(50)), ..frame(1, 1, "a") };
    assert_eq!(harness.decide(late.clone()), Ok(Decision::Reject(Rejection::Expired)));
    assert_eq!(harness.decide(late), Ok(Decision::Reject(Rejection::Expired)));
    let in_time = Frame { valid_until: Some(LogTime::from_ms(1000)), ..frame(1, 2, "b") };
    assert_eq!(accepted(harness.decide(in_time)).1, "1");
}

#[test]
fn replayed_open_frame_does_not_revive_a_session() {
    let mut config = config();
    config.sessions.sessions_max = 1;
    let until = config.sessions.idle_ms / 2;
    let mut harness = Harness::open(config);
    harness.pass(100);
    let open = Frame::open_session(session(1), shard());
    let open = Frame { valid_until: Some(LogTime::from_ms(until)), ..open };
    let first = harness.decide(open.clone()).unwrap().accepted().unwrap();
    assert_eq!(accepted(harness.decide(frame(1, 1, "a"))).1, "1");
    // While the session is live, even an expired open frame gets the original position.
    harness.pass(until);
    assert_eq!(harness.decide(open.clone()), Ok(Decision::Accept(first)));
    harness.pass(2 * until + 1);
    assert_eq!(harness.decide(open.clone()), Err(ProposeError::SessionEnded));
    // The frame cannot revive the session after its tombstone is evicted, either.
    harness.open_session(2);
    let _ = harness.decide(Frame::close_session(session(2), shard())).unwrap();
    assert_eq!(harness.decide(open), Ok(Decision::Reject(Rejection::Expired)));
    assert_eq!(harness.decide(frame(1, 1, "a")), Err(ProposeError::SessionEnded));
}

#[test]
fn signed_open_frame_cannot_outlive_its_session() {
    let config = config();
    let idle = config.sessions.idle_ms;
    let mut harness = Harness::open(config);
    let signed = CallSignature { frames: 1, key: Bytes::new(), signature: Bytes::new() };
    let open = |number, until| Frame {
        valid_until: Some(LogTime::from_ms(until)),
        signed: Some(Box::new(signed.clone())),
        ..Frame::open_session(session(number), shard())
    };
    let kept = harness.decide(open(1, 10 * idle)).unwrap();
    let Decision::Reject(Rejection::Refused { reason }) = kept else { panic!("{kept:?}") };
    assert!(reason.contains("log time"), "{reason}");
    assert!(harness.decide(open(1, idle / 2)).unwrap().accepted().is_some());
    // Unsigned frames can be forged anyway, so replaying them adds no risk.
    let unsigned = Frame { signed: None, ..open(2, 10 * idle) };
    assert!(harness.decide(unsigned).unwrap().accepted().is_some());
}

#[test]
fn long_replies_are_not_retained_and_old_ones_are_evicted() {
    let mut config = config();
    config.sessions.reply_bytes_max = 2;
    let mut harness = Harness::open(config);
    harness.open_session(1);
    let commit = harness.decide(frame(1, 1, "long")).unwrap().accepted().unwrap();
    assert_eq!(commit.reply.bytes().unwrap().len(), limits::REPLY_KEPT_BYTES_MAX + 1);
    let again = harness.decide(frame(1, 1, "long")).unwrap().accepted().unwrap();
    assert_eq!(again, Commit { position: commit.position, reply: Reply::Forgotten, proof: None });
    for serial in 2..=4 {
        accepted(harness.decide(frame(1, serial, "x")));
    }
    // Replies "2", "3", "4" are one byte each, and two are kept.
    let again = harness.decide(frame(1, 2, "x")).unwrap().accepted().unwrap();
    assert_eq!(again.reply, Reply::Forgotten);
    assert_eq!(accepted(harness.decide(frame(1, 3, "x"))).1, "3");
}

#[test]
fn sessions_survive_restart_from_log_and_from_checkpoint() {
    for store in [false, true] {
        let mut config = config();
        config.checkpoint =
            CheckpointPolicy { log_bytes: if store { 1 } else { 1 << 40 }, ..config.checkpoint };
        let mut harness = Harness::open(config.clone());
        harness.open_session(1);
        harness.open_session(2);
        let first = accepted(harness.decide(frame(1, 1, "a")));
        let _ = harness.decide(frame(1, 2, "long")).unwrap();
        let late = Frame { valid_until: Some(LogTime::ZERO), ..frame(1, 3, "late") };
        harness.pass(5);
        let _ = harness.decide(late.clone()).unwrap();
        let _ = harness.decide(Frame::close_session(session(2), shard())).unwrap();
        while !harness.jobs.is_empty() {
            harness.store();
        }
        assert_eq!(harness.stored.is_some(), store);
        let history = harness.core.status().history;
        let mut harness = harness.restart(config);
        assert_eq!(harness.core.status().history, history);
        assert_eq!(harness.core.status().sessions, 1);
        assert_eq!(accepted(harness.decide(frame(1, 1, "a"))), first);
        assert_eq!(harness.decide(frame(1, 1, "other")), Ok(Decision::Reject(Rejection::IdReused)));
        assert_eq!(harness.decide(late), Ok(Decision::Reject(Rejection::Expired)));
        assert_eq!(harness.decide(frame(2, 1, "x")), Err(ProposeError::SessionEnded));
        assert_eq!(accepted(harness.decide(frame(1, 4, "b"))).1, "3");
    }
}

#[test]
fn a_session_that_was_stored_and_then_closed_stays_closed() {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1, ..config.checkpoint };
    let mut harness = Harness::open(config.clone());
    harness.open_session(1);
    harness.open_session(2);
    while !harness.jobs.is_empty() {
        harness.store();
    }
    let _ = harness.decide(Frame::close_session(session(2), shard())).unwrap();
    while !harness.jobs.is_empty() {
        harness.store();
    }
    let mut harness = harness.restart(config);
    assert_eq!(harness.core.status().sessions, 1);
    assert_eq!(harness.decide(frame(2, 1, "x")), Err(ProposeError::SessionEnded));
}

/// A copy of a frame can arrive arbitrarily late, after its session was closed or has expired.
#[test]
fn late_copies_do_not_bring_an_ended_session_back() {
    for (store, close) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut config = config();
        config.sessions.idle_ms = 1000;
        config.checkpoint =
            CheckpointPolicy { log_bytes: if store { 1 } else { 1 << 40 }, ..config.checkpoint };
        let mut harness = Harness::open(config.clone());
        let (open, once) = (Frame::open_session(session(1), shard()), frame(1, 1, "once"));
        let _ = harness.decide(open.clone()).unwrap();
        accepted(harness.decide(once.clone()));
        if close {
            let _ = harness.decide(Frame::close_session(session(1), shard())).unwrap();
        } else {
            harness.pass(1001);
            harness.open_session(2);
        }
        while !harness.jobs.is_empty() {
            harness.store();
        }
        let mut harness = harness.restart(config);
        let live = harness.core.status().sessions;
        for _ in 0..2 {
            assert_eq!(harness.decide(open.clone()), Err(ProposeError::SessionEnded));
            assert_eq!(harness.decide(once.clone()), Err(ProposeError::SessionEnded));
            assert_eq!(harness.core.status().sessions, live);
            harness.pass(500);
        }
        harness.pass(1_000_000);
        assert_eq!(harness.decide(open), Err(ProposeError::SessionEnded));
        assert_eq!(harness.decide(once), Err(ProposeError::SessionEnded));
    }
}

#[test]
fn tombstones_are_limited_separately_from_live_sessions() {
    let mut config = config();
    config.sessions.sessions_max = 2;
    config.checkpoint = CheckpointPolicy { log_bytes: 1, ..config.checkpoint };
    let mut harness = Harness::open(config.clone());
    for number in 1..=9 {
        harness.open_session(number);
        let _ = harness.decide(Frame::close_session(session(number), shard())).unwrap();
        harness.pass(1);
    }
    harness.open_session(20);
    harness.open_session(21);
    while !harness.jobs.is_empty() {
        harness.store();
    }
    let mut harness = harness.restart(config);
    assert_eq!(harness.core.status().sessions, 2);
    let mut open = |number| harness.decide(Frame::open_session(session(number), shard()));
    assert_eq!(open(8), Err(ProposeError::SessionEnded));
    assert_eq!(open(9), Err(ProposeError::SessionEnded));
    // Older sessions are forgotten.
    let full = ProposeError::Overloaded { resource: Resource::Sessions, limit: 2 };
    assert_eq!(open(7), Err(full));
}

fn refused(decision: Result<Decision, ProposeError>) -> String {
    match decision {
        Ok(Decision::Reject(Rejection::Refused { reason })) => reason,
        other => panic!("not refused: {other:?}"),
    }
}

/// Proposes each list as one batch. All frames are admitted before the first is applied.
fn decide_apart(
    harness: &mut Harness,
    frames: Vec<Vec<Frame>>,
) -> Vec<Result<Decision, ProposeError>> {
    let within = std::time::Duration::from_secs(1);
    for batch in frames {
        for frame in batch {
            harness.propose(frame, within);
        }
        harness.turn();
    }
    harness.run();
    harness.proposed.drain(..).map(|(_, decision)| decision).collect()
}

#[test]
fn frame_that_becomes_invalid_is_decided_as_refused() {
    let mut config = config();
    config.checkpoint = CheckpointPolicy { log_bytes: 1 << 40, ..config.checkpoint };
    let mut harness = Harness::open(config.clone());
    harness.open_session(1);
    let guarded = frame(1, 3, "below 1 line");
    let batches = vec![
        vec![frame(1, 1, "below 1 too"), frame(1, 2, "below 1, of the same batch")],
        vec![guarded.clone(), frame(1, 4, "another one of its batch")],
    ];
    let mut decisions = decide_apart(&mut harness, batches).into_iter();
    // Frames are validated against the state before their batch.
    assert_eq!(accepted(decisions.next().unwrap()).1, "1");
    assert_eq!(accepted(decisions.next().unwrap()).1, "2");
    let reason = refused(decisions.next().unwrap());
    assert!(reason.starts_with("there are 2 lines: é"), "{reason}");
    assert_eq!(reason.len(), limits::REFUSAL_BYTES_MAX - 1, "cut between two characters");
    assert_eq!(accepted(decisions.next().unwrap()).1, "3");

    // The refusal is final, and survives restarts from the log and from a checkpoint.
    assert_eq!(refused(harness.decide(guarded.clone())), reason);
    config.checkpoint = CheckpointPolicy { log_bytes: 1, ..config.checkpoint };
    let mut harness = harness.restart(config.clone());
    assert_eq!(refused(harness.decide(guarded.clone())), reason);
    while !harness.jobs.is_empty() {
        harness.store();
    }
    let mut harness = harness.restart(config);
    assert_eq!(refused(harness.decide(guarded.clone())), reason);
    assert_eq!(harness.decide(frame(1, 3, "below 9")), Ok(Decision::Reject(Rejection::IdReused)));
    assert_eq!(accepted(harness.decide(frame(1, 5, "d"))).1, "4");
}

#[test]
fn invalid_frame_is_refused_on_admission() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let early = frame(1, 1, "below 1 line");
    let first = accepted(harness.decide(early.clone()));
    let Err(ProposeError::Invalid { reason }) = harness.decide(frame(1, 2, "below 1 line")) else {
        panic!("admitted");
    };
    assert!(reason.starts_with("there are 1 lines"), "{reason}");
    // A retry of a frame that was valid when decided gets the original answer.
    assert_eq!(accepted(harness.decide(early)), first);
    assert_eq!(accepted(harness.decide(frame(1, 2, "b"))).1, "2");
}

/// Once decided, the frame would stop the group on every node.
#[test]
fn frame_that_panics_in_validation_is_not_proposed() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let Err(ProposeError::Invalid { reason }) = harness.decide(frame(1, 1, "unruly")) else {
        panic!("admitted");
    };
    assert!(reason.contains("unexpected payload"), "{reason}");
    assert_eq!(accepted(harness.decide(frame(1, 1, "b"))).1, "1");
    // The frame is also refused if the same call opens its session.
    let both = [Frame::open_session(session(2), shard()), frame(2, 1, "unruly")];
    let (deadline, responder) = (harness.now + std::time::Duration::from_secs(1), harness.number());
    let both = both.map(HashedFrame::from).to_vec();
    harness.core.propose_many(both, deadline, responder, &mut harness.effects);
    harness.run();
    let answer = harness.proposed_many.pop().expect("an answer").1;
    assert!(matches!(answer, Err(ProposeError::Invalid { .. })), "{answer:?}");
    assert_eq!(accepted(harness.decide(frame(1, 2, "c"))).1, "2");
}

/// A later version would replay the frame with a different result.
#[test]
fn unknown_frame_is_not_proposed() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let reason = "upgrade first".into();
    assert_eq!(harness.decide(frame(1, 1, "newer")), Err(ProposeError::Invalid { reason }));
    assert_eq!(accepted(harness.decide(frame(1, 1, "b"))).1, "1");
    // A decided id is answered from the session table, even if the payload is unknown.
    assert_eq!(harness.decide(frame(1, 1, "newer")), Ok(Decision::Reject(Rejection::IdReused)));
}

#[test]
fn refusal_reasons_are_evicted_at_the_reply_limit() {
    let mut config = config();
    config.sessions.reply_bytes_max = 3 * limits::REFUSAL_BYTES_MAX;
    config.checkpoint = CheckpointPolicy { log_bytes: 1, ..config.checkpoint };
    let mut harness = Harness::open(config.clone());
    harness.open_session(1);
    let guarded: Vec<_> = (2..10).map(|serial| frame(1, serial, "below 1 line")).collect();
    let batches = vec![vec![frame(1, 1, "a")], guarded.clone()];
    assert_eq!(decide_apart(&mut harness, batches).len(), 9);
    let told = |harness: &mut Harness| {
        guarded.iter().map(|frame| refused(harness.decide(frame.clone()))).collect::<Vec<_>>()
    };
    let before = told(&mut harness);
    assert_eq!(before.iter().filter(|reason| *reason == "forgotten").count(), 5, "{before:?}");
    assert!(before[5..].iter().all(|reason| reason.starts_with("there are 1 lines")));
    while !harness.jobs.is_empty() {
        harness.store();
    }
    assert_eq!(told(&mut harness.restart(config)), before);
}
