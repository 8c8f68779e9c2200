//! Why a node has not closed cleanly.

use quorate_host_core::CaughtPanic;
use quorate_storage::LogError;

/// The first failure of a node that has closed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ShutdownError {
    /// The node's event loop has panicked.
    #[error("the engine thread panicked: {0}; this is a bug")]
    EnginePanicked(#[source] CaughtPanic),
    /// A group has stopped earlier, with the cause that its status shows.
    #[error("{cause}")]
    GroupFaulted { cause: String },
    /// Writing or closing the log has failed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The scrub, which rereads all files in the background to find corruption, has panicked.
    #[error("the scrub panicked; this is a bug")]
    ScrubPanicked,
    /// A worker thread has panicked, or a state machine has while it was dropped.
    #[error("a thread panicked; this is a bug")]
    ThreadPanicked,
}
