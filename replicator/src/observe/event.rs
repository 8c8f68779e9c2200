//! The event stream of a node.

use std::pin::Pin;

use futures_core::Stream;
use serde::{Deserialize, Serialize};

use crate::{GroupId, Member, NodeId};

/// An event on this node. Events arrive in the order in which the node observed them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Event {
    /// The group can decide frames: it has replayed its log and knows its proposer.
    Ready {
        /// The group.
        group: GroupId,
    },
    /// The leader changed.
    Leader {
        /// The group.
        group: GroupId,
        /// The new leader, if any.
        leader: Option<NodeId>,
    },
    /// The members of a group changed.
    Members {
        /// The group.
        group: GroupId,
        /// All members from now on.
        members: Vec<Member>,
    },
    /// A checkpoint became durable.
    Checkpoint {
        /// The group.
        group: GroupId,
        /// The index of the last batch in the checkpoint.
        index: u64,
    },
    /// The node has run out of disk space, or has free space again.
    Storage {
        /// Whether the node is [out of space](crate::Health::StorageFull).
        full: bool,
    },
    /// A fatal fault stopped the group on this node. Fix the cause, then restart the node.
    Faulted {
        /// The group.
        group: GroupId,
        /// The cause, and how to recover.
        cause: String,
    },
    /// The reader fell behind, and the oldest events were dropped.
    Missed {
        /// The number of dropped events.
        events: u64,
    },
}

/// The events of one node since the stream was created. Ends when the node closes.
///
/// The buffer is bounded and retains the newest events.
pub type EventStream = Pin<Box<dyn Stream<Item = Event> + Send>>;
