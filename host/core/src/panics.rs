//! Turns panics of state machines and engines into errors, so that they stop only one group.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_replicator::support::panic_message;

/// A panic that [`catch_panic`] has caught. It displays as its message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct CaughtPanic {
    /// The message of the panic.
    pub message: String,
}

/// Runs `work` and catches any panic.
///
/// # Errors
///
/// `work` panics.
#[inline]
pub fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, CaughtPanic> {
    catch_unwind(AssertUnwindSafe(work))
        .map_err(|panic| CaughtPanic { message: panic_message(&*panic).to_owned() })
}

/// Logs the first 500 characters of the message of a panic in batch `index`. Returns the text that
/// errors and the status show instead of the message.
///
/// The message can quote the data of any tenant, and by default every client may read the status.
pub(crate) fn log_message(index: u64, message: &str) -> &'static str {
    tracing::error!("the panic at index {index} says: {message:.500}");
    "the node's log has the message"
}

/// Describes a panic that stopped a group before it had applied `index`.
pub(crate) fn panic_at(index: u64, message: &str) -> String {
    format!(
        "a panic at index {index}: {message}; if it is in the state machine, every node with this \
         program version stops at the same frame, also after a restart; correct the program so \
         that it answers that frame, which a rehearsal shows, and start it on all nodes; otherwise \
         this is a bug in quorate"
    )
}
