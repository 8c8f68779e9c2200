//! Why a node has not closed cleanly.

use quorate_host_core::CaughtPanic;
use quorate_storage::LogError;

/// The first failure of a node that has closed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ShutdownError {
    #[error("the engine thread panicked: {0}; this is a bug")]
    EnginePanicked(#[source] CaughtPanic),
    /// A group has stopped earlier, with the cause that its status shows.
    #[error("{cause}")]
    GroupFaulted { cause: String },
    #[error(transparent)]
    Log(#[from] LogError),
    #[error("the scrub panicked; this is a bug")]
    ScrubPanicked,
    #[error("a thread panicked; this is a bug")]
    ThreadPanicked,
}
