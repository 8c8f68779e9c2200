//! Defers blocking work until the current thread has finished running rounds.
//!
//! A round must not wait for the disk. The log thread may, so it does the deferred work itself
//! afterwards, which saves a thread switch.

use std::cell::RefCell;

pub(crate) type Work = Box<dyn Fn() + Send>;

thread_local! {
    static DEFERRED: RefCell<Option<Vec<Work>>> = const { RefCell::new(None) };
}

/// Runs `rounds`, and then the work that they have deferred.
pub(crate) fn run(rounds: impl FnOnce()) {
    DEFERRED.set(Some(Vec::new()));
    rounds();
    DEFERRED.take().into_iter().flatten().for_each(|work| work());
}

/// Defers `work`, or returns it if this thread is not within [`run`].
pub(crate) fn defer(work: Work) -> Option<Work> {
    DEFERRED.with_borrow_mut(|deferred| {
        let Some(deferred) = deferred else { return Some(work) };
        deferred.push(work);
        None
    })
}
