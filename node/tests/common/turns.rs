//! Limits how many tests run a cluster at once.
//!
//! Six unoptimised clusters on two busy cores miss timeouts that no test can raise, such as the
//! five seconds in which a client must open a connection.

use std::sync::{Condvar, Mutex};
use std::thread::available_parallelism;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// Waits until this test may run a cluster. Its turn lasts until its thread ends.
pub(crate) fn take_turn() {
    thread_local!(static TURN: Turn = Turn::take());
    // The stress tests are optimised, and the load is part of what they test.
    if env!("CARGO_CRATE_NAME") != "stress" {
        TURN.with(|_| {});
    }
}

struct Turn;

impl Turn {
    fn take() -> Self {
        let limit = available_parallelism().map_or(1, usize::from);
        *ENDED.wait_while(RUNNING.lock().unwrap(), |running| *running >= limit).unwrap() += 1;
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap() -= 1;
        ENDED.notify_one();
    }
}
