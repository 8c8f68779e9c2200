//! What the host needs from a state machine that keeps its state in a database of its own.
//!
//! The *host* is the node's runtime. With each transaction, it commits *records* of its own to the
//! database, such as the log position.
//!
//! Applications implement `quorate::database::Database`, which documents the contract.

use std::any::Any;
use std::error::Error;
use std::fmt::Debug;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{GroupId, Pair, RestoreError};

/// The key prefix of the records that the state machine keeps for itself. Stored; must not change.
pub const MACHINE_KEY: u8 = b'g';

/// The directory of a database. Dropping it may remove the directory.
pub type Directory = Box<dyn AsRef<Path> + Send>;

/// Writes the content that a database had at one moment. It runs on another thread than `apply`.
pub type Export = Box<dyn FnOnce(&mut dyn Write) -> Result<(), DatabaseError> + Send>;

/// The database of a state machine.
///
/// *Records* are key-value pairs of the host, which the database stores beside its own content. For
/// a machine with a database, the host ignores `begin_checkpoint`, and passes no pairs of a
/// snapshot to `restore`.
pub trait OwnDisk {
    /// Opens the database, and returns its records. Keeps `directory` until the database is closed.
    fn open(&mut self, directory: Directory) -> Result<Vec<(Bytes, Bytes)>, DatabaseError>;

    /// Discards the open transaction by closing the database, and opens it again.
    fn reopen(&mut self) -> Result<Vec<(Bytes, Bytes)>, DatabaseError> {
        Err(DatabaseError::CannotReopen)
    }

    /// Commits the batches since the last commit together with `records`. Fails if any of these
    /// batches could not be applied; the host then discards their replies.
    fn commit(&mut self, records: &[Pair]) -> Result<(), DatabaseError>;

    /// Makes all commits durable.
    fn flush(&mut self) -> Result<(), DatabaseError>;

    /// Fixes the committed content.
    fn snapshot(&mut self) -> Result<Export, DatabaseError>;

    /// Returns the committed records whose keys begin with [`MACHINE_KEY`], in order. An export
    /// carries them.
    fn machine_records(&self) -> Vec<Pair> {
        Vec::new()
    }

    /// Replaces the content and all records atomically.
    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<(), DatabaseError>;

    /// Returns whether equal contents give equal snapshots.
    fn has_canonical_snapshots(&self) -> bool;

    /// Returns the readers of this machine and its siblings.
    fn readers(&self) -> Option<Arc<dyn Readers>>;
}

/// Why an operation on a database has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatabaseError {
    /// A method of the application's database has returned an error. The message has all causes.
    #[error("{}", describe_failure(method, &**source))]
    Failed {
        /// The name of the method.
        method: &'static str,
        /// The error of the application.
        source: Box<dyn Error + Send + Sync>,
    },
    /// A command has failed, so the open transaction cannot be committed.
    #[error("at index {index}, {source}")]
    NotApplied {
        /// The index of the command's batch.
        index: u64,
        /// The failure, which every later commit reports again.
        source: Arc<Self>,
    },
    /// The bookkeeping that the node stores in the database, such as its log position, does not
    /// match its checksum.
    #[error(
        "its records do not match their checksum; move it away, and the node rebuilds it from its \
         log or from a peer, or else restore a backup"
    )]
    ChecksumMismatch,
    /// The state machine cannot restore the bookkeeping records that it has stored in the database.
    #[error("{}", .0.problem)]
    MachineRecords(RestoreError),
    /// The database is not open.
    #[error("the database is not open")]
    NotOpen,
    /// The state machine does not implement [`OwnDisk::reopen`].
    #[error("the database cannot be opened again")]
    CannotReopen,
}

impl DatabaseError {
    /// Returns a function that wraps an error of the application's `method`.
    pub fn failed(method: &'static str) -> impl FnOnce(Box<dyn Error + Send + Sync>) -> Self {
        move |source| Self::Failed { method, source }
    }
}

/// Formats the error of a database's `method` with its chain of causes. Skips a cause that the
/// message already contains, because many errors quote their source.
fn describe_failure(method: &str, error: &(dyn Error + 'static)) -> String {
    let mut message = format!("`{method}` returned: {error}");
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let cause = cause.to_string();
        if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

/// Answers queries from the databases of a node.
pub trait Readers: Debug + Send + Sync + 'static {
    /// Answers an encoded query, or returns `None` if the database is closed. Blocks on I/O.
    fn answer(&self, group: GroupId, query: &[u8]) -> Option<Answer>;

    /// Returns the `Shards` that hold the access policy and the versions of the databases.
    fn guards(&self) -> Option<&dyn Any> {
        None
    }
}

/// The result of a query. The variant names are sent to clients, and must not change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The encoded answer.
    Encoded(Bytes),
    /// The query cannot be decoded, or its answer is too large.
    Invalid(String),
    /// The database has returned an error.
    Failed(String),
}
