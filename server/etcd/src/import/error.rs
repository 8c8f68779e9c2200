//! The failures of an import.

use std::path::PathBuf;

use bytes::Bytes;
use quorate::ErrorKind;
use quorate::kv::{KvError, KvReadError};
use quorate_services::etcd::limits::KEY_BYTES_MAX;
use quorate_services::etcd::protocol::Failure;
use tonic::Status;

use crate::errors::COMPACTED;

/// Why an import has stopped. Its key space stays closed, and the next run resumes.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe them")]
#[non_exhaustive]
pub enum ImportError {
    #[error("the source must be one URL, as in http://old:2379, or https://old:2379 with --cacert")]
    Url,
    #[error("{}: {problem}", path.display())]
    File { path: PathBuf, problem: String },
    #[error(
        "cannot read the source: {problem}; check that it runs, its URL and its credentials, \
         and run this again"
    )]
    Source { problem: String },
    #[error("the source has compacted the revision that was being copied; run this again")]
    Compacted,
    #[error(
        "the source still has a writer, which has changed {} at revision {revision}; stop it, and \
         run this again",
        key.escape_ascii()
    )]
    StillWritten { key: Bytes, revision: i64 },
    #[error(
        "the source still has a writer, which has granted the lease {lease:x}; stop it, and run \
         this again"
    )]
    StillGranted { lease: i64 },
    #[error(
        "the keys that were copied so far, such as {}, are not from this source, or it has changed \
         and compacted most; check its URL, or remove the copy with --abort",
        key.escape_ascii()
    )]
    OtherSource { key: Bytes },
    #[error("the key {} differs after the copy; check the source", key.escape_ascii())]
    Differs { key: Bytes },
    #[error(
        "the key that begins with {} has more than {KEY_BYTES_MAX} bytes; delete it in the source",
        start.escape_ascii()
    )]
    KeyTooLong { start: Bytes },
    #[error("the value of {} has more than {limit} bytes; shorten it", key.escape_ascii())]
    ValueTooLong { key: Bytes, limit: usize },
    #[error(
        "the key space has been written to, or its import has finished; unless an earlier \
         `--finish` has succeeded, choose another namespace"
    )]
    InUse,
    #[error("another run of the import has taken over")]
    Superseded,
    #[error("cannot write the key space: {0}")]
    Write(KvError),
    #[error("cannot read the key space: {0}")]
    Read(#[from] KvReadError),
    #[error("the system has no random source: {0}")]
    Random(getrandom::Error),
}

impl ImportError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Url | Self::File { .. } | Self::KeyTooLong { .. } | Self::ValueTooLong { .. } => {
                ErrorKind::Invalid
            }
            Self::Source { .. } | Self::Compacted => ErrorKind::Unavailable,
            Self::StillWritten { .. }
            | Self::StillGranted { .. }
            | Self::OtherSource { .. }
            | Self::InUse
            | Self::Superseded => ErrorKind::Conflict,
            Self::Differs { .. } | Self::Random(_) => ErrorKind::Fault,
            Self::Write(error) => error.kind(),
            Self::Read(error) => error.kind(),
        }
    }
}

quorate_replicator::into_error!(ImportError);

impl From<KvError> for ImportError {
    fn from(error: KvError) -> Self {
        let KvError::Refused(refusal) = &error else { return Self::Write(error) };
        match Failure::of(refusal) {
            Some(Failure::InUse) => Self::InUse,
            Some(Failure::Superseded) => Self::Superseded,
            _ => Self::Write(error),
        }
    }
}

impl From<Status> for ImportError {
    fn from(status: Status) -> Self {
        if COMPACTED.is(&status) {
            Self::Compacted
        } else {
            Self::Source { problem: status.message().into() }
        }
    }
}
