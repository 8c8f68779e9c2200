//! A limit on a resource, usually bytes of memory, from which calls reserve shares.
//!
//! While less than a quarter is left, the budget evicts [stalled](super::stalls) holders.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};

use super::stalls::Transfers;
use super::tally::Tally;

/// The pause between two rounds of evictions, in which the evicted give their shares back.
const EVICTION_PAUSE: Duration = Duration::from_millis(50);

/// A limited amount of a resource. Calls that wait for a share are served in order.
#[derive(Clone, Debug)]
pub struct Budget {
    left: Arc<Semaphore>,
    /// The largest share. A call that needs more is charged only this much, so that it can run at
    /// all, and leaves capacity for other calls.
    share_max: usize,
    /// With less than this left, the budget is *low*.
    reserve: usize,
    pub(crate) transfers: Transfers,
    /// The evicting task holds this, and so releases it even if its runtime ends.
    evictor: Arc<Mutex<()>>,
    owner: Arc<str>,
    tally: Arc<Tally>,
}

/// A reserved part of a budget. Dropping it returns the amount to the budget.
#[derive(Debug, Default)]
pub struct Share(Option<OwnedSemaphorePermit>);

impl Budget {
    pub(super) fn new(size: usize, transfers: &Transfers, owner: &str, tally: &Arc<Tally>) -> Self {
        Self {
            left: Arc::new(Semaphore::new(size)),
            share_max: size.div_ceil(4),
            reserve: size.div_ceil(4),
            transfers: transfers.clone(),
            evictor: Arc::default(),
            owner: owner.into(),
            tally: Arc::clone(tally),
        }
    }

    /// Returns a budget for all principals, of which one call may take everything.
    pub(crate) fn common(size: usize, tally: Option<&Arc<Tally>>) -> Self {
        let tally = tally.cloned().unwrap_or_default();
        Self { share_max: size, ..Self::new(size, &Transfers::default(), "this node", &tally) }
    }

    /// Grows `share` to `amount` without waiting. Returns `false` if the budget has too little
    /// left.
    pub fn try_cover(&self, share: &mut Share, amount: usize) -> bool {
        let held = share.0.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = amount.min(self.share_max).saturating_sub(held);
        if missing == 0 {
            return true;
        }
        let more = Arc::clone(&self.left).try_acquire_many_owned(missing as u32);
        // Evict in a separate task, because the waiting calls of a stalled client are not polled.
        if (more.is_err() || self.is_low())
            && let Some(turn) = self.turn_to_evict()
        {
            tokio::spawn(self.clone().evict_while_low(turn));
        }
        let Ok(more) = more else { return false };
        match &mut share.0 {
            Some(permit) => permit.merge(more),
            None => share.0 = Some(more),
        }
        true
    }

    /// Reserves `amount` without waiting. Returns `None` if the budget has too little left.
    pub fn try_take(&self, amount: usize) -> Option<Share> {
        let mut share = Share::default();
        self.try_cover(&mut share, amount).then_some(share)
    }

    /// Waits up to `within` for a share of `amount`. The caller must not hold a share of this
    /// budget already, or two callers could deadlock.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn take(&self, amount: usize, within: Duration) -> Option<Share> {
        if let Some(share) = self.try_take(amount) {
            return Some(share);
        }
        self.tally.waits.fetch_add(1, SeqCst);
        let taken = Arc::clone(&self.left).acquire_many_owned(amount.min(self.share_max) as u32);
        // The semaphore is never closed.
        Some(Share(Box::pin(timeout(within, taken)).await.ok()?.ok()))
    }

    /// Returns whether less than the reserve is left. That includes the case that a call waits,
    /// because the semaphore assigns all remaining permits to it.
    fn is_low(&self) -> bool {
        self.left.available_permits() < self.reserve
    }

    fn turn_to_evict(&self) -> Option<OwnedMutexGuard<()>> {
        Arc::clone(&self.evictor).try_lock_owned().ok()
    }

    /// Each round may evict twice as many holders as the last.
    async fn evict_while_low(self, mut turn: OwnedMutexGuard<()>) {
        let mut evicted = 0;
        loop {
            sleep(EVICTION_PAUSE).await;
            // Release first, or a call could find the budget low just after the check below.
            drop(turn);
            let Some(next) = self.is_low().then(|| self.turn_to_evict()).flatten() else { return };
            turn = next;
            evicted = self.transfers.evict((2 * evicted).max(1));
            if evicted > 0 {
                self.tally.count_evictions(&self.owner, evicted);
            }
        }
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

#[cfg(test)]
mod tests {
    use tokio::task::JoinHandle;

    use super::*;
    use crate::account::Holder;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Holds a quarter until it is evicted, and advances at this `interval`.
    async fn hold(budget: &Budget, holder: Holder, interval: Duration) -> JoinHandle<()> {
        let (share, transfer) = (budget.try_take(1).unwrap(), budget.transfers.begin(&holder));
        let task = tokio::spawn(async move {
            while timeout(interval, holder.evicted()).await.is_err() {
                transfer.advance();
            }
            drop(share);
        });
        sleep(MINUTE).await;
        task
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_low_budget_evicts_and_only_the_holder_that_has_stalled_longest() {
        let (budget, mut holders) = (Budget::common(4, None), Vec::new());
        for interval in [MINUTE / 60, MINUTE * 60, MINUTE * 60, MINUTE * 60] {
            assert!(!holders.iter().any(JoinHandle::is_finished));
            holders.push(hold(&budget, Holder::default(), interval).await);
        }
        let evicted = || Vec::from_iter(holders.iter().map(JoinHandle::is_finished));
        assert_eq!(evicted(), [false, true, false, false]);
        assert!(budget.take(4, MINUTE).await.is_none(), "a slow reader keeps its share");
        assert_eq!(evicted(), [false, true, true, true]);
    }

    #[test]
    fn eviction_resumes_after_the_runtime_of_its_task_has_ended() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let mut runtime = || builder.enable_time().start_paused(true).build().unwrap();
        let budget = Budget::common(1, None);
        runtime().block_on(async { drop(budget.try_take(1)) });
        assert!(
            runtime().block_on(async {
                hold(&budget, Holder::default(), MINUTE * 60).await.is_finished()
            })
        );
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_of_one_holder_may_take_turns_but_none_may_stop() {
        for (interval, is_evicted) in [(MINUTE / 10, false), (MINUTE, true)] {
            let (budget, holder) = (Budget::common(2, None), Holder::default());
            hold(&budget, holder.clone(), MINUTE / 60).await;
            assert_eq!(hold(&budget, holder, interval).await.is_finished(), is_evicted);
        }
    }
}
