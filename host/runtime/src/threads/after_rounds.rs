//! Defers blocking work until the current thread has finished running rounds. A *round* is one pass
//! of the node's event loop, and several threads take turns running them.
//!
//! A round must not wait for the disk. The log thread may, so it does the deferred work itself
//! afterwards, which saves a thread switch.

use std::cell::RefCell;

/// Work that may block, such as a write to a file.
pub(crate) type Work = Box<dyn Fn() + Send>;

thread_local! {
    /// The work that this thread has deferred. `None` while the thread is not within `run`.
    static DEFERRED: RefCell<Option<Vec<Work>>> = const { RefCell::new(None) };
}

/// Runs `rounds`, and then the work that they have deferred.
pub(crate) fn run(rounds: impl FnOnce()) {
    DEFERRED.set(Some(Vec::new()));
    rounds();
    DEFERRED.take().into_iter().flatten().for_each(|work| work());
}

/// Defers `work` until the rounds of this thread have ended, and returns `None`. If this thread is
/// not within [`run`], it returns `work`, and the caller must pass it to another thread.
pub(crate) fn defer(work: Work) -> Option<Work> {
    DEFERRED.with_borrow_mut(|deferred| {
        let Some(deferred) = deferred else { return Some(work) };
        deferred.push(work);
        None
    })
}
