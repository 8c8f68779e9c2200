//! Refusals of operations, which are identical on all nodes.
//!
//! Variant names are hashed into the history, and application rules may hash the error texts.
//! Neither may change.

use quorate_replicator::{ErrorKind, into_error};
use serde::{Deserialize, Serialize};

use super::denial::Denial;

/// The refusal code of a query that has panicked. The number is from the range that is reserved for
/// replicated types.
const FAILED_QUERY_CODE: u16 = 159;

/// The code of a [`Refusal::Other`] about a full outbox. It must not change.
pub(crate) const OUTBOX_FULL_CODE: u16 = 152;

/// The code of a [`Refusal::Other`] that holds a [`Denial`]. It must not change.
const DENIAL_CODE: u16 = 110;

/// Why an accepted operation was refused when it was applied. The operation changed nothing and
/// took no revision.
///
/// Refusals are deterministic: every node refuses the same operation at the same log position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The operation would have grown the state beyond its limit.
    #[error("state is full: it may hold {limit} bytes; delete something, or raise the limit")]
    StateFull {
        /// [`state_bytes_max`](crate::Limits::state_bytes_max).
        limit: u64,
    },
    /// The envelope has a version that this cluster does not know.
    #[error(
        "operation has version {version}, and version {} is the newest known; upgrade all nodes \
         first",
        crate::envelope::VERSION
    )]
    UnknownVersion {
        /// The version in the envelope.
        version: u8,
    },
    /// No extension has operations of this kind.
    #[error("operation kind {kind} is unknown; is its service enabled on this cluster?")]
    UnknownKind {
        /// The kind in the envelope.
        kind: u16,
    },
    /// The payload is not a valid operation of its kind.
    #[error("operation is malformed: {problem}")]
    Malformed {
        /// A description of the problem.
        problem: String,
    },
    /// A key is empty.
    #[error("key is empty; a key has at least one byte")]
    KeyEmpty,
    /// A key is too long.
    #[error("key has {bytes} bytes, at most {} are allowed", crate::limits::KEY_BYTES_MAX)]
    KeyTooLarge {
        /// Its length.
        bytes: u64,
    },
    /// A list or a number in the operation is larger than allowed.
    #[error("{what} is {count}, at most {limit} are allowed")]
    TooMany {
        /// The limited quantity, for example "number of compares".
        what: String,
        /// The actual value.
        count: u64,
        /// The limit.
        limit: u64,
    },
    /// The values that the operation reads do not fit into a reply.
    #[error("values read are more than {limit} bytes in all; read fewer at once")]
    ReplyTooLarge {
        /// [`REPLY_BYTES_MAX`](crate::limits::REPLY_BYTES_MAX).
        limit: u64,
    },
    /// The extension's own refusal, or a [denial](Self::denial).
    #[error("{}", other_text(*.code, .detail))]
    Other {
        /// The extension's code.
        code: u16,
        /// The extension's message, which must be the same on all nodes.
        detail: String,
    },
    /// Earlier operations in the same batch used up the batch's reply budget.
    #[error("operations decided together read more than {limit} bytes in all; ask again")]
    BatchRepliesTooLarge {
        /// [`BATCH_REPLY_BYTES_MAX`](crate::limits::BATCH_REPLY_BYTES_MAX).
        limit: u64,
    },
}

impl Refusal {
    /// Returns what the error means for the caller. An extension's own refusal is a conflict.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::StateFull { .. } | Self::Other { code: OUTBOX_FULL_CODE, .. } => ErrorKind::Full,
            Self::UnknownVersion { .. }
            | Self::UnknownKind { .. }
            | Self::Malformed { .. }
            | Self::KeyEmpty
            | Self::KeyTooLarge { .. }
            | Self::TooMany { .. }
            | Self::ReplyTooLarge { .. } => ErrorKind::Invalid,
            Self::Other { code: FAILED_QUERY_CODE, .. } => ErrorKind::Fault,
            Self::Other { .. } => self.denial().map_or(ErrorKind::Conflict, |it| it.kind()),
            Self::BatchRepliesTooLarge { .. } => ErrorKind::Unavailable,
        }
    }

    /// Checks `count` against `limit`. `what` names the quantity.
    ///
    /// # Errors
    ///
    /// [`TooMany`](Self::TooMany) if `count` exceeds `limit`.
    pub fn at_most(what: &str, count: u64, limit: u64) -> Result<(), Self> {
        match count <= limit {
            true => Ok(()),
            false => Err(Self::TooMany { what: what.into(), count, limit }),
        }
    }

    /// Creates the refusal of a malformed operation.
    pub fn malformed(problem: impl Into<String>) -> Self {
        Self::Malformed { problem: problem.into() }
    }

    pub(crate) fn failed_query(cause: &str) -> Self {
        Self::Other { code: FAILED_QUERY_CODE, detail: format!("the query has failed: {cause}") }
    }

    /// Returns the denial, if the [access policy](crate::access) refused the operation.
    pub fn denial(&self) -> Option<Denial> {
        match self {
            Self::Other { code: DENIAL_CODE, detail } => Denial::from_reason(detail),
            _ => None,
        }
    }
}

into_error!(Refusal);

/// Uses a variant that clients of release a58d63e can decode.
impl From<Denial> for Refusal {
    fn from(denial: Denial) -> Self {
        Self::Other { code: DENIAL_CODE, detail: denial.message }
    }
}

fn other_text(code: u16, detail: &str) -> String {
    match Denial::from_reason(detail) {
        Some(denial) if code == DENIAL_CODE => denial.message,
        _ => format!("refused by its service with code {code}: {detail}"),
    }
}
