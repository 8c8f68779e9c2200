//! Errors of connecting to a cluster.

use std::fmt::Display;
use std::time::Duration;

use quorate_replicator::{ErrorKind, NodeId, into_error};

use crate::link_error::LinkError;

/// An error while connecting to a cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The configuration is invalid.
    #[error("{file}: {problem}")]
    Config {
        /// The file or field.
        file: String,
        /// A description of the problem and its location.
        problem: String,
    },
    /// The TLS certificate, its key or the certificate authority is unusable.
    #[error("{0}")]
    Identity(String),
    /// No node answered.
    #[error("no node answered within {within:?}: {problem}")]
    Unreachable {
        /// The timeout.
        within: Duration,
        /// The error of each attempt.
        problem: String,
    },
    /// A genesis is configured, but the cluster's driver provides no proofs.
    #[error(
        "{node} uses the {driver} driver, which provides no proofs; remove genesis_file to trust \
         the nodes"
    )]
    ProvesNothing {
        /// The node that answered.
        node: NodeId,
        /// Its driver.
        driver: String,
    },
    /// The system has no random source.
    #[error("no random source: {0}")]
    Random(std::io::Error),
    /// The calling thread has no tokio runtime with timers and I/O.
    #[error("{0}")]
    Runtime(String),
}

impl ClientError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Config { .. }
            | Self::Identity(_)
            | Self::ProvesNothing { .. }
            | Self::Runtime(_) => ErrorKind::Invalid,
            Self::Unreachable { .. } => ErrorKind::Unavailable,
            Self::Random(_) => ErrorKind::Fault,
        }
    }

    /// Creates a configuration error for a file or one of its fields.
    pub(crate) fn config(place: impl Display, problem: impl Into<String>) -> Self {
        Self::Config { file: place.to_string(), problem: problem.into() }
    }
}

into_error!(ClientError);

/// Why a node has not reported its status.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct StatusError(pub(crate) LinkError);

impl StatusError {
    /// Creates the error for a `node` at `address` that did not answer before the timeout `within`.
    pub const fn timed_out(node: NodeId, address: String, within: Duration) -> Self {
        Self(LinkError::NoAnswer { node, address, within })
    }
}

into_error!(StatusError, Unavailable);
