//! Bounds the number of connections.
//!
//! Connections that have not authenticated are counted apart, and a new one evicts the oldest of
//! them. Idle strangers thus lock no client out, and busy clients fail no health check.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The slots of a server: `max` for authenticated connections, and as many for the others.
#[derive(Debug)]
pub(crate) struct Slots {
    max: usize,
    authenticated: Arc<Semaphore>,
    anonymous: Mutex<Anonymous>,
}

#[derive(Debug, Default)]
struct Anonymous {
    next_id: u64,
    /// The signal that evicts each connection, oldest first.
    evictions: BTreeMap<u64, Arc<Notify>>,
}

impl Slots {
    pub(crate) fn new(max: usize) -> Arc<Self> {
        let authenticated = Arc::new(Semaphore::new(max));
        Arc::new(Self { max, authenticated, anonymous: Mutex::default() })
    }

    /// Returns a slot for a new connection.
    pub(crate) fn admit(self: &Arc<Self>) -> Slot {
        let mut anonymous = self.anonymous();
        if anonymous.evictions.len() >= self.max
            && let Some((_, oldest)) = anonymous.evictions.pop_first()
        {
            oldest.notify_one();
        }
        let (id, eviction) = (anonymous.next_id, Arc::new(Notify::new()));
        anonymous.next_id += 1;
        anonymous.evictions.insert(id, Arc::clone(&eviction));
        Slot { slots: Arc::clone(self), id, eviction, permit: OnceLock::new() }
    }

    fn anonymous(&self) -> MutexGuard<'_, Anonymous> {
        // No update can panic halfway, so poisoning is harmless.
        self.anonymous.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The slot of one connection. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct Slot {
    slots: Arc<Slots>,
    id: u64,
    eviction: Arc<Notify>,
    permit: OnceLock<OwnedSemaphorePermit>,
}

impl Slot {
    /// Counts the connection as authenticated. Returns false if there is no room for it.
    pub(crate) fn promote(&self) -> bool {
        if self.permit.get().is_some() {
            return true;
        }
        let Ok(permit) = Arc::clone(&self.slots.authenticated).try_acquire_owned() else {
            return false;
        };
        // An evicted connection is about to end, and must not begin a write.
        let is_alive = self.slots.anonymous().evictions.remove(&self.id).is_some();
        is_alive && self.permit.set(permit).is_ok()
    }

    /// Completes when the connection must end to make room.
    pub(crate) async fn evicted(&self) {
        self.eviction.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.anonymous().evictions.remove(&self.id);
    }
}
