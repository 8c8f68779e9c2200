//! The state of an outgoing snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_replicator::NodeId;
use quorate_storage::Index;
use tokio::sync::oneshot;

use super::progress::{SnapshotDirection, SnapshotProgress};

/// A transfer to one node. Dropping it cancels the transfer.
pub(super) struct Outgoing {
    index: Index,
    pub(super) sent: Arc<SendProgress>,
    _cancel: oneshot::Sender<()>,
}

/// The progress of a transfer.
#[derive(Debug, Default)]
pub(super) struct SendProgress {
    pub(super) done: AtomicU64,
    pub(super) bytes: AtomicU64,
}

impl Outgoing {
    pub(super) fn new(index: Index, sent: Arc<SendProgress>, cancel: oneshot::Sender<()>) -> Self {
        Self { index, sent, _cancel: cancel }
    }

    pub(super) fn progress(&self, to: NodeId) -> SnapshotProgress {
        SnapshotProgress {
            peer: to,
            way: SnapshotDirection::Out,
            index: self.index,
            done: self.sent.done.load(Ordering::Relaxed),
            bytes: self.sent.bytes.load(Ordering::Relaxed),
        }
    }
}
