//! The cursor and the end of a subscription, as its owner sees them.

use async_trait::async_trait;
use quorate_replicator::{Cursor, Position, SubscriptionControl, SubscriptionEnd};
use tokio::sync::watch;

use crate::sync::{Mutex, MutexGuard, PoisonError};

/// State shared between a subscription's task and its owner.
#[derive(Debug)]
pub(crate) struct Control {
    cursor: Mutex<Cursor>,
    pub(crate) cancelled: watch::Sender<bool>,
    pub(crate) end: watch::Sender<Option<SubscriptionEnd>>,
}

impl Control {
    pub(crate) fn new(from: Cursor) -> Self {
        Self {
            cursor: Mutex::new(from),
            cancelled: watch::Sender::new(false),
            end: watch::Sender::new(None),
        }
    }

    /// Records that every frame up to `position` was handled or is out of scope.
    pub(crate) fn reached(&self, position: Position) {
        self.lock().advance(position);
    }

    fn lock(&self) -> MutexGuard<'_, Cursor> {
        // The cursor advances in a single step, so it is consistent even if the lock is poisoned.
        self.cursor.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl SubscriptionControl for Control {
    fn cursor(&self) -> Cursor {
        self.lock().clone()
    }

    fn cancel(&self) {
        self.cancelled.send_replace(true);
    }

    async fn ended(&self) -> SubscriptionEnd {
        let mut end = self.end.subscribe();
        let ended = end.wait_for(Option::is_some).await;
        ended.expect("self owns the sender").clone().expect("wait_for returned Some")
    }
}
