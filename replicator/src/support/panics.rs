//! Reads the payload of a caught panic.

use std::any::Any;

/// Returns the message of a panic, or `no message` if its payload is not text.
#[must_use]
pub fn panic_message(panic: &(dyn Any + Send)) -> &str {
    // The payload is a `String` if `panic!` had to format it, and a `&'static str` otherwise.
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted.or_else(|| panic.downcast_ref().copied()).unwrap_or("no message")
}
