//! Every caller gets exactly one correct answer, whichever thread runs its round.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::command::{Command, ForGroup};
use crate::inbox::{Inbox, NotQueued, Round};
use crate::runners::{DONE, explore_guests};
use crate::sync::{Mutex, thread};

/// Why a caller got no decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lost {
    Refused(NotQueued),
    CameTooLate,
    Unknown,
}

/// Models `HostNode::request`.
fn propose(inbox: &Inbox<Command>, frame: u64) -> Result<u64, Lost> {
    let (responder, answer) = oneshot::channel();
    inbox.request(Command::Group(0, ForGroup::Propose(frame, responder))).map_err(Lost::Refused)?;
    shuttle::future::block_on(answer).unwrap_or(Err(Lost::Unknown))
}

/// Models the rounds until `Close`. With `dies`, they end after that many commands and leave them
/// unanswered.
fn rounds(
    done: Arc<Mutex<BTreeSet<u64>>>,
    dies: Option<usize>,
) -> impl FnMut(&mut Vec<Command>) -> Round {
    let mut taken = 0;
    move |commands| {
        let (mut waiting, mut round) = (Vec::new(), DONE);
        for command in commands.drain(..) {
            taken += 1;
            match command {
                Command::Close => round = Round::Last,
                Command::Group(_, ForGroup::Propose(frame, responder)) => {
                    let is_new = done.lock().unwrap().insert(frame);
                    assert!(is_new, "frame {frame} is done twice");
                    waiting.push((frame, responder));
                }
                Command::Group(_, other) => panic!("unexpected command {other:?}"),
            }
        }
        if dies.is_some_and(|dies| taken >= dies) {
            return Round::Last;
        }
        for (frame, responder) in waiting {
            responder.send(Ok(frame)).expect("it waits");
        }
        round
    }
}

/// Models the shutdown after the last round.
fn close(inbox: &Inbox<Command>) {
    for command in inbox.close() {
        if let Command::Group(_, ForGroup::Propose(_, responder)) = command {
            responder.send(Err(Lost::CameTooLate)).expect("it waits");
        }
    }
}

fn check_answers(dies: Option<usize>) {
    explore_guests(move |guests| {
        let inbox = guests.inbox(2);
        let done = Arc::new(Mutex::new(BTreeSet::new()));
        let engine = guests.run(&inbox, rounds(Arc::clone(&done), dies));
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
            thread::spawn(move || inbox.report_to_thread(Command::Close))
        };
        engine.join().unwrap();
        close(&inbox);
        let outcome: Vec<_> =
            callers.into_iter().flat_map(|caller| caller.join().unwrap()).collect();
        closer.join().unwrap();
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
        assert!(matches!(propose(&inbox, 99), Err(Lost::Refused(NotQueued::Closed))));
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
