//! Why a client rejects a node's proof.
//!
//! A *proof* shows that a frame (one write) is in a batch whose header a quorum of validators has
//! signed. A batch's *height* is its index, and a `Tip` names a batch by height and hash. The
//! client follows the signed *validator changes* to know whose signatures count.

use quorate_certificate::{BodyKind, HistoryError, Malformed, Tip};
use quorate_replicator::{GroupId, NodeId, ReadError};

use crate::protocol;

/// Why the proof of an accepted frame is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidProof {
    /// The node did not return one decision for each proposed frame.
    #[error("expected {expected} decisions, got {found}")]
    OtherCount { expected: usize, found: usize },
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("the node did not send the signed header of the frame's batch")]
    NoHeader,
    /// The header does not verify against the validators that the client knows.
    #[error(transparent)]
    History(HistoryError),
    /// The proof is for another batch than the one that the decision names.
    #[error("expected height {expected}, got {found}")]
    OtherHeight { expected: u64, found: u64 },
    /// The batch has no frames: it is of another `kind`, such as a validator change.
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
    /// The node's answer cannot be decoded.
    #[error(transparent)]
    Answer(#[from] protocol::Malformed),
    /// The node answered with an error.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A batch in the answer cannot be decoded.
    #[error(transparent)]
    Header(#[from] Malformed),
    /// A change does not verify against the validators before it.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// The node's changes contradict `known`, a change from the setting `known_changes`.
    #[error("the node's history conflicts with the change at {known}")]
    Conflict { known: Tip },
    /// The node's changes end before `known`, a change from the setting `known_changes`.
    #[error(
        "{node} cannot prove a validator change of {group} at {known}; compare it with the \
         \"change\" lines in the output of `quorate audit`"
    )]
    Missing { node: NodeId, group: GroupId, known: Tip },
}
