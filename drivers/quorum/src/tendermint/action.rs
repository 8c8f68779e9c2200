//! The work that a step of the core leaves to the engine.

use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{Evidence, Signature, ValueId};

/// An action for the engine. Actions must be performed in order.
#[derive(Debug)]
pub(crate) enum Action {
    /// Write this valid candidate to the log, ahead of the journal records that follow.
    Persist(ValueId),
    /// Write a journal record. This node's own messages must be durable before they are sent.
    Note {
        /// The encoded record.
        note: Bytes,
        /// Whether the record is this node's own vote or proposal.
        is_own: bool,
    },
    /// Broadcast a message once earlier writes are durable. A proposal names the candidate to
    /// attach.
    Broadcast(Bytes, Option<ValueId>),
    /// Broadcast a proposal again. The listed validators have voted for it, so they have its batch.
    Relay(Bytes, ValueId, Vec<u64>),
    /// A timer to set, or to cancel.
    Timer(u64, Option<Duration>),
    /// The height is decided.
    Decide {
        /// The deciding round.
        round: u32,
        /// The decided candidate.
        value: ValueId,
        /// The precommits of a quorum.
        signatures: Vec<(u64, Signature)>,
    },
    /// Store evidence of equivocation.
    Evidence(Vec<Evidence>),
    /// The engine must stop.
    Fault(String),
}
