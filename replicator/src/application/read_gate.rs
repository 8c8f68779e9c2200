//! Keeps the thread that runs consensus from waiting for a read of the application.
//!
//! Such a read can lock its namespace for an unlimited time, so it first enters the gate of its
//! group. The host applies a batch on the consensus thread only if no read is inside the gate.
//! Otherwise it uses a thread that may block. That thread waits at the gate, because waiting for
//! the namespace's lock would also block plain reads of keys.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::ReadError;

/// A read of the application: a closure that computes the answer, and may run for a long time.
pub type Read = Box<dyn FnOnce() -> Result<Bytes, ReadError> + Send>;

/// Waits for a [`Read`] on another thread.
pub type RunningRead = Pin<Box<dyn Future<Output = Result<Bytes, ReadError>> + Send>>;

/// A read-write lock that asynchronous reads share, and that the host takes to apply batches.
#[derive(Debug, Default)]
pub struct ReadGate {
    state: Mutex<GateState>,
    emptied: Condvar,
    run: OnceLock<fn(Read) -> RunningRead>,
}

#[derive(Debug, Default)]
struct GateState {
    readers: usize,
    /// Whether the host is applying batches, or is waiting for reads to end so that it can.
    is_closed: bool,
    waiting: Vec<Waker>,
}

impl ReadGate {
    /// Sets the function with which the host runs a read on another thread. A node that runs in
    /// lockstep with a test sets none.
    pub fn run_with(&self, run: fn(Read) -> RunningRead) {
        self.run.get_or_init(|| run);
    }

    /// Returns whether the host has other threads for the application's code.
    pub fn has_threads(&self) -> bool {
        self.run.get().is_some()
    }

    /// Runs a read within the gate, on another thread if the host has one.
    ///
    /// # Errors
    ///
    /// The read fails, or the runtime is shutting down.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe, but a read that has begun runs to its end.
    pub async fn run(self: Arc<Self>, read: Read) -> Result<Bytes, ReadError> {
        let (run, reading) = (self.run.get().copied(), self.read().await);
        match run {
            Some(run) => run(Box::new(move || (read(), reading).0)).await,
            None => read(),
        }
    }

    /// Waits until a read may begin.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn read(self: Arc<Self>) -> Reading {
        poll_fn(|context| {
            let mut state = self.lock();
            if state.is_closed {
                state.waiting.push(context.waker().clone());
                return Poll::Pending;
            }
            state.readers += 1;
            Poll::Ready(())
        })
        .await;
        Reading(self)
    }

    /// Returns whether a read is running.
    pub fn has_readers(&self) -> bool {
        self.lock().readers > 0
    }

    /// Closes the gate, unless a read is running.
    pub fn try_close(self: &Arc<Self>) -> Option<Applying> {
        let mut state = self.lock();
        state.is_closed = state.readers == 0;
        state.is_closed.then(|| Applying(Arc::clone(self)))
    }

    /// Closes the gate, and blocks until the running reads have ended.
    pub fn close(self: Arc<Self>) -> Applying {
        let mut state = self.lock();
        state.is_closed = true;
        self.emptied.wait_while(&mut state, |state| state.readers > 0);
        drop(state);
        Applying(self)
    }

    fn lock(&self) -> MutexGuard<'_, GateState> {
        self.state.lock()
    }
}

/// A running read.
#[derive(Debug)]
pub struct Reading(Arc<ReadGate>);

impl Drop for Reading {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.readers -= 1;
        if state.is_closed && state.readers == 0 {
            self.0.emptied.notify_one();
        }
    }
}

/// Keeps the gate closed.
#[derive(Debug)]
pub struct Applying(Arc<ReadGate>);

impl Drop for Applying {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_closed = false;
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }
}
