//! Limits how many tests of a binary run at once.

use std::cell::OnceCell;
use std::sync::{Condvar, Mutex};

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// Waits until fewer than `limit` other tests have a turn. The turn lasts until this thread ends.
pub(crate) fn take(limit: usize) {
    thread_local!(static TURN: OnceCell<Turn> = const { OnceCell::new() });
    TURN.with(|turn| {
        turn.get_or_init(|| {
            *ENDED.wait_while(RUNNING.lock().unwrap(), |running| *running >= limit).unwrap() += 1;
            Turn
        });
    });
}

struct Turn;

impl Drop for Turn {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap() -= 1;
        ENDED.notify_one();
    }
}
