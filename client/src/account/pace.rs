//! Limits the share of the time for which a principal's costly writes hold up all others.
//!
//! Every node measures these writes as it applies them, whichever node has proposed them. Each
//! adds to the principal's *debt*, which time pays off.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The debt for a write, as a multiple of the time that it took.
const DEBT_FACTOR: u32 = 16;

/// A principal with less debt does not wait.
const DEBT_FREE: Duration = Duration::from_millis(100);

/// Below the usual deadline of a call, so that one large delete fails no later write.
const DEBT_MAX: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct Pace {
    paid_at: Mutex<Option<Instant>>,
    queue: tokio::sync::Mutex<()>,
    waits: Arc<AtomicU64>,
}

impl Pace {
    pub(super) fn new(waits: Arc<AtomicU64>) -> Self {
        Self { paid_at: Mutex::default(), queue: tokio::sync::Mutex::default(), waits }
    }

    pub(super) fn charge(&self, work: Duration) {
        let (mut paid_at, now) =
            (self.paid_at.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        *paid_at =
            Some((paid_at.map_or(now, |at| at.max(now)) + work * DEBT_FACTOR).min(now + DEBT_MAX));
    }

    fn debt(&self) -> Duration {
        let paid_at = *self.paid_at.lock().unwrap_or_else(PoisonError::into_inner);
        paid_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()))
    }

    pub(crate) fn has_debt(&self) -> bool {
        self.debt() > DEBT_FREE
    }

    /// Waits until the debt is small. The next caller waits for the guard, so that the cost of
    /// this write is known by then. There is none once all is paid.
    pub(crate) async fn wait(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        self.waits.fetch_add(1, Relaxed);
        let turn = self.queue.lock().await;
        if let Some(excess) = self.debt().checked_sub(DEBT_FREE) {
            tokio::time::sleep(excess).await;
        }
        (!self.debt().is_zero()).then_some(turn)
    }
}
