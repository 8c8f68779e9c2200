//! Locks the mutexes of an account.

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No update can panic halfway, so poisoning is harmless.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
