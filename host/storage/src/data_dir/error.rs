//! Data directory errors.

use std::fmt::{self, Debug};
use std::io;

use thiserror::Error;

use crate::{CheckpointError, LogError};

/// An error from opening or changing a data directory.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// The directory is already open, in this process or another.
    #[error(
        "the data directory is in use: stop the node that holds its LOCK (`fuser -v LOCK` names \
         it), use `--connect` if that node serves clients, or choose another directory"
    )]
    InUse,
    /// The directory was never set up.
    #[error("the data directory is not set up: it has no MANIFEST; check the path")]
    NotSetUp,
    /// The directory has data but no manifest.
    #[error(
        "the data directory has {found} but no MANIFEST: it belongs to another program or was \
         partly deleted; restore it from a backup, or use an empty directory"
    )]
    NoManifest {
        /// Some of the paths that were found.
        found: String,
    },
    /// The target of a restore has data.
    #[error(
        "it has data, which a restore never overwrites; move it away, or name another directory"
    )]
    NotEmpty,
    /// The manifest records a log, but the log is missing.
    #[error(
        "the data directory has a MANIFEST but no log: this node's votes and acknowledged writes \
         are missing; check that its disk is mounted; in a cluster, let this node join with an \
         empty directory; otherwise restore a backup, or go on from the last checkpoint with \
         `quorate recover`; for replicated \
         types, that needs your own binary"
    )]
    NoLog,
    /// The manifest is corrupt.
    #[error("the MANIFEST is corrupt ({what}): restore it from a backup")]
    Damaged {
        /// A description of the problem.
        what: String,
    },
    /// A file lacks something that the inventory or another file records.
    #[error(
        "{what}; in a cluster, let this node join with an empty directory; otherwise restore a \
         backup"
    )]
    Lost {
        /// Names the file, and describes its corruption.
        what: String,
    },
    /// The log ends before a block that was durable.
    #[error(
        "the log ends with block {last}, but block {durable} was durable, so acknowledged writes \
         may be lost; in a cluster, let this node join with an empty directory; otherwise restore \
         a backup, or go on without them with `quorate recover`; for \
         replicated types, that needs your own binary"
    )]
    ShortLog {
        /// The last intact block.
        last: u64,
        /// The block that the inventory records.
        durable: u64,
    },
    /// A later version set up the directory.
    #[error(
        "the data directory has format {format}, but this program supports up to format {known}: \
         start it with the version that wrote it, or a later one"
    )]
    Newer {
        /// Its format.
        format: u32,
        /// The newest format that this program supports.
        known: u32,
    },
    /// The directory belongs to another cluster.
    #[error(
        "the data directory belongs to cluster {found}, not {wanted}: check the path and the \
         configured cluster"
    )]
    OtherCluster {
        /// The cluster in the manifest.
        found: Hex,
        /// The configured cluster.
        wanted: Hex,
    },
    /// The directory belongs to another node.
    #[error(
        "the data directory belongs to node {found}, not {wanted}: a node must not use another \
         node's log and votes; check the path and `node.id`, or pass the configuration of node \
         {found} with `--config`"
    )]
    OtherNode {
        /// The node in the manifest.
        found: u64,
        /// The configured node.
        wanted: u64,
    },
    /// Another driver wrote the directory.
    #[error(
        "the data directory was written by driver `{found}`, but the configuration says \
         `{wanted}`: run `quorate driver switch --to {wanted}` on the stopped node, or configure \
         `{found}`"
    )]
    OtherDriver {
        /// The driver in the manifest.
        found: String,
        /// The configured driver.
        wanted: String,
    },
    /// The directory has a different number of added groups.
    #[error(
        "the data directory has {found} added groups, but the configuration says {wanted}: groups \
         are added only when the node starts, and cannot be removed; configure added_groups = \
         {found}"
    )]
    OtherAddedGroups {
        /// The number in the directory.
        found: u32,
        /// The number in the configuration.
        wanted: u32,
    },
    /// The directory has a different number of groups.
    #[error(
        "the data directory has {found} groups, but the configuration says {wanted}: the number is \
         chosen at the first start; configure groups = {found}, and added_groups for more"
    )]
    OtherGroups {
        /// The number in the manifest.
        found: u32,
        /// The configured number.
        wanted: u32,
    },
    /// The state belongs to another state machine, or to one with additional components.
    #[error(
        "the data directory belongs to state machine `{found}`, but this program has `{wanted}`: \
         use the program that wrote it to open it, verify it or switch its driver; \
         `quorate_node::App` gives a program those commands, see docs/cli.md"
    )]
    OtherMachine {
        /// The state machine in the manifest.
        found: String,
        /// The state machine of this program.
        wanted: String,
    },
    /// The directory is not writable.
    #[error(
        "the data directory is on a read-only file system: mount it for writing, or open it \
         read-only"
    )]
    ReadOnly,
    /// The path is not a directory.
    #[error("the data directory is not a directory: check the path")]
    NotADirectory,
    /// The driver name is invalid.
    #[error("invalid driver name {name:?}: use 1 to 64 letters, digits, `-` and `_`")]
    DriverName {
        /// The name.
        name: String,
    },
    /// The state machine name is invalid.
    #[error(
        "invalid state machine name {name:?}: use at most 1024 bytes without control characters"
    )]
    MachineName {
        /// The name.
        name: String,
    },
    /// A disk operation failed.
    #[error("the data directory: cannot {what}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The log cannot be used.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A checkpoint cannot be used.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
}

impl DataDirError {
    /// Describes the corruption, if this error means that the directory has lost data but not its
    /// identity. The text has no advice for the operator.
    pub fn damage(&self) -> Option<String> {
        match self {
            Self::Log(error) => error.is_damage().then(|| error.finding()),
            Self::Checkpoint(error) => error.is_damage().then(|| error.finding()),
            Self::NoLog => Some("the log is missing".into()),
            Self::Lost { what } => Some(what.clone()),
            Self::ShortLog { last, .. } => Some(format!("the log after block {last} is lost")),
            _ => None,
        }
    }
}

pub(super) fn disk_error(what: &'static str) -> impl FnOnce(io::Error) -> DataDirError {
    move |source| match source.kind() {
        io::ErrorKind::ReadOnlyFilesystem => DataDirError::ReadOnly,
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => DataDirError::NotADirectory,
        _ => DataDirError::Io { what, source },
    }
}

/// Bytes that are shown in hexadecimal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Hex(pub [u8; 16]);

impl fmt::Display for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl Debug for Hex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
