//! The error of opening a transport or a client.

use std::net::SocketAddr;

use quorate_replicator::NodeId;

use crate::CredentialError;

/// An error in opening a transport or reloading its identity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    /// A TLS certificate or key is invalid.
    #[error(transparent)]
    Credential(#[from] CredentialError),
    /// The TLS certificate does not belong to this node.
    #[error(
        "the certificate belongs to {found}, but this node is {expected}; give each node its own \
         certificate"
    )]
    AnotherNode {
        /// This node.
        expected: NodeId,
        /// The subject of the certificate.
        found: String,
    },
    /// The configuration is invalid.
    #[error("{problem}")]
    Config {
        /// The cause.
        problem: String,
    },
    /// The listen address cannot be bound.
    #[error("cannot listen on {listen}: {problem}")]
    Address {
        /// The address.
        listen: SocketAddr,
        /// The cause.
        problem: String,
    },
    /// The transport is closed.
    #[error("the transport is closed")]
    Closed,
    /// The calling thread has no tokio runtime that can run a network transport.
    #[error("{problem}; use `#[tokio::main]`, or a runtime built with `enable_all`")]
    Runtime {
        /// The missing part.
        problem: &'static str,
    },
}
