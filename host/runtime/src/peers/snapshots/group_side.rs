//! The snapshot state of one group.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_host_core::SnapshotPlan;
use quorate_replicator::GroupId;
use quorate_storage::{CheckpointStore, Index, LogReader};

use super::error::TransferError;
use super::incoming::Incoming;

/// The snapshot state of one group.
pub(super) struct GroupSide {
    pub(super) group: GroupId,
    store: Weak<CheckpointStore>,
    pub(super) log: LogReader,
    /// Whether the newest checkpoint is only the position of a state that is lost.
    pub(super) is_state_lost: AtomicBool,
    /// Whether the group is out of disk space, and can continue only with a snapshot.
    pub(super) is_stuck: AtomicBool,
    /// The plan of the most recently sent checkpoint.
    pub(super) plan: Mutex<Option<Arc<SnapshotPlan>>>,
    incoming: Mutex<Incoming>,
    /// How long the next incoming snapshot is protected from replacement. An install resets it.
    turn: Mutex<Duration>,
    /// Held by the task that writes the stage.
    pub(super) stage: tokio::sync::Mutex<()>,
}

impl GroupSide {
    pub(super) fn new(group: GroupId, store: &Arc<CheckpointStore>, log: LogReader) -> Self {
        Self {
            group,
            store: Arc::downgrade(store),
            log,
            is_state_lost: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            plan: Mutex::default(),
            incoming: Mutex::default(),
            turn: Mutex::default(),
            stage: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn incoming(&self) -> MutexGuard<'_, Incoming> {
        self.incoming.lock()
    }

    pub(super) fn turn(&self) -> MutexGuard<'_, Duration> {
        self.turn.lock()
    }

    /// Returns the index up to which this node has no use for a snapshot.
    pub(super) fn covered(&self, store: &CheckpointStore) -> Index {
        let newest = store.latest().map_or(0, |meta| meta.index);
        newest.saturating_sub(self.is_state_lost.load(Ordering::Relaxed).into())
    }

    pub(super) fn store(&self) -> Result<Arc<CheckpointStore>, TransferError> {
        self.store.upgrade().ok_or(TransferError::Closing)
    }
}
