//! One lock per bulk body being received, so that a body has at most one sink at a time.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_replicator::{BulkId, NodeId};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// Identifies a body by sender and id.
pub(crate) type Body = (NodeId, BulkId);

/// The locks that a task holds or awaits.
#[derive(Debug, Default)]
pub(crate) struct BodyLocks(Mutex<HashMap<Body, Arc<AsyncMutex<()>>>>);

impl BodyLocks {
    /// Returns the lock of a body. The caller must later call [`release`](Self::release).
    pub(crate) fn lock_of(&self, body: Body) -> Arc<AsyncMutex<()>> {
        Arc::clone(self.0.lock().entry(body).or_default())
    }

    /// Unlocks a body if the caller holds it, and drops its lock unless another task needs it.
    pub(crate) fn release(&self, body: Body, held: Option<OwnedMutexGuard<()>>) {
        let mut locks = self.0.lock();
        drop(held);
        // If the map has the only reference, no task holds or awaits the lock.
        if locks.get(&body).is_some_and(|lock| Arc::strong_count(lock) == 1) {
            locks.remove(&body);
        }
    }
}
