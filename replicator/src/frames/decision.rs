//! The outcome of a proposed frame, which is one write.
//!
//! A frame is accepted or rejected for good, or this node does not know its outcome. A *commit*
//! holds the log position of an accepted frame, and the state machine's reply.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::support::frozen_text::FrozenText;
use crate::{Error, ErrorKind, Position, Proof, into_error};

/// The outcome of a proposed frame.
///
/// `Accept` and `Reject` are agreed by the cluster and are the same on all nodes. `Timeout` and
/// `Undecided` only describe this node's knowledge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_enums, reason = "callers must handle all four outcomes")]
#[must_use = "the frame may have been rejected, or have timed out"]
pub enum Decision {
    /// The frame is durable, is applied on the answering node, and reaches the subscribers.
    Accept(Commit),
    /// The frame was not applied and never will be. No subscriber gets it.
    Reject(Rejection),
    /// The deadline passed and the outcome is unknown. Propose the same frame again: it is applied
    /// at most once.
    Timeout,
    /// The frame is still in flight, or the group has never seen it. Only
    /// [`decision`](crate::Backend::decision) returns this.
    Undecided,
}

impl Decision {
    /// Returns the commit if the frame was accepted.
    pub fn accepted(self) -> Option<Commit> {
        match self {
            Self::Accept(commit) => Some(commit),
            Self::Reject(_) | Self::Timeout | Self::Undecided => None,
        }
    }

    /// Returns the commit, for a caller that treats every other decision as an error.
    ///
    /// # Errors
    ///
    /// The [`Rejection`], or an error of kind [`ErrorKind::OutcomeUnknown`].
    pub fn into_result(self) -> Result<Commit, Error> {
        match self {
            Self::Accept(commit) => Ok(commit),
            Self::Reject(rejection) => Err(rejection.into()),
            Self::Timeout | Self::Undecided => Err(Error::new(
                ErrorKind::OutcomeUnknown,
                "not decided within the deadline; pass the same proposal again to learn the outcome",
            )),
        }
    }
}

/// The position of an accepted frame, and the state machine's reply.
///
/// Equality ignores the proof, because nodes may have different proofs of the same decision.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Commit {
    /// The position at which the frame was first accepted. A retry returns the same position.
    pub position: Position,
    /// The state machine's reply.
    pub reply: Reply,
    /// Proof that the frame was decided at `position`; `quorate audit FILE` verifies it.
    ///
    /// A client that requests proofs verifies this one and returns it with the result of a
    /// proposal. An in-process node is trusted and returns none. The proof does not cover the
    /// reply.
    #[serde(default)]
    pub proof: Option<Proof>,
}

impl PartialEq for Commit {
    fn eq(&self, other: &Self) -> bool {
        (self.position, &self.reply) == (other.position, &other.reply)
    }
}

impl Eq for Commit {}

/// The state machine's reply to a frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_enums, reason = "a reply is either retained or not")]
pub enum Reply {
    /// The bytes of the reply.
    Known(Bytes),
    /// The frame was decided earlier, and its reply was evicted or was longer than
    /// [`REPLY_KEPT_BYTES_MAX`](crate::limits::REPLY_KEPT_BYTES_MAX). Read the state instead.
    Forgotten,
}

impl Reply {
    /// Returns the bytes, unless the reply is forgotten.
    pub fn bytes(&self) -> Option<&Bytes> {
        match self {
            Self::Known(bytes) => Some(bytes),
            Self::Forgotten => None,
        }
    }
}

/// A decided batch as stored by a node, with the proof of its decision.
///
/// The driver defines the encodings. `quorate-certificate` verifies those of the `quorum` driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_structs, reason = "three encodings, whatever the driver")]
pub struct DecidedBatch {
    /// The header of the batch.
    pub head: Bytes,
    /// The body of the batch.
    pub body: Bytes,
    /// The proof.
    pub proof: Bytes,
}

/// Why a frame was decided as rejected. Final, and the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// The same id was decided before with another payload; that first decision stands.
    #[error(
        "frame id was used before with another payload, and that first decision stands; use a new \
         serial"
    )]
    IdReused,
    /// The frame's deadline, `valid_until`, had passed when it was decided.
    #[error("frame was not decided before its valid_until passed")]
    Expired,
    /// The validators decided that the frame is not allowed.
    #[error("validators refused the frame: {reason}")]
    Refused {
        /// The error from [`StateMachine::validate`](crate::StateMachine::validate). A retry may
        /// get "forgotten" instead, because a group keeps only limited bytes for each session.
        reason: String,
    },
    /// The built-in store has refused the operation, for example because it is full, or because a
    /// compare has failed.
    ///
    /// A session derives this variant from the [reply](crate::Backend::refusal) to an accepted
    /// frame. The variant is never stored or sent, and cannot be serialised.
    #[error("{reason}")]
    #[serde(skip)]
    NotApplied {
        /// What the refusal means for the caller.
        kind: ErrorKind,
        /// The cause, and what to do.
        reason: String,
        /// The position in the log, and the reply with the details.
        commit: Box<Commit>,
    },
}

impl Rejection {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::IdReused => ErrorKind::Invalid,
            Self::Expired => ErrorKind::Unavailable,
            Self::NotApplied { kind, .. } => *kind,
            Self::Refused { reason } => match FrozenText::parse(reason) {
                Some(FrozenText::Moved(_)) => ErrorKind::Unavailable,
                _ => ErrorKind::Invalid.unless_denial(reason),
            },
        }
    }
}

into_error!(Rejection);
