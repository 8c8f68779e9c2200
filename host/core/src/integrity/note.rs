//! What a replica must remember about panics and differences across a restart.
//!
//! The order of the fields is stored, and must not change.

use quorate_driver_api::msgpack;
use quorate_replicator::NodeId;
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

use crate::state::skip::Skip;

/// A node's durable record of one group's panics and state mismatches.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Note {
    /// The panic that has halted the group.
    pub panic: Option<Panic>,
    /// This node has never completed the batch at this index.
    pub(super) incomplete: Option<Index>,
    /// The last steps that all members leave out.
    pub skipped: Vec<Skip>,
    /// Whether the state is known to differ from that of another member.
    pub differs: bool,
    /// The index at which the state differs from the majority's, and the cause of the stop.
    pub(super) outvoted: Option<(Index, String)>,
    /// The voters whose values differ without a majority for either side, each with the index.
    pub(super) ties: Vec<(NodeId, Index)>,
    /// Whether the operator has set the state aside, so that the node waits for a snapshot.
    pub is_state_lost: bool,
    /// Whether the values came from a snapshot, and no comparison has since found them equal on all
    /// voters. Such a copy shares the mistakes of its sender, so it does not count towards a
    /// majority.
    pub is_copy: bool,
    /// How the node found out that its disk has lost entries. It must never vote again.
    pub lost_entries: Option<String>,
}

/// A step that panics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Panic {
    /// The step.
    pub skip: Skip,
    /// The step's replicated type, namespace and position, and the panic message.
    pub description: String,
    /// Why it cannot be skipped now.
    pub obstacle: Option<Obstacle>,
    /// The members at the first panic, any of which may have completed the step.
    pub(super) members: Vec<NodeId>,
    pub(super) is_promised: bool,
}

/// Why a step cannot be skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Obstacle {
    /// A member is down, lags, or has halted at another step.
    #[error("{0} has not reported the same panic, and every member must; start it")]
    Silent(NodeId),
    /// Skipping could undo an acknowledged write.
    #[error("{0} may have completed it before, and acknowledged it")]
    MayHaveCompleted(NodeId),
    /// Each validator needs the approval of its own operator.
    #[error("{0} has not agreed yet; under driver quorum, run the same command on each node")]
    NotApproved(NodeId),
}

impl Panic {
    /// Describes the panic and the way out, for the operator.
    pub(super) fn describe(&self) -> String {
        let Self { skip, description, .. } = self;
        match self.obstacle {
            Some(obstacle) => format!("{description}; it cannot be skipped now: {obstacle}"),
            None => format!("{description}; `quorate skip {}` goes on without it", skip.position),
        }
    }
}

impl Note {
    /// Returns the note of a replica that discards its state.
    #[must_use]
    pub fn without_state(self) -> Self {
        Self {
            skipped: self.skipped,
            lost_entries: self.lost_entries,
            is_state_lost: true,
            ..Self::default()
        }
    }

    /// Encodes the note together with `store`, the id of the data directory.
    pub fn encode(&self, store: [u8; 16]) -> Vec<u8> {
        let body = msgpack::encode(&(store, self));
        [blake3::hash(&body).as_bytes(), &body[..]].concat()
    }

    /// Returns the id of the data directory and the note, or `None` if the bytes are corrupt.
    pub fn decode(bytes: &[u8]) -> Option<([u8; 16], Self)> {
        let (hash, body) = bytes.split_first_chunk::<32>()?;
        msgpack::decode_all(body).ok().filter(|_| blake3::hash(body) == *hash)
    }
}
