//! Synchronization primitives for the model-checked modules.
//!
//! `tests/models` compiles those modules against the locks of a scheduler that explores thread
//! interleavings. They must therefore import their locks from here, and run their tests in
//! [`explore`].

pub(crate) use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
#[cfg(test)]
pub(crate) use std::thread;

/// Runs a single-threaded test.
#[cfg(test)]
pub(crate) fn once(test: impl Fn() + Send + Sync + 'static) {
    test();
}

/// Runs a test once under the operating system's scheduler.
#[cfg(test)]
pub(crate) fn explore(test: impl Fn() + Send + Sync + 'static) {
    test();
}
