//! The outcomes of snapshot transfers.

use std::sync::Arc;

use bytes::Bytes;
use quorate_driver_api::Input;
use quorate_replicator::{GroupId, NodeId};
use quorate_storage::{Index, Seal};

use super::error::TransferError;

/// The outcome of a snapshot transfer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum SnapshotReport {
    /// An outgoing transfer has completed or failed.
    Sent {
        /// The receiver.
        to: NodeId,
        /// The last index that the snapshot covers.
        index: Index,
        /// Success, or the reason for the failure.
        outcome: Result<(), Box<TransferError>>,
    },
    /// An incoming snapshot is complete and durable, and waits for
    /// [`install`](crate::Snapshots::install) or [`discard`](crate::Snapshots::discard). It is
    /// reported again if the sender offers it again.
    Staged {
        /// The sender.
        from: NodeId,
        /// The last index that the snapshot covers.
        index: Index,
        /// The engine's mark in the snapshot.
        mark: Bytes,
        /// A hash of the whole snapshot, if the engine compares snapshots between nodes.
        seal: Option<Seal>,
        /// The head from the sender's engine.
        head: Bytes,
    },
    /// The disk has failed under the checkpoint to be sent. The group must stop.
    Unreadable {
        /// The index of the checkpoint.
        index: Index,
        /// The read error.
        cause: String,
    },
}

impl SnapshotReport {
    /// Converts the report to an engine input. Returns `None` for [`Unreadable`](Self::Unreadable),
    /// which the host handles.
    pub fn into_input(self) -> Option<Input> {
        match self {
            Self::Sent { to, outcome, .. } => {
                Some(Input::SnapshotSent { to, arrived: outcome.is_ok() })
            }
            Self::Staged { from, index, mark, seal, head } => {
                Some(Input::SnapshotStaged { from, index, mark, seal, head })
            }
            Self::Unreadable { .. } => None,
        }
    }
}

/// The callback for snapshot reports. It may run on any thread and must not block.
pub type OnSnapshot = Arc<dyn Fn(GroupId, SnapshotReport) + Send + Sync>;
