//! A node's inbox: a queue of commands, and the hand-over of their consumer between threads.
//!
//! ```text
//!   request, report --> queue --+-- Caller: runs the round before it returns
//!                               +-- Task:   runs it after the runtime's ready tasks
//!   report_to_thread, timers ---+-- Thread: the engine thread
//! ```
//!
//! 1. Between rounds, the consumer rests in the inbox. A runner takes it out for one round, so two
//!    rounds never overlap, and no thread waits for a round of another.
//! 2. A runner that returns the consumer also finds a runner for the commands that have arrived
//!    meanwhile, and brings the engine thread's alarm forward if necessary.
//! 3. An inbox in lockstep has no engine thread and no timers. The task takes the thread's reports.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::threads::placement::{Placement, Runner};
use crate::threads::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// The most rounds that one call runs, so that commands of others cannot detain its caller.
const ROUNDS_PER_CALL: u32 = 4;

/// How late a timer may expire. The same deadline varies a little between rounds, because it is
/// converted from the node's clock, and that must not wake the engine thread.
const TIMER_SLACK: Duration = Duration::from_micros(50);

/// Handles the commands of an inbox.
pub(crate) trait Consumer<T>: Send {
    /// Drains `commands`. Must not panic, and may queue further commands.
    fn round(&mut self, commands: &mut Vec<T>) -> Round;

    /// Called after the last round: on the engine thread, or in lockstep by that round's runner.
    fn end(self: Box<Self>);
}

/// The result of a round.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Round {
    /// The round answered `answers` calls. Without commands, the next one is due `next_within`
    /// after the start of this one.
    Done { answers: usize, next_within: Option<Duration> },
    /// No round follows.
    Last,
}

/// Observes whether the engine thread has work. The inbox is locked during each call.
pub(crate) trait Activity: Send + Sync {
    /// A command arrives.
    fn busy(&self);

    /// The thread has handled all commands, and is about to sleep.
    fn idle(&self);
}

/// Why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotQueued {
    /// The queue is at its limit.
    Full,
    /// The inbox is closed.
    Closed,
}

/// A queue that each round drains completely. More commands accumulate under load, so batches grow
/// with the load.
pub(crate) struct Inbox<T> {
    state: Mutex<InboxState<T>>,
    /// Signalled only while the engine thread sleeps.
    wake_thread: Condvar,
    /// The queue length at which client requests are refused.
    requests_max: usize,
    is_lockstep: bool,
}

struct InboxState<T> {
    waiting: Vec<T>,
    open: bool,
    observer: Option<Weak<dyn Activity>>,
    /// The consumer with its empty buffer. `None` during a round, and before the first.
    resting: Option<(Box<dyn Consumer<T>>, Vec<T>)>,
    /// The start of the round that is running.
    running_since: Option<Instant>,
    /// Whether the last round has run.
    ended: bool,
    placement: Placement,
    /// The runner that was asked to run the next round.
    called: Option<Runner>,
    /// The waker of the task, unless it has been woken and not yet polled.
    task: Option<Waker>,
    /// When the next round is due without a command.
    due: Option<Instant>,
    /// When the engine thread checks `due`. Rounds only bring it forward, so that a timer that
    /// every round postpones costs no wake-up.
    alarm: Option<Instant>,
    /// Whether the engine thread sleeps, and until when.
    sleep: Option<Sleep>,
}

#[derive(Clone, Copy)]
struct Sleep {
    until: Option<Instant>,
}

type Locked<'a, T> = MutexGuard<'a, InboxState<T>>;

impl<T> fmt::Debug for Inbox<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inbox").field("requests_max", &self.requests_max).finish_non_exhaustive()
    }
}

impl<T> Inbox<T> {
    pub(crate) const fn new(requests_max: usize, placement: Placement) -> Self {
        let state = InboxState {
            waiting: Vec::new(),
            open: true,
            observer: None,
            resting: None,
            running_since: None,
            ended: false,
            placement,
            called: None,
            task: None,
            due: None,
            alarm: None,
            sleep: None,
        };
        Self {
            state: Mutex::new(state),
            wake_thread: Condvar::new(),
            requests_max,
            is_lockstep: false,
        }
    }

    /// Creates an inbox without an engine thread. It needs [`begin`](Self::begin) and the task.
    pub(crate) fn lockstep(requests_max: usize) -> Self {
        Self { is_lockstep: true, ..Self::new(requests_max, Placement::new(true)) }
    }

    pub(crate) const fn is_lockstep(&self) -> bool {
        self.is_lockstep
    }

    /// Runs the first round of an inbox in lockstep.
    pub(crate) fn begin(&self, consumer: Box<dyn Consumer<T>>) {
        let mut state = self.lock();
        state.resting = Some((consumer, Vec::new()));
        self.step(self.round(state, Runner::Caller), 0);
    }

    /// Notifies `observer` from now on, for as long as it exists. All rounds must be placed on the
    /// engine thread.
    pub(crate) fn observe(&self, observer: Weak<dyn Activity>) {
        self.lock().observer = Some(observer);
    }

    /// Enqueues a client request. The calling thread may run rounds.
    pub(crate) fn request(&self, command: T) -> Result<(), NotQueued> {
        let mut state = self.lock();
        if !state.open {
            return Err(NotQueued::Closed);
        }
        if state.waiting.len() >= self.requests_max {
            return Err(NotQueued::Full);
        }
        state.push(command);
        self.dispatch(state, ROUNDS_PER_CALL);
        Ok(())
    }

    /// Enqueues an internal report. The calling thread may run rounds, so it must hold no lock.
    ///
    /// The limit does not apply, because each source bounds its own reports.
    pub(crate) fn report(&self, command: T) {
        self.report_all([command]);
    }

    /// Like [`report`](Self::report), for several reports that one round handles.
    pub(crate) fn report_all(&self, commands: impl IntoIterator<Item = T>) {
        let mut state = self.lock();
        if state.open {
            commands.into_iter().for_each(|command| state.push(command));
            self.dispatch(state, ROUNDS_PER_CALL);
        }
    }

    /// Enqueues a report that only the engine thread may handle, for example because it starts long
    /// work. The calling thread runs no round.
    pub(crate) fn report_to_thread(&self, command: T) {
        let mut state = self.lock();
        if state.open {
            state.push(command);
            state.called = Some(Runner::Thread);
            self.dispatch(state, 0);
        }
    }

    /// Makes the calling thread the engine thread, until `consumer` has ended.
    pub(crate) fn run_thread(&self, consumer: Box<dyn Consumer<T>>) {
        let mut state = self.lock();
        state.resting = Some((consumer, Vec::new()));
        while !state.ended {
            self.dispatch(self.round(state, Runner::Thread), 0);
            state = self.sleep_until_needed();
        }
        let (consumer, commands) = state.resting.take().expect("the last round has ended");
        let task = state.task.take();
        drop((state, commands));
        task.into_iter().for_each(Waker::wake);
        consumer.end();
    }

    /// Runs the rounds that are placed in a task, until the consumer has ended. Without such a task
    /// the engine thread runs them.
    ///
    /// If the task is no longer polled, the engine thread takes over at its next timer.
    pub(crate) async fn run_task(&self) {
        while poll_fn(|context| self.poll_called(context)).await {
            // Let the tasks that are ready add their commands.
            tokio::task::yield_now().await;
            let state = self.lock();
            if state.called == Some(Runner::Task) {
                self.dispatch(self.round(state, Runner::Task), 0);
            }
        }
    }

    /// Returns the number of commands that wait for the next round.
    pub(crate) fn waiting(&self) -> usize {
        self.lock().waiting.len()
    }

    /// Returns whether a round has been running for more than `time`.
    pub(crate) fn is_blocked_for(&self, time: Duration) -> bool {
        self.lock().running_since.is_some_and(|since| since.elapsed() > time)
    }

    /// Closes the inbox and returns the commands that are still queued.
    pub(crate) fn close(&self) -> Vec<T> {
        let mut state = self.lock();
        state.open = false;
        std::mem::take(&mut state.waiting)
    }

    /// Finds a runner for the waiting commands. The calling thread runs at most `rounds` rounds.
    fn dispatch<'a>(&'a self, mut state: Locked<'a, T>, mut rounds: u32) {
        if self.is_lockstep {
            return self.step(state, rounds);
        }
        let mut task = None;
        while state.resting.is_some() && state.called.is_none() && !state.waiting.is_empty() {
            match state.placement.choose() {
                Runner::Caller if rounds > 0 => {
                    state = self.round(state, Runner::Caller);
                    rounds -= 1;
                }
                Runner::Caller | Runner::Task if state.task.is_some() => {
                    state.called = Some(Runner::Task);
                    task = state.task.take();
                }
                _ => state.called = Some(Runner::Thread),
            }
        }
        let is_called = state.called == Some(Runner::Thread) && state.resting.is_some();
        let alarm = state.alarm;
        let wakes_thread = state.sleep.take_if(|sleep| is_called || sleep.until != alarm).is_some();
        drop(state);
        if wakes_thread {
            self.wake_thread.notify_one();
        }
        task.into_iter().for_each(Waker::wake);
    }

    /// Dispatches in lockstep. The choice of a runner must not depend on how long rounds take.
    fn step<'a>(&'a self, mut state: Locked<'a, T>, rounds: u32) {
        let is_due = |state: &InboxState<T>| {
            state.resting.is_some() && !state.ended && !state.waiting.is_empty()
        };
        for _ in 0..rounds {
            if is_due(&state) {
                state = self.round(state, Runner::Caller);
            }
        }
        state.called = is_due(&state).then_some(Runner::Task);
        let ended = if state.ended { state.resting.take() } else { None };
        let task = if is_due(&state) || state.ended { state.task.take() } else { None };
        drop(state);
        task.into_iter().for_each(Waker::wake);
        if let Some((consumer, _)) = ended {
            consumer.end();
        }
    }

    /// Runs a round with the inbox unlocked. The caller must then [dispatch](Self::dispatch).
    fn round<'a>(&'a self, mut state: Locked<'a, T>, runner: Runner) -> Locked<'a, T> {
        let (mut consumer, mut commands) = state.resting.take().expect("no other round runs");
        state.called = None;
        std::mem::swap(&mut state.waiting, &mut commands);
        let (count, began) = (commands.len(), Instant::now());
        state.running_since = Some(began);
        drop(state);

        let round = consumer.round(&mut commands);
        let ended = Instant::now();

        let mut state = self.lock();
        (state.resting, state.running_since) = (Some((consumer, commands)), None);
        match round {
            Round::Done { answers, next_within } => {
                state.placement.record(runner, count.max(answers), began, ended);
                state.set_due(next_within.and_then(|within| began.checked_add(within)));
            }
            Round::Last => (state.ended, state.called) = (true, Some(Runner::Thread)),
        }
        state
    }

    /// Blocks the engine thread until it is called or a timer expires, and no round runs.
    fn sleep_until_needed(&self) -> Locked<'_, T> {
        let mut state = self.lock();
        loop {
            if state.resting.is_some() && state.called == Some(Runner::Thread) {
                return state;
            }
            let now = Instant::now();
            let is_due = state.due.is_some_and(|due| due <= now);
            if is_due && state.resting.is_some() {
                return state;
            }
            if state.alarm.is_some_and(|alarm| alarm <= now) {
                // If a timer has expired during another thread's round, that round sets the alarm.
                state.alarm = state.due.filter(|_| !is_due);
            }
            if let Some(observer) = state.observer() {
                observer.idle();
            }
            state.sleep = Some(Sleep { until: state.alarm });
            state = match state.alarm {
                Some(alarm) => {
                    let waited = self.wake_thread.wait_timeout(state, alarm - now);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.wake_thread.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
            state.sleep = None;
        }
    }

    /// Resolves to `true` when the task is called, and to `false` after the last round.
    fn poll_called(&self, context: &Context<'_>) -> Poll<bool> {
        let mut state = self.lock();
        if state.ended {
            return Poll::Ready(false);
        }
        state.task = Some(context.waker().clone());
        if state.called == Some(Runner::Task) { Poll::Ready(true) } else { Poll::Pending }
    }

    fn lock(&self) -> Locked<'_, T> {
        // No round runs under the lock, so a poisoned state is still consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> InboxState<T> {
    fn push(&mut self, command: T) {
        if let Some(observer) = self.observer() {
            observer.busy();
        }
        self.waiting.push(command);
    }

    fn set_due(&mut self, due: Option<Instant>) {
        self.due = due;
        let is_late = |alarm: Instant, due| alarm.saturating_duration_since(due) > TIMER_SLACK;
        if due.is_some_and(|due| self.alarm.is_none_or(|alarm| is_late(alarm, due))) {
            self.alarm = due;
        }
    }

    fn observer(&self) -> Option<Arc<dyn Activity>> {
        self.observer.as_ref()?.upgrade()
    }
}
