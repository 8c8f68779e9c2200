//! Leaves work that may block to the end of the rounds, on a thread that may wait for the disk.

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
