//! The types that the core reports to its shell about a subscription.

use quorate_replicator::{Accepted, Position};

/// Identifies a subscription within one core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubscriptionId(pub u64);

/// Frames for one subscriber, to be handled in one call.
#[derive(Debug)]
pub struct Chunk {
    /// The receiving subscription.
    pub subscription: SubscriptionId,
    /// Accepted frames in its scope, in order; empty if there were none up to `reached`.
    pub frames: Vec<Accepted>,
    /// The position that the subscriber has reached once it has handled `frames`.
    pub reached: Position,
}

/// Why the core ended a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SubscriptionEndReason {
    /// The next frames have been trimmed from the log.
    Compacted {
        /// The oldest frame that can still be read.
        oldest: Position,
        /// The newest checkpoint.
        snapshot: Option<Position>,
    },
    /// A fault stopped the group permanently, or its checkpoint is unreadable.
    Faulted {
        /// The cause, and how to fix it.
        cause: String,
    },
}
