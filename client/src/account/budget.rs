//! A bounded amount, mostly of bytes, of which calls take shares.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The amount. Calls that wait for it are served in order.
#[derive(Debug)]
pub struct Budget {
    left: Arc<Semaphore>,
    /// A larger need counts as this large, so that it is possible, and leaves room for others.
    share_max: usize,
    waits: Arc<AtomicU64>,
}

/// A part of one budget. Dropping it gives that back.
#[derive(Debug, Default)]
pub struct Share(Option<OwnedSemaphorePermit>);

impl Budget {
    pub(super) fn new(size: usize, waits: Arc<AtomicU64>) -> Self {
        Self { left: Arc::new(Semaphore::new(size)), share_max: size / 4, waits }
    }

    /// Makes `share` cover `amount`, unless the budget lacks that now.
    pub fn try_cover(&self, share: &mut Share, amount: usize) -> bool {
        let held = share.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = amount.min(self.share_max).saturating_sub(held);
        if missing == 0 {
            return true;
        }
        let Ok(more) = Arc::clone(&self.left).try_acquire_many_owned(missing as u32) else {
            return false;
        };
        match &mut share.0 {
            Some(permit) => permit.merge(more),
            None => share.0 = Some(more),
        }
        true
    }

    /// Returns a share, unless the budget lacks `amount` now.
    pub fn try_take(&self, amount: usize) -> Option<Share> {
        let mut share = Share::default();
        self.try_cover(&mut share, amount).then_some(share)
    }

    /// Waits for a share. The caller must hold none, or two could wait for each other.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn take(&self, amount: usize) -> Share {
        if let Some(share) = self.try_take(amount) {
            return share;
        }
        self.waits.fetch_add(1, Relaxed);
        // The semaphore is never closed.
        Share(
            Arc::clone(&self.left).acquire_many_owned(amount.min(self.share_max) as u32).await.ok(),
        )
    }
}

impl Share {
    /// Gives back what exceeds `amount`.
    pub fn shrink_to(&mut self, amount: usize) {
        if let Some(permit) = &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(amount)));
        }
    }
}
