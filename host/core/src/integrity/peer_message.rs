//! What the host cores of a group report to each other about their states.
//!
//! These travel as messages between engines with a reserved head, so [`Packet`] needs no new
//! variant. The head and the names of variants are sent, and must not change.

use bytes::Bytes;
use quorate_driver_api::{Message, StateHash, msgpack};
use quorate_replicator::NodeId;
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

use super::Action;
use crate::peers::sent::Sent;
use crate::peers::wire::Packet;
use crate::state::skip::Skip;

const HEAD: &[u8] = b"\xffnotice";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PeerMessage {
    /// The sender's history hash. With `asks`, it waits for the receiver's at that index.
    History {
        index: Index,
        #[serde(with = "serde_bytes")]
        hash: StateHash,
        asks: bool,
    },
    /// The sender has no state, and waits for a snapshot.
    Stateless,
    /// The leader's answer to `Stateless` while one of its values cannot be stored.
    NoSnapshot,
    /// Asks for a digest at a future index.
    CompareAt(Index),
    Digest(Digest),
    /// The sender's progress in the vote to skip a step that panics, and whether its operator has
    /// approved the skip.
    Halt {
        skip: Skip,
        standing: Standing,
        is_approved: bool,
    },
}

/// The digest of the sender's values or database at a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) index: Index,
    pub(crate) program: u64,
    pub(crate) total: u64,
    /// See [`Note::is_copy`](super::Note::is_copy).
    pub(crate) is_copy: bool,
    /// The digests of the sender's first values, eight bytes each. They are sent only once the
    /// sender knows that the receiver differs.
    pub(crate) parts: Option<Bytes>,
}

/// What a member knows about its own attempts at a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Standing {
    /// The step panics now, but the member may have completed it before a restart.
    Unsure,
    NeverCompleted,
    /// The member has never completed the step, and will not retry it, even with a corrected
    /// program.
    Promised,
    Skipped,
    Completed,
}

impl PeerMessage {
    /// Addresses the message, unless it has no recipients.
    pub(crate) fn to(&self, nodes: impl IntoIterator<Item = NodeId>) -> Option<Action> {
        let to = Some(Vec::from_iter(nodes)).filter(|to| !to.is_empty())?;
        let urgent = !matches!(self, Self::Digest(_));
        Some(Action::Send(Sent { to, urgent, packet: Packet::Engine(self.encode()) }))
    }

    #[inline]
    pub(crate) fn is_carried_by(message: &Message) -> bool {
        message.head == HEAD
    }

    pub(super) fn encode(&self) -> Message {
        Message { head: Bytes::from_static(HEAD), bodies: vec![msgpack::encode(self).into()] }
    }

    pub(crate) fn decode(message: &Message) -> Option<Self> {
        msgpack::decode_all(message.bodies.first()?).ok()
    }
}
