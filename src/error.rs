//! The errors of single calls. Each converts into [`Error`](crate::Error), which has a kind.

use std::time::Duration;

#[cfg(feature = "quic")]
pub use quorate_client::{ClientError, StatusError};
pub use quorate_replicator::{
    AdminError, IdError, NameError, ProposeError, ReadError, Resource, SessionCloseError, WaitError,
};
use quorate_replicator::{ErrorKind, OpenError, into_error};

use crate::ConfigError;

/// An error from opening or managing a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The driver could not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The transport could not open.
    #[error("transport {kind}: {problem}")]
    Transport {
        /// The name of the transport.
        kind: String,
        /// The problem and how to fix it.
        problem: String,
    },
    /// The node did not become ready in time, and was closed.
    #[error(
        "the node was not ready within {within:?}: {reason}; it had applied {applied} of \
         {committed} batches; to wait longer, increase node.open_within"
    )]
    NotReady {
        /// The timeout that expired.
        within: Duration,
        /// Why the node was not ready.
        reason: String,
        /// The index of the last applied batch.
        applied: u64,
        /// The index of the last batch known to be decided.
        committed: u64,
    },
    /// The node stopped while replaying its log, and was closed.
    #[error(transparent)]
    Stopped(ReadError),
    /// The system has no random source.
    #[error("no random source: {0}")]
    Random(std::io::Error),
    /// A driver switch failed.
    #[cfg(feature = "hosted")]
    #[error(transparent)]
    Switch(quorate_host::SwitchError),
}

impl NodeError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Config(_) | Self::Transport { .. } => ErrorKind::Invalid,
            Self::Open(error) => error.kind(),
            Self::NotReady { .. } => ErrorKind::Unavailable,
            Self::Stopped(_) | Self::Random(_) => ErrorKind::Fault,
            #[cfg(feature = "hosted")]
            Self::Switch(error) => error.kind(),
        }
    }
}

into_error!(NodeError);

#[cfg(feature = "hosted")]
impl From<quorate_host::SwitchError> for NodeError {
    fn from(error: quorate_host::SwitchError) -> Self {
        match error {
            quorate_host::SwitchError::Open(error) => Self::Open(error),
            error => Self::Switch(error),
        }
    }
}
