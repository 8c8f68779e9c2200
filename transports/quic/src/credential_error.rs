//! Errors of TLS certificates and keys.

use std::fmt;
use std::path::{Path, PathBuf};

use quorate_replicator::support::key_file;

use crate::SubjectError;

/// A problem with a TLS certificate or key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CredentialError {
    /// A file cannot be read or written, or has invalid contents.
    #[error("{}: {problem}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        problem: String,
    },
    /// The permissions of a private key expose it to other users; see [`key_file`].
    #[error(
        "{}: other users can access the key (mode {mode:04o}); {}",
        path.display(),
        key_file::ADVICE
    )]
    KeyReadable {
        /// The file.
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
    /// The certificate cannot be parsed.
    #[error("the certificate cannot be read: {problem}")]
    Malformed {
        /// The cause.
        problem: String,
    },
    /// The certificate does not name exactly one node or client.
    #[error(
        "the certificate CN={common_name} does not name one node or client: it must have exactly \
         one URI quorate://CLUSTER/node/ID or quorate://CLUSTER/client/NAME among its alternative \
         names"
    )]
    NoSubject {
        /// The certificate's common name.
        common_name: String,
    },
    /// The certificate's subject URI is invalid.
    #[error(transparent)]
    Subject(#[from] SubjectError),
    /// The certificate lacks an extended key usage that its role requires.
    #[error(
        "the certificate of {subject} lacks the extended key usage {missing}; reissue it with that"
    )]
    Usage {
        /// The name of the node or client.
        subject: String,
        /// The missing usage.
        missing: &'static str,
    },
    /// The certificate is expired or not yet valid, or does not match its key or authority.
    #[error("the certificate of {subject} is unusable: {problem}")]
    Unusable {
        /// The name of the node or client.
        subject: String,
        /// The cause.
        problem: String,
    },
    /// The secret of a cluster is malformed, or no longer valid.
    #[error("the cluster's secret is unusable: {problem}")]
    Secret {
        /// The cause.
        problem: String,
    },
    /// A certificate could not be generated.
    #[error("cannot generate the certificate: {problem}")]
    Making {
        /// The cause.
        problem: String,
    },
}

impl CredentialError {
    pub(crate) fn in_file(path: &Path, problem: impl fmt::Display) -> Self {
        Self::File { path: path.into(), problem: problem.to_string() }
    }
}

quorate_replicator::into_error!(CredentialError, Invalid);

impl From<rcgen::Error> for CredentialError {
    fn from(error: rcgen::Error) -> Self {
        Self::Making { problem: error.to_string() }
    }
}
