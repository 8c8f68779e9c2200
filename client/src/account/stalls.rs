//! Tracks the clients for which the node waits, and disconnects those that have stalled longest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// A holder is *stalled* if none of its transfers has advanced for this long.
const PATIENCE: Duration = Duration::from_secs(2);

/// A holder is also stalled if any one transfer has not advanced for this long. This limit is
/// longer, because transfers may take turns on a slow link.
const PATIENCE_BESIDE_OTHERS: Duration = Duration::from_secs(8);

/// A connection, lane or request that holds shares of budgets. Evicting it frees all of them.
#[derive(Clone, Debug, Default)]
pub struct Holder(Arc<HolderState>);

#[derive(Debug, Default)]
struct HolderState {
    is_evicted: watch::Sender<bool>,
    advanced_at: Mutex<Option<Instant>>,
}

impl Holder {
    /// Completes when the holder has been evicted. The caller must then close it.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn evicted(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.0.is_evicted.subscribe().wait_for(|it| *it).await;
    }

    fn is_stalled(&self, since: Instant, now: Instant) -> bool {
        now >= since + PATIENCE_BESIDE_OTHERS
            || self.0.advanced_at.lock().is_none_or(|at| now >= at + PATIENCE)
    }
}

/// When a transfer has last advanced, and its number.
type Key = (Instant, u64);

/// The transfers in which the node waits for a client that holds shares of a budget.
#[derive(Clone, Debug, Default)]
pub struct Transfers(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    holders: BTreeMap<Key, Holder>,
    count: u64,
}

/// Bytes that a client has yet to receive or send. Drop this value when the transfer is complete.
#[derive(Debug)]
pub struct Transfer {
    all: Transfers,
    key: Mutex<Key>,
}

impl Transfers {
    /// Notes that the node waits for `holder` from now on.
    pub fn begin(&self, holder: &Holder) -> Transfer {
        let mut table = self.0.lock();
        table.count += 1;
        let key = (Instant::now(), table.count);
        table.holders.insert(key, holder.clone());
        Transfer { all: self.clone(), key: key.into() }
    }

    /// Evicts up to `max` holders, those that have stalled longest. Returns their number.
    pub(super) fn evict(&self, max: usize) -> usize {
        let (table, now) = (self.0.lock(), Instant::now());
        let old = table.holders.iter().take_while(|((since, _), _)| now >= *since + PATIENCE);
        let stalled = old.filter(|((since, _), holder)| holder.is_stalled(*since, now));
        stalled.filter(|(_, holder)| !holder.0.is_evicted.send_replace(true)).take(max).count()
    }
}

impl Transfer {
    /// Records that the transfer has made progress.
    pub fn advance(&self) {
        let (mut table, mut key) = (self.all.0.lock(), self.key.lock());
        if let Some(holder) = table.holders.remove(&key) {
            key.0 = Instant::now();
            *holder.0.advanced_at.lock() = Some(key.0);
            table.holders.insert(*key, holder);
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        if let Some(holder) = self.all.0.lock().holders.remove(&self.key.lock()) {
            *holder.0.advanced_at.lock() = Some(Instant::now());
        }
    }
}
