//! Every caller gets exactly one correct answer from the engine thread.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::command::{Command, ForGroup};
use crate::inbox::{Inbox, Refused};
use crate::sync::{Mutex, explore, thread};

/// Why a caller got no decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lost {
    Refused(Refused),
    CameTooLate,
    Unknown,
}

/// Models `HostNode::request`.
fn propose(inbox: &Inbox<Command>, frame: u64) -> Result<u64, Lost> {
    let (responder, answer) = oneshot::channel();
    inbox.request(Command::Group(0, ForGroup::Propose(frame, responder))).map_err(Lost::Refused)?;
    shuttle::future::block_on(answer).unwrap_or(Err(Lost::Unknown))
}

/// Models the engine thread until `Close`. With `dies`, it exits after that many commands and
/// leaves them unanswered.
fn serve(inbox: &Inbox<Command>, done: &Mutex<BTreeSet<u64>>, dies: Option<usize>) {
    let (mut commands, mut waiting, mut taken) = (Vec::new(), Vec::new(), 0);
    let mut closing = false;
    while !closing {
        inbox.take(&mut commands, None);
        for command in commands.drain(..) {
            taken += 1;
            match command {
                Command::Close => closing = true,
                Command::Group(_, ForGroup::Propose(frame, responder)) => {
                    let is_new = done.lock().unwrap().insert(frame);
                    assert!(is_new, "frame {frame} is done twice");
                    waiting.push((frame, responder));
                }
                Command::Group(_, other) => panic!("unexpected command {other:?}"),
            }
        }
        if dies.is_some_and(|dies| taken >= dies) {
            break;
        }
        for (frame, responder) in waiting.drain(..) {
            responder.send(Ok(frame)).expect("it waits");
        }
    }
    for command in inbox.close() {
        if let Command::Group(_, ForGroup::Propose(_, responder)) = command {
            responder.send(Err(Lost::CameTooLate)).expect("it waits");
        }
    }
}

fn check_answers(dies: Option<usize>) {
    explore(move || {
        let inbox = Arc::new(Inbox::new(2));
        let done = Arc::new(Mutex::new(BTreeSet::new()));
        let engine = {
            let (inbox, done) = (Arc::clone(&inbox), Arc::clone(&done));
            thread::spawn(move || serve(&inbox, &done, dies))
        };
        let callers: Vec<_> = (0..3)
            .map(|caller| {
                let inbox = Arc::clone(&inbox);
                thread::spawn(move || {
                    [10 * caller, 10 * caller + 1].map(|frame| (frame, propose(&inbox, frame)))
                })
            })
            .collect();
        let closer = {
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || inbox.report(Command::Close))
        };
        let outcome: Vec<_> =
            callers.into_iter().flat_map(|caller| caller.join().unwrap()).collect();
        closer.join().unwrap();
        engine.join().unwrap();
        let done = done.lock().unwrap();
        for (frame, outcome) in outcome {
            match outcome {
                Ok(decided) => assert_eq!(decided, frame),
                Err(Lost::Refused(_) | Lost::CameTooLate) => {
                    assert!(!done.contains(&frame), "frame {frame} is done, and was refused");
                }
                Err(Lost::Unknown) => assert!(dies.is_some(), "frame {frame} was not answered"),
            }
        }
        assert!(matches!(propose(&inbox, 99), Err(Lost::Refused(Refused::Closed))));
    });
}

#[test]
fn every_caller_is_answered_while_the_node_closes() {
    check_answers(None);
}

#[test]
fn no_answer_is_false_when_the_thread_crashes() {
    for dies in 1..=3 {
        check_answers(Some(dies));
    }
}
