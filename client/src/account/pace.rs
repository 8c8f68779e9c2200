//! Throttles a principal whose costly writes delay the calls of other principals.
//!
//! Every node measures these writes as it applies them, whichever node has proposed them. Each
//! adds to the principal's *debt*, which time pays off. The debt counts in full only while the
//! principal has a *rival*: another one that writes through any node, or reads at this one.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::budget::{Budget, Share};
use super::tally::Tally;

/// The terms for a principal that has a rival. The maximum debt is below the usual timeout of a
/// call, so that one large delete does not make later writes fail.
const BESIDE_RIVALS: Terms =
    Terms { factor: 16, free: Duration::from_millis(100), max: Duration::from_secs(4) };

/// The terms for a principal without a known rival, which waits only after seconds of continuous
/// costly writes. It is still throttled, because other nodes may have readers.
const ALONE: Terms = Terms { factor: 2, free: Duration::from_secs(4), max: Duration::from_secs(5) };

/// The most debt that one write can add. Without a rival, a single write thus never causes a wait.
const CHARGE_MAX: Duration = ALONE.free;

/// How long a rival counts after its last call, and the pause that ends a series of costly writes.
const MEMORY: Duration = Duration::from_secs(10);

struct Terms {
    /// The debt for a write, as a multiple of the time that it took.
    factor: u32,
    /// A principal with less debt does not wait.
    free: Duration,
    max: Duration,
}

impl Terms {
    fn charge(&self, paid_at: &mut Instant, work: Duration, now: Instant) {
        *paid_at = (now.max(*paid_at) + CHARGE_MAX.min(work * self.factor)).min(now + self.max);
    }
}

/// Records when a node was last used by two different principals in succession.
#[derive(Debug, Default)]
pub(super) struct Rivalry {
    hasher: RandomState,
    last_user: AtomicU64,
    changed_at: Mutex<Option<Instant>>,
}

impl Rivalry {
    pub(super) fn note_use(&self, principal: &str) {
        let user = self.hasher.hash_one(principal);
        if self.last_user.swap(user, Relaxed) != user {
            *self.changed_at.lock() = Some(Instant::now());
        }
    }
}

/// When a series of costly writes began, and when its debt is paid off under each of the two
/// `Terms`.
#[derive(Clone, Copy, Debug)]
struct Series {
    began: Instant,
    beside_rivals: Instant,
    alone: Instant,
}

#[derive(Debug)]
pub(crate) struct Pace {
    series: Mutex<Option<Series>>,
    /// Lets throttled writes proceed one at a time.
    queue: Budget,
    rivalry: Arc<Rivalry>,
    tally: Arc<Tally>,
}

impl Pace {
    pub(super) fn new(queue: Budget, rivalry: &Arc<Rivalry>, tally: &Arc<Tally>) -> Self {
        Self {
            series: Mutex::default(),
            queue,
            rivalry: Arc::clone(rivalry),
            tally: Arc::clone(tally),
        }
    }

    pub(crate) fn note_read(&self, principal: &str) {
        self.rivalry.note_use(principal);
    }

    pub(super) fn charge(&self, work: Duration) {
        let (mut series, now) = (self.series.lock(), Instant::now());
        series.take_if(|it| it.beside_rivals + MEMORY + work < now);
        let series = series.get_or_insert(Series { began: now, beside_rivals: now, alone: now });
        BESIDE_RIVALS.charge(&mut series.beside_rivals, work, now);
        ALONE.charge(&mut series.alone, work, now);
    }

    /// Returns the debt, and the part of it that is not free.
    fn debt(&self) -> (Duration, Duration) {
        let Some(series) = *self.series.lock() else { return Default::default() };
        let now = Instant::now();
        let (paid_at, terms) = match *self.rivalry.changed_at.lock() {
            Some(at) if at > series.began && now < at + MEMORY => {
                (series.beside_rivals, BESIDE_RIVALS)
            }
            _ => (series.alone, ALONE),
        };
        let debt = paid_at.saturating_duration_since(now);
        (debt, debt.saturating_sub(terms.free))
    }

    pub(crate) fn has_debt(&self) -> bool {
        !self.debt().1.is_zero()
    }

    /// Waits until the debt is small enough for a write. Hold the returned share during the write:
    /// the next caller waits for it, up to `within`, and so sees the cost of this write. The share
    /// is empty if no debt is left.
    pub(crate) async fn wait(&self, within: Duration) -> Option<Share> {
        let turn = self.queue.take(1, within).await?;
        if self.has_debt() {
            self.tally.waits.fetch_add(1, Relaxed);
            tokio::time::sleep(self.debt().1).await;
        }
        Some(if self.debt().0.is_zero() { Share::default() } else { turn })
    }
}

#[cfg(test)]
mod tests {
    use quorate_shard::effort::Accountant as _;

    use super::*;
    use crate::account::Accounts;

    #[test]
    fn costly_write_delays_its_principal_only_once_another_one_calls() {
        let accounts = Accounts::default();
        ["bob", "ann"].iter().for_each(|name| accounts.note_write(name));
        accounts.charge("ann", Duration::from_secs(60));
        for (caller, is_paced) in [("ann", false), ("bob", true), ("ann", true)] {
            accounts.note_write(caller);
            assert_eq!(accounts.of("ann").pace.has_debt(), is_paced);
        }
    }
}
