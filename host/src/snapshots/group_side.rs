//! The snapshot state of one group.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use quorate_engine::SnapshotPlan;
use quorate_replicator::GroupId;
use quorate_storage::{CheckpointStore, LogReader};

use super::incoming::Incoming;

/// The snapshot state of one group.
pub(super) struct GroupSide {
    pub(super) group: GroupId,
    store: Weak<CheckpointStore>,
    pub(super) log: LogReader,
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
            plan: Mutex::default(),
            incoming: Mutex::default(),
            turn: Mutex::default(),
            stage: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn incoming(&self) -> MutexGuard<'_, Incoming> {
        // No panic can occur between related updates, so a poisoned state is still consistent.
        self.incoming.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn turn(&self) -> MutexGuard<'_, Duration> {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn store(&self) -> Result<Arc<CheckpointStore>, String> {
        self.store.upgrade().ok_or_else(|| "this node is closing".to_owned())
    }
}
