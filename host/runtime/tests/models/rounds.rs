//! Every command reaches exactly one round, whichever thread runs it, and no wake-up is lost.

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use crate::inbox::{Activity, NotQueued, Round};
use crate::runners::{AGAIN, DONE, Guests, explore_guests};
use crate::sync::{Mutex, explore, once, thread};

/// Returns `Last` if `is_last`, and `round` otherwise.
fn last_if(is_last: bool, round: Round) -> Round {
    if is_last { Round::Last } else { round }
}

#[test]
fn requests_are_bounded_and_reports_are_not() {
    once(|| {
        let inbox = Guests::Nobody.inbox(2);
        assert_eq!(inbox.request(1), Ok(()));
        assert_eq!(inbox.request(2), Ok(()));
        assert_eq!(inbox.request(3), Err(NotQueued::Full));
        inbox.report_all([4]);
        assert_eq!(inbox.waiting(), 3);
        assert!(!inbox.is_blocked_for(Duration::ZERO), "no round runs");
        let engine = Guests::Nobody.run(&inbox, |commands| {
            assert_eq!(std::mem::take(commands), [1, 2, 4]);
            Round::Last
        });
        engine.join().unwrap();
        inbox.report(5);
        assert_eq!(inbox.close(), [5]);
        assert_eq!(inbox.request(6), Err(NotQueued::Closed));
    });
}

#[test]
fn observer_never_sees_idle_while_a_command_is_handled() {
    struct IsBusy(Mutex<bool>);
    impl Activity for IsBusy {
        fn busy(&self) {
            *self.0.lock().unwrap() = true;
        }
        fn idle(&self) {
            *self.0.lock().unwrap() = false;
        }
    }
    explore(|| {
        let inbox = Guests::Nobody.inbox(1);
        let is_busy = Arc::new(IsBusy(Mutex::new(false)));
        inbox.observe(Arc::downgrade(&is_busy) as _);
        let engine = Guests::Nobody.run(&inbox, move |commands| {
            assert!(commands.is_empty() || *is_busy.0.lock().unwrap());
            last_if(std::mem::take(commands).contains(&2), DONE)
        });
        (0..3).for_each(|number| inbox.report(number));
        engine.join().unwrap();
    });
}

/// With many answers, the node counts as crowded and hands its rounds over.
#[test]
fn commands_arrive_once_in_order_and_rounds_never_overlap() {
    const EACH: usize = 6;
    for answers in [0, 100] {
        explore_guests(move |guests| {
            let inbox = guests.inbox(2);
            let (running, mut next, mut rounds) = (Mutex::new(()), [0; 2], 0);
            let engine = guests.run(&inbox, move |commands: &mut Vec<(usize, usize)>| {
                let _running = running.try_lock().expect("no other round runs");
                assert!(rounds == 0 || !commands.is_empty(), "a round without a command");
                rounds += 1;
                for (producer, index) in commands.drain(..) {
                    assert_eq!(index, next[producer], "each once, in order");
                    next[producer] += 1;
                }
                last_if(next == [EACH; 2], Round::Done { answers, next_within: None })
            });
            let senders = [0, 1].map(|producer| {
                let inbox = Arc::clone(&inbox);
                thread::spawn(move || (0..EACH).for_each(|index| inbox.report((producer, index))))
            });
            senders.into_iter().chain([engine]).for_each(|thread| thread.join().unwrap());
        });
    }
}

#[test]
fn each_request_is_delivered_once_or_refused() {
    const EACH: usize = 3;
    explore_guests(|guests| {
        let inbox = guests.inbox(2);
        let all = Arc::new(Mutex::new(Vec::new()));
        let (handled, mut rounds) = (Arc::clone(&all), 0);
        let callers = [0, 1].map(|caller| {
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || {
                let ask = |index: &usize| inbox.request((caller, *index)) == Ok(());
                (0..EACH).filter(ask).map(|index| (caller, index)).collect::<Vec<_>>()
            })
        });
        let engine = guests.run(&inbox, move |commands| {
            assert!(commands.len() <= 2, "the queue exceeded its limit: {commands:?}");
            handled.lock().unwrap().append(commands);
            rounds += 1;
            last_if(rounds == 3, AGAIN)
        });
        engine.join().unwrap();
        let left = inbox.close();
        let asked: Vec<_> = callers.into_iter().flat_map(|caller| caller.join().unwrap()).collect();
        let mut all = all.lock().unwrap();
        all.extend(left);
        all.sort_unstable();
        assert_eq!(*all, asked, "delivered and accepted requests must match");
    });
}

#[test]
fn timer_of_any_round_wakes_the_engine_thread() {
    explore_guests(|guests| {
        let inbox = guests.inbox(2);
        let mut handled = 0;
        let engine = guests.run(&inbox, move |commands| match std::mem::take(commands).len() {
            0 => last_if(handled == 3, DONE),
            count => {
                handled += count;
                AGAIN
            }
        });
        (0..3).for_each(|number| inbox.report(number));
        engine.join().unwrap();
    });
}

#[test]
fn report_to_the_thread_is_never_handled_by_a_guest() {
    explore_guests(|guests| {
        let inbox = guests.inbox(2);
        let mut engine_thread = None;
        let engine = guests.run(&inbox, move |commands| {
            let current = thread::current().id();
            // The engine thread runs the first round.
            let is_engine_thread = *engine_thread.get_or_insert(current) == current;
            let is_last = std::mem::take(commands).contains(&"long");
            assert!(is_engine_thread || !is_last);
            last_if(is_last, DONE)
        });
        let caller = {
            let inbox = Arc::clone(&inbox);
            thread::spawn(move || (0..4).for_each(|_| inbox.report("short")))
        };
        inbox.report_to_thread("long");
        caller.join().unwrap();
        engine.join().unwrap();
    });
}

#[test]
fn round_may_queue_commands_without_detaining_its_caller() {
    explore_guests(|guests| {
        let inbox = guests.inbox(2);
        let (again, caller) = (Arc::clone(&inbox), thread::current().id());
        let engine = guests.run(&inbox, move |commands| {
            let Some(number) = commands.pop() else { return DONE };
            assert!(number < 4 || thread::current().id() != caller);
            again.report(number + 1);
            last_if(number == 8, DONE)
        });
        inbox.report(0);
        engine.join().unwrap();
    });
}

#[test]
fn engine_thread_takes_over_from_a_task_that_is_not_polled() {
    once(|| {
        let inbox = Guests::Callers.inbox(2);
        let mut task = Box::pin(inbox.run_task());
        assert!(task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let (again, mut rounds) = (Arc::clone(&inbox), 0);
        let engine = Guests::Callers.run(&inbox, move |commands| {
            assert_eq!(std::mem::take(commands).len(), rounds.min(1));
            again.report(());
            rounds += 1;
            // Only the first round sets a timer.
            let next_within = (rounds == 1).then_some(Duration::ZERO);
            last_if(rounds == 4, Round::Done { answers: 100, next_within })
        });
        engine.join().unwrap();
    });
}
