//! The errors of starting and reloading the server.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use quorate::tls::CredentialError;
use quorate::{ConfigError, NodeError};

/// Why the server could not start, or could not reload its credentials.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServerError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// `http.listen` is not set.
    #[error("http.listen is empty; set it to an address, such as \"127.0.0.1:7480\"")]
    NoAddress,
    /// A TLS certificate or key is unusable.
    #[error("http: {0}")]
    Tls(#[from] CredentialError),
    /// The cluster's secret is unusable.
    #[error(transparent)]
    Secret(NodeError),
    /// The tokens file is unusable.
    #[error("http.tokens_file {}: {problem}", path.display())]
    Tokens {
        /// The file.
        path: PathBuf,
        /// The problem and how to fix it. It never quotes a token.
        problem: String,
    },
    /// The address cannot be bound.
    #[error("cannot listen for HTTP on {address}: {error}; check http.listen")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The error of the system.
        error: io::Error,
    },
    /// The server's threads cannot be started.
    #[error("cannot start the HTTP server: {0}")]
    Runtime(io::Error),
}

impl From<NodeError> for ServerError {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::Config(error) => Self::Config(error),
            error => Self::Secret(error),
        }
    }
}
