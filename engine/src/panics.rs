//! Turns panics of state machines and engines into errors, so that they stop only one group.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Returns the message of a panic payload.
pub fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied())
        .unwrap_or("no message")
}

/// Runs `work` and catches any panic.
///
/// # Errors
///
/// Returns the panic message if `work` panics.
#[inline]
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| panic_message(&*panic).to_owned())
}
