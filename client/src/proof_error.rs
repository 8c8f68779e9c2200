//! Why a client rejects a node's proof.

use quorate_certificate::{BodyKind, HistoryError, Malformed, Tip};
use quorate_replicator::{GroupId, NodeId, ReadError};

use crate::protocol;

/// Why the proof of an accepted frame is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidProof {
    #[error("expected {expected} decisions, got {found}")]
    OtherCount { expected: usize, found: usize },
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("the node did not send the signed header of the frame's batch")]
    NoHeader,
    #[error(transparent)]
    History(HistoryError),
    #[error("expected height {expected}, got {found}")]
    OtherHeight { expected: u64, found: u64 },
    #[error("height {height} carries {}", .kind.name())]
    NoFrames { height: u64, kind: BodyKind },
    #[error("the proof is for another frame")]
    OtherFrame,
    /// The proof failed with the known validators, and the client could not fetch newer ones. It
    /// may be valid for validators that the client does not know yet.
    #[error("{problem}; cannot fetch validator changes: {cause}")]
    ChangesUnknown { problem: Box<Self>, cause: Box<ChangesError> },
}

/// Why the client could not fetch and verify the validator changes from a node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChangesError {
    #[error("the node did not answer")]
    NoAnswer,
    #[error(transparent)]
    Answer(#[from] protocol::Malformed),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Header(#[from] Malformed),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error("the node's history conflicts with the change at {known}")]
    Conflict { known: Tip },
    #[error(
        "{node} cannot prove a validator change of {group} at {known}; compare it with the \
         \"change\" lines in the output of `quorate audit`"
    )]
    Missing { node: NodeId, group: GroupId, known: Tip },
}
