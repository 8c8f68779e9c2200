//! Runs code of the application that may panic or recurse deeply.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Decoding takes a few kilobytes for each level. Only the used part takes memory.
const STACK_BYTES: usize = 256 << 20;

/// Runs `work`, and returns the message of its panic as an error.
pub(crate) fn catching<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
        format!("it panicked: {:.500}", message.unwrap_or("no message"))
    })
}

/// Runs `work` on a stack that the deepest stored value fits into. Encoding, reading back and
/// restoring all use it, so that one cannot succeed where another overflows.
pub(super) fn on_deep_stack<T: Send>(mut work: impl FnMut() -> T + Send) -> T {
    let thread = std::thread::Builder::new().name("quorate-values".into()).stack_size(STACK_BYTES);
    match std::thread::scope(|scope| thread.spawn_scoped(scope, &mut work).map(|it| it.join())) {
        Ok(done) => done.unwrap_or_else(|panic| resume_unwind(panic)),
        Err(_) => work(),
    }
}
