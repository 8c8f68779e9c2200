//! The errors of the object store that holds backups. Its *backend* is a directory or S3.

use quorate_replicator::{ErrorKind, into_error};
use thiserror::Error;

/// Why a store cannot be opened or used. The message never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The location or its settings are invalid.
    #[error("{problem}")]
    Location {
        /// The problem and its remedy.
        problem: String,
    },
    /// The name is not valid for an object.
    #[error(
        "invalid object name {name:?}; use letters, digits, `.`, `_` and `-`, with `/` between \
         folders, and no leading `.`"
    )]
    Name {
        /// The name.
        name: String,
    },
    /// The object is larger than the caller allows.
    #[error("{object} has more than the expected {bytes_max} bytes")]
    TooLarge {
        /// The location and name of the object.
        object: String,
        /// The caller's limit.
        bytes_max: u64,
    },
    /// The disk or the server failed.
    #[error("cannot {action} {object}: {problem}")]
    Failed {
        /// The operation, such as `write`.
        action: &'static str,
        /// The location and name of the object.
        object: String,
        /// The underlying error.
        problem: String,
    },
}

impl StoreError {
    /// Returns what the error means for the caller.
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::Location { .. } | Self::Name { .. } => ErrorKind::Invalid,
            Self::TooLarge { .. } | Self::Failed { .. } => ErrorKind::Fault,
        }
    }
}

into_error!(StoreError);

/// A failure of a backend, to which the store adds the operation and the object.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The object is larger than this limit in bytes, which the reader has set.
    TooLarge(u64),
    /// Any other failure, with its message.
    Other(String),
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Other(error.to_string())
    }
}
