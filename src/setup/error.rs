//! Why a cluster cannot be described, created or loaded.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use quorate_replicator::{ErrorKind, NodeId};

/// Why a cluster cannot be described, created or loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// An argument is wrong: an address, the name of a client, or the number of validators.
    #[error(transparent)]
    Argument(Box<dyn Error + Send + Sync>),
    /// The directory for a new cluster has files.
    #[error("{} is not empty, and may hold the only key of a cluster; name another directory",
        .0.display())]
    NotEmpty(PathBuf),
    /// A file cannot be read, parsed or written.
    #[error("{path}: {1}", path = .0.display())]
    File(PathBuf, #[source] Box<dyn Error + Send + Sync>),
    /// The system cannot generate a key.
    #[error(transparent)]
    System(Box<dyn Error + Send + Sync>),
}

impl SetupError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Argument(_) => ErrorKind::Invalid,
            Self::NotEmpty(_) => ErrorKind::Conflict,
            Self::File(_, cause) => match cause.downcast_ref::<io::Error>() {
                Some(cause) => {
                    quorate_replicator::Error::from(io::Error::from(cause.kind())).kind()
                }
                None => ErrorKind::Fault,
            },
            Self::System(_) => ErrorKind::Fault,
        }
    }

    pub(crate) fn argument(cause: impl Error + Send + Sync + 'static) -> Self {
        Self::Argument(cause.into())
    }

    pub(crate) fn system(cause: impl Error + Send + Sync + 'static) -> Self {
        Self::System(cause.into())
    }

    pub(crate) fn file(path: &Path, cause: impl Error + Send + Sync + 'static) -> Self {
        Self::File(path.into(), cause.into())
    }
}

quorate_replicator::into_error!(SetupError);

/// A mistake in the list of nodes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeListError {
    #[error("{0:?} is not a valid address: {1}; write HOST:PORT, as in 10.0.0.1:7410")]
    Address(String, #[source] quorate_replicator::support::host_port::AddressError),
    #[error("cannot choose a port for {0}: {1}; name the port, or an address of this machine")]
    NoFreePort(String, #[source] io::Error),
    #[error("{0} is listed twice, at {1} and at {2}; each node needs an id that was never used")]
    SameId(NodeId, String, String),
    #[error("{0} and {1} are both at {2}; give each its own host or port")]
    SameAddress(NodeId, NodeId, String),
}

impl From<NodeListError> for SetupError {
    fn from(error: NodeListError) -> Self {
        Self::argument(error)
    }
}
