//! The cursor and the end of a subscription, as its owner sees them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use quorate_replicator::{
    Cursor, Position, Scope, SubscriptionControl, SubscriptionEnd, WaitError,
};
use tokio::sync::{Notify, watch};

use crate::threads::sync::{Mutex, MutexGuard, PoisonError};

/// State shared between a subscription's task and its owner.
#[derive(Debug)]
pub(crate) struct Control {
    scope: Scope,
    /// The numbers of the groups that the subscription follows.
    groups: Range<u32>,
    cursor: Mutex<Cursor>,
    /// Wakes the callers of `wait_handled`.
    advanced: Notify,
    /// Asks the task to pass the cursor to the handler.
    pub(crate) progress_due: Notify,
    pub(crate) cancelled: watch::Sender<bool>,
    end: watch::Sender<Option<SubscriptionEnd>>,
    /// The node's count of subscriptions that have failed, and are not yet dropped.
    failed: Arc<AtomicU64>,
}

impl Control {
    pub(crate) fn new(
        scope: Scope,
        groups: Range<u32>,
        from: Cursor,
        failed: Arc<AtomicU64>,
    ) -> Self {
        Self {
            scope,
            groups,
            cursor: Mutex::new(from),
            advanced: Notify::new(),
            progress_due: Notify::new(),
            cancelled: watch::Sender::new(false),
            end: watch::Sender::new(None),
            failed,
        }
    }

    /// Records that every frame up to `position` was handled or is out of scope.
    pub(crate) fn reached(&self, position: Position) {
        self.lock().advance(position);
        self.advanced.notify_waiters();
    }

    /// Reports the end to the owner. A failure is also logged, since the owner may never ask.
    pub(crate) fn finish(&self, end: SubscriptionEnd) {
        if is_failure(&end) {
            self.failed.fetch_add(1, Ordering::Relaxed);
            if !*self.cancelled.borrow() {
                tracing::warn!(scope = ?self.scope, cause = ?end.to_string(), "a subscription has ended");
            }
        }
        self.end.send_replace(Some(end));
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

    async fn wait_handled(&self, position: Position) -> Result<(), WaitError> {
        if !self.groups.contains(&position.group.number()) {
            return Err(WaitError::OtherGroup(position.group));
        }
        loop {
            let advanced = self.advanced.notified();
            if self.lock().covers(position) {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = advanced => {}
                end = self.ended() => if !self.lock().covers(position) {
                    return Err(WaitError::Ended(end));
                }
            }
        }
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        if self.end.borrow().as_ref().is_some_and(is_failure) {
            self.failed.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Returns whether the subscription has failed while its node runs.
const fn is_failure(end: &SubscriptionEnd) -> bool {
    matches!(end, SubscriptionEnd::Failed { .. } | SubscriptionEnd::Compacted { .. })
}
