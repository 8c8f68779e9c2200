//! Runs code of the application that may panic or recurse deeply.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use quorate_replicator::support::panic_message;

/// Decoding takes a few kilobytes for each level. Only the used part takes memory.
const STACK_BYTES: usize = 256 << 20;

/// A panic in the application's code.
#[derive(Clone, Debug, thiserror::Error)]
#[error("it panicked: {message:.500}")]
#[non_exhaustive]
pub struct Panic {
    /// The message of the panic.
    pub message: String,
}

/// Runs `work`, and returns its panic as an error.
pub(crate) fn catching<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(work))
        .map_err(|panic| Panic { message: panic_message(&*panic).to_owned() })
}

/// Like [`catching`], but for work that returns a `Result`. Converts a panic into its error type.
pub(super) fn try_catching<T, E: From<Panic>>(work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    catching(work)?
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
