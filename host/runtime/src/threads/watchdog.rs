//! Ends the calls that are overdue while a round, one pass of the node's event loop, blocks.
//!
//! The groups time calls out, but only in a round, and a state machine may block one for any time.
//! One thread therefore checks the deadlines of all waiting calls. A call needs no timer or
//! allocation, and no runtime. The thread sleeps while no call waits.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::mpsc::RecvTimeoutError;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_replicator::Clock;

use crate::threads::command::Command;
use crate::threads::inbox::Inbox;
use crate::threads::workers::Worker;

/// The interval of the checks, and the duration from which a round counts as blocked. Both together
/// stay within the 50 ms by which a call may be late.
const INTERVAL: Duration = Duration::from_millis(20);

/// Times out API calls when the node's event loop cannot, for example because a *round* (one pass
/// of the loop) is blocked.
#[derive(Debug)]
pub(crate) struct Watchdog {
    /// The event loop's queue, which shows whether a round is blocked.
    inbox: Arc<Inbox<Command>>,
    clock: Arc<dyn Clock>,
    state: Mutex<WatchdogState>,
    /// The number of pending writes of the file in which a node without peers records the results
    /// of commands. The event loop no longer tracks the calls whose answers wait for these writes,
    /// so only the watchdog can time them out.
    pub(crate) held: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct WatchdogState {
    /// The deadline and the waker of each call. `None` if the slot is free, or its call overdue.
    slots: Vec<Option<(Duration, Waker)>>,
    free: Vec<usize>,
    is_checking: bool,
    /// Each job starts a series of checks.
    thread: Option<Worker<()>>,
}

impl Watchdog {
    pub(crate) fn start(
        inbox: Arc<Inbox<Command>>,
        clock: Arc<dyn Clock>,
    ) -> io::Result<Arc<Self>> {
        let watchdog =
            Arc::new(Self { inbox, clock, state: Mutex::default(), held: Arc::default() });
        // In lockstep, no caller runs while a round blocks.
        if watchdog.inbox.is_lockstep() {
            return Ok(watchdog);
        }
        let weak = Arc::downgrade(&watchdog);
        let thread = Worker::start("quorate-watchdog", move |jobs| {
            while jobs.recv().is_ok() {
                while jobs.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout)
                    && weak.upgrade().is_some_and(|watchdog| watchdog.check())
                {}
            }
        })?;
        watchdog.state.lock().thread = Some(thread);
        Ok(watchdog)
    }

    /// Waits for `answer`. Resolves to `None` if a round blocks when `deadline` has passed.
    pub(crate) const fn wait<F>(&self, answer: F, deadline: Duration) -> Waiting<'_, F> {
        Waiting { watchdog: self, answer, deadline, slot: None }
    }

    /// Ends the thread. Returns `false` if it panicked.
    pub(crate) fn join(&self) -> bool {
        let thread = self.state.lock().thread.take();
        thread.is_none_or(Worker::join)
    }

    /// Wakes the overdue calls if a round blocks. Returns whether any call waits.
    fn check(&self) -> bool {
        let is_blocked = self.inbox.is_blocked_for(INTERVAL) || self.held.load(SeqCst) > 0;
        let now = is_blocked.then(|| self.clock.now());
        let mut state = self.state.lock();
        if state.free.len() == state.slots.len() {
            (state.slots, state.free, state.is_checking) = (Vec::new(), Vec::new(), false);
            return false;
        }
        let Some(now) = now else { return true };
        let slots = state.slots.iter_mut();
        let overdue: Vec<_> = slots.filter_map(|it| it.take_if(|(at, _)| *at <= now)).collect();
        drop(state);
        overdue.into_iter().for_each(|(_, waker)| waker.wake());
        true
    }
}

impl WatchdogState {
    fn add(&mut self, deadline: Duration, waker: Waker) -> usize {
        if !std::mem::replace(&mut self.is_checking, true)
            && let Some(thread) = &mut self.thread
        {
            thread.submit(());
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some((deadline, waker));
        slot
    }
}

/// The future of [`Watchdog::wait`].
#[derive(Debug)]
pub(crate) struct Waiting<'a, F> {
    watchdog: &'a Watchdog,
    answer: F,
    deadline: Duration,
    /// `None` for a call whose own round has answered it.
    slot: Option<usize>,
}

impl<F: Future + Unpin> Future for Waiting<'_, F> {
    type Output = Option<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(answer) = Pin::new(&mut self.answer).poll(context) {
            return Poll::Ready(Some(answer));
        }
        let mut state = self.watchdog.state.lock();
        match self.slot.map(|slot| &mut state.slots[slot]) {
            None => self.slot = Some(state.add(self.deadline, context.waker().clone())),
            Some(Some((_, waker))) => waker.clone_from(context.waker()),
            Some(None) => return Poll::Ready(None),
        }
        Poll::Pending
    }
}

impl<F> Drop for Waiting<'_, F> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            let mut state = self.watchdog.state.lock();
            state.slots[slot] = None;
            state.free.push(slot);
        }
    }
}
