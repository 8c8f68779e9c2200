//! Replies to KV operations.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Refusal;
use crate::envelope::{self, AnswerError, Bounded};
use crate::kv::Entry;
use crate::limits::TRANSACTION_OPS_MAX;

/// The result of an accepted operation, equal on all nodes.
///
/// `revision` is the namespace's revision after the operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// The key was set.
    Put {
        /// The namespace's revision, which is also the key's modification revision.
        revision: u64,
        /// The key's creation revision. Equals `revision` if the key is new.
        created: u64,
    },
    /// The key was deleted or did not exist.
    Deleted {
        /// The namespace's revision.
        revision: u64,
        /// Whether the key existed.
        existed: bool,
    },
    /// The condition did not hold; nothing was changed.
    CompareFailed {
        /// The namespace's revision.
        revision: u64,
        /// The key's modification revision, or 0 if the key does not exist.
        actual: u64,
    },
    /// Keys were deleted by prefix.
    PrefixDeleted {
        /// The namespace's revision.
        revision: u64,
        /// The number of keys removed.
        removed: u32,
        /// Whether keys with the prefix are left.
        more: bool,
    },
    /// The transaction was executed.
    Transaction(TransactionReply),
    /// The operation was refused and changed nothing.
    Refused(Refusal),
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "the reply format is fixed")]
pub struct TransactionReply {
    /// The namespace's revision.
    pub revision: u64,
    /// Whether all compares held.
    pub succeeded: bool,
    /// One result per step of the executed branch.
    pub results: Vec<TransactionResult>,
}

/// The result of one transaction step.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransactionResult {
    /// The key was set.
    Put {
        /// The revision that created it.
        created: u64,
    },
    /// The key was deleted or did not exist.
    Deleted {
        /// Whether the key existed.
        existed: bool,
    },
    /// The entry after the transaction's earlier writes, or `None` if the key did not exist.
    /// `expires` is always `None`.
    Got(Option<Entry>),
}

mod tag {
    pub(super) const PUT: u8 = 0;
    pub(super) const DELETED: u8 = 1;
    pub(super) const COMPARE_FAILED: u8 = 2;
    pub(super) const PREFIX_DELETED: u8 = 3;
    pub(super) const TRANSACTION: u8 = 4;
}

/// The encoding of a step result: a tag (0 put, 1 deleted, 2 got, 3 not found), two numbers, key
/// and value.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EncodedResult<'a>(
    u8,
    u64,
    u64,
    #[serde(borrow, with = "serde_bytes")] &'a [u8],
    #[serde(borrow, with = "serde_bytes")] &'a [u8],
);

impl<'a> EncodedResult<'a> {
    pub(crate) fn put(created: u64) -> Self {
        Self(0, created, 0, &[], &[])
    }

    pub(crate) fn deleted(existed: bool) -> Self {
        Self(1, u64::from(existed), 0, &[], &[])
    }

    pub(crate) fn got(key: &'a [u8], created: u64, modified: u64, value: &'a [u8]) -> Self {
        Self(2, created, modified, key, value)
    }

    pub(crate) fn missing() -> Self {
        Self(3, 0, 0, &[], &[])
    }
}

/// Appends the reply to a put. As in the functions below, `answer` already holds the header.
pub(crate) fn write_put(answer: &mut Vec<u8>, revision: u64, created: u64) {
    answer.push(tag::PUT);
    envelope::write_body(answer, &(revision, created));
}

pub(crate) fn write_deleted(answer: &mut Vec<u8>, revision: u64, existed: bool) {
    answer.push(tag::DELETED);
    envelope::write_body(answer, &(revision, existed));
}

pub(crate) fn write_compare_failed(answer: &mut Vec<u8>, revision: u64, actual: u64) {
    answer.push(tag::COMPARE_FAILED);
    envelope::write_body(answer, &(revision, actual));
}

pub(crate) fn write_prefix_deleted(answer: &mut Vec<u8>, revision: u64, removed: u32, more: bool) {
    answer.push(tag::PREFIX_DELETED);
    envelope::write_body(answer, &(revision, removed, more));
}

/// Returns whether the body of a reply reports that a condition failed and nothing ran.
///
/// That is a conditional put or delete, or a transaction that has no `otherwise` steps to run when
/// its conditions fail.
#[inline]
pub(crate) fn is_failed_compare(body: &[u8]) -> bool {
    /// The end of the reply to a failed transaction without steps: MessagePack for `false` and an
    /// empty list of results. Checking this suffix first avoids decoding most replies.
    const FAILED_WITHOUT_STEPS: [u8; 2] = [0xc2, 0x90];
    match body {
        [tag::COMPARE_FAILED, ..] => true,
        [tag::TRANSACTION, body @ ..] if body.ends_with(&FAILED_WITHOUT_STEPS) => {
            // A value within a result can end with the same bytes. So confirm that the body is
            // `(revision, succeeded, results)` with at most 0 results.
            decode::<(u64, bool, Bounded<EncodedResult<'_>, 0>)>(body).is_ok()
        }
        _ => false,
    }
}

impl Reply {
    /// Decodes the reply to a KV operation.
    ///
    /// # Errors
    ///
    /// The bytes are not a KV reply, or have an unknown version.
    pub fn decode(answer: &Bytes) -> Result<Self, AnswerError> {
        let body = match envelope::open_answer(answer)? {
            Ok(body) => body,
            Err(refusal) => return Ok(Self::Refused(refusal)),
        };
        let (tag, body) = body.split_first().ok_or(AnswerError::Malformed)?;
        let reply = match *tag {
            tag::PUT => {
                let (revision, created) = decode(body)?;
                Self::Put { revision, created }
            }
            tag::DELETED => {
                let (revision, existed) = decode(body)?;
                Self::Deleted { revision, existed }
            }
            tag::COMPARE_FAILED => {
                let (revision, actual) = decode(body)?;
                Self::CompareFailed { revision, actual }
            }
            tag::PREFIX_DELETED => {
                let (revision, removed, more) = decode(body)?;
                Self::PrefixDeleted { revision, removed, more }
            }
            tag::TRANSACTION => {
                type Results<'a> = Bounded<EncodedResult<'a>, TRANSACTION_OPS_MAX>;
                let (revision, succeeded, results): (_, _, Results<'_>) = decode(body)?;
                let read = results.0.iter().map(|result| read_result(answer, result));
                let results = read.collect::<Result<_, _>>()?;
                Self::Transaction(TransactionReply { revision, succeeded, results })
            }
            _ => return Err(AnswerError::Malformed),
        };
        Ok(reply)
    }
}

fn decode<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, AnswerError> {
    envelope::decode_body(body).map_err(|_| AnswerError::Malformed)
}

fn read_result(
    answer: &Bytes,
    result: &EncodedResult<'_>,
) -> Result<TransactionResult, AnswerError> {
    Ok(match *result {
        EncodedResult(0, created, 0, [], []) => TransactionResult::Put { created },
        EncodedResult(1, existed @ 0..=1, 0, [], []) => {
            TransactionResult::Deleted { existed: existed == 1 }
        }
        EncodedResult(2, created, modified, key, value) => TransactionResult::Got(Some(Entry {
            key: answer.slice_ref(key),
            value: answer.slice_ref(value),
            created,
            modified,
            expires: None,
        })),
        EncodedResult(3, 0, 0, [], []) => TransactionResult::Got(None),
        _ => return Err(AnswerError::Malformed),
    })
}

/// Appends the answer to a transaction.
pub(crate) fn write_transaction(
    answer: &mut Vec<u8>,
    revision: u64,
    succeeded: bool,
    results: &[EncodedResult<'_>],
) {
    answer.push(tag::TRANSACTION);
    envelope::write_body(answer, &(revision, succeeded, results));
}
