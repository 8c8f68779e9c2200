//! The threads and tasks that run the rounds of a model.

use std::sync::Arc;
use std::time::Duration;

use crate::inbox::{Consumer, Inbox, Round};
use crate::placement::Placement;
use crate::sync::{explore, thread};

/// A round that needs no timer.
pub(crate) const DONE: Round = Round::Done { answers: 0, next_within: None };

/// A round that needs another one at once.
pub(crate) const AGAIN: Round = Round::Done { answers: 0, next_within: Some(Duration::ZERO) };

/// Who may run rounds besides the engine thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Guests {
    Nobody,
    Callers,
    CallersAndTask,
}

impl Guests {
    pub(crate) fn inbox<T>(self, requests_max: usize) -> Arc<Inbox<T>> {
        Arc::new(Inbox::new(requests_max, Placement::new(self != Self::Nobody)))
    }

    /// Starts the runners. The returned thread ends after the last round, once the task has ended.
    pub(crate) fn run<T: Send + 'static>(
        self,
        inbox: &Arc<Inbox<T>>,
        round: impl FnMut(&mut Vec<T>) -> Round + Send + 'static,
    ) -> thread::JoinHandle<()> {
        let task = (self == Self::CallersAndTask).then(|| {
            let inbox = Arc::clone(inbox);
            shuttle::future::spawn(async move { inbox.run_task().await })
        });
        let inbox = Arc::clone(inbox);
        thread::spawn(move || {
            inbox.run_thread(Box::new(Closure(round)));
            task.into_iter().for_each(|task| shuttle::future::block_on(task).unwrap());
        })
    }
}

/// Explores `test` for each kind of guests.
pub(crate) fn explore_guests(test: impl Fn(Guests) + Copy + Send + Sync + 'static) {
    for guests in [Guests::Nobody, Guests::Callers, Guests::CallersAndTask] {
        explore(move || test(guests));
    }
}

struct Closure<F>(F);

impl<T, F: FnMut(&mut Vec<T>) -> Round + Send> Consumer<T> for Closure<F> {
    fn round(&mut self, commands: &mut Vec<T>) -> Round {
        self.0(commands)
    }

    fn end(self: Box<Self>) {}
}
