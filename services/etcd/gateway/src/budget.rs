//! Bounds the memory of one principal's responses, from their first page until they are sent.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::stats::Stats;

const BYTES_MAX: usize = 256 << 20;

/// A larger response counts as this large, so that it is possible, and leaves room for others.
pub(crate) const SHARE_BYTES_MAX: usize = BYTES_MAX / 4;

/// A response of this size needs no share, so that no large one delays it.
pub(crate) const FREE_BYTES_MAX: usize = 32 << 10;

#[derive(Debug)]
pub(crate) struct Budget {
    bytes: Arc<Semaphore>,
    stats: Arc<Stats>,
}

/// The part of a budget that one response takes. Dropping it gives that back.
#[derive(Debug, Default)]
pub(crate) struct Share(Option<OwnedSemaphorePermit>);

impl Budget {
    pub(crate) fn new(stats: Arc<Stats>) -> Self {
        Self { bytes: Arc::new(Semaphore::new(BYTES_MAX)), stats }
    }

    /// Makes `share` cover a response of `bytes`, unless the budget lacks them now.
    pub(crate) fn try_cover(&self, share: &mut Share, bytes: usize) -> bool {
        let held = share.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = counted(bytes).saturating_sub(held);
        if missing == 0 {
            return true;
        }
        let Ok(more) = Arc::clone(&self.bytes).try_acquire_many_owned(missing as u32) else {
            self.stats.shortages.fetch_add(1, Relaxed);
            return false;
        };
        match &mut share.0 {
            Some(permit) => permit.merge(more),
            None => share.0 = Some(more),
        }
        true
    }

    /// Waits for a share of `bytes`. The caller must hold none, or two could wait for each other.
    pub(crate) async fn wait(&self, bytes: usize) -> Share {
        let permit = Arc::clone(&self.bytes).acquire_many_owned(counted(bytes) as u32).await;
        Share(Some(permit.expect("the semaphore is never closed")))
    }
}

impl Share {
    /// Gives back what a response of `bytes` does not need.
    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        if let Some(permit) = &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(counted(bytes))));
        }
    }
}

fn counted(bytes: usize) -> usize {
    if bytes <= FREE_BYTES_MAX { 0 } else { bytes.min(SHARE_BYTES_MAX) }
}
