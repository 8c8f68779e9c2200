//! The results of writes, and their decoding from a commit.

use quorate_replicator::{Commit, Position};

use crate::envelope::{self, AnswerError};
use crate::kv::{KvError, Reply, TransactionReply};

/// The result of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutDone {
    /// The operation's position in the log.
    pub position: Position,
    /// The namespace's revision, which is also the key's modification revision.
    pub revision: u64,
    /// The revision that created the key.
    pub created: u64,
}

/// The result of a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeleteDone {
    /// The operation's position in the log.
    pub position: Position,
    /// The namespace's revision.
    pub revision: u64,
    /// Whether the key existed.
    pub existed: bool,
}

/// The result of a prefix delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "there may be more to delete"]
pub struct DeletePrefixDone {
    /// The operation's position in the log.
    pub position: Position,
    /// The namespace's revision.
    pub revision: u64,
    /// The number of keys removed.
    pub removed: u32,
    /// Whether keys with the prefix are left: call again.
    pub more: bool,
}

/// The result of activating rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RulesDone {
    /// The operation's position in the log.
    pub position: Position,
    /// The namespace's revision.
    pub revision: u64,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "its compares may have failed"]
pub struct TransactionDone {
    /// The operation's position in the log.
    pub position: Position,
    /// The decoded reply.
    pub reply: TransactionReply,
}

/// The result of an extension's operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answered<T> {
    /// The operation's position in the log.
    pub position: Position,
    /// The extension's reply.
    pub answer: T,
}

/// An accepted operation and its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "it may have been refused"]
pub struct Committed {
    /// The operation's position in the log.
    pub position: Position,
    /// The decoded reply.
    pub reply: Reply,
}

/// Decodes the reply to a KV operation.
pub(super) fn read_commit(commit: Commit) -> Result<Committed, KvError> {
    let Commit { position, reply, .. } = commit;
    let answer = reply.bytes().ok_or(KvError::ReplyForgotten { position })?;
    let reply = Reply::decode(answer).map_err(|error| KvError::Answer { position, error })?;
    Ok(Committed { position, reply })
}

/// Decodes the reply to an operation of another extension.
pub(super) fn answered<T>(
    commit: &Commit,
    read: impl FnOnce(&[u8]) -> Option<T>,
) -> Result<T, KvError> {
    let position = commit.position;
    let answer = commit.reply.bytes().ok_or(KvError::ReplyForgotten { position })?;
    let malformed = |error| KvError::Answer { position, error };
    let body = envelope::open_answer(answer).map_err(malformed)?.map_err(KvError::Refused)?;
    read(body).ok_or_else(|| malformed(AnswerError::Malformed))
}

/// Converts an unexpected reply into an error.
pub(super) fn refused(position: Position, reply: Reply) -> KvError {
    match reply {
        Reply::CompareFailed { revision, actual } => KvError::CompareFailed { revision, actual },
        Reply::Refused(refusal) => KvError::Refused(refusal),
        _ => KvError::Answer { position, error: AnswerError::Malformed },
    }
}
