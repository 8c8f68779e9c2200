//! Bounds the number of connections, and shares them among principals.
//!
//! 1. Anonymous connections are counted apart, and a new one evicts the oldest of them. Idle
//!    strangers thus lock no client out, and busy clients fail no health check.
//! 2. A principal may use every free slot. When none is free, the principal with the most
//!    connections loses one to a principal with fewer, as clients of the transport do.
//! 3. If the limit on open files is too low for both pools, the anonymous one gets what the other
//!    leaves, which is at least an eighth.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The shortest time between two warnings that all slots are in use.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The slots of a server: `max` for authenticated connections, and as many for the others.
#[derive(Debug)]
pub(crate) struct Slots {
    /// What the log calls the connections.
    name: &'static str,
    max: usize,
    /// The most connections of both kinds together.
    pub(crate) total_max: usize,
    table: Mutex<Table>,
}

/// The use of the slots at one moment, and totals since the start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) max: usize,
    pub(crate) authenticated: usize,
    pub(crate) anonymous: usize,
    pub(crate) refusals: u64,
    pub(crate) authenticated_evictions: u64,
    pub(crate) anonymous_evictions: u64,
}

/// What an authenticated request asks for its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entitlement {
    /// The connection stays anonymous.
    Nothing,
    /// A slot if one is free. Otherwise the connection stays anonymous.
    FreeSlot,
    /// A slot, if necessary at the expense of another principal. Otherwise the request is refused.
    FairShare,
}

/// What a connection does, in the order in which its loss harms the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Idle,
    Reading,
    Writing,
}

/// The connections by their ids, which grow with each new one.
#[derive(Debug, Default)]
struct Table {
    next_id: u64,
    /// The signal that evicts each anonymous connection.
    anonymous: BTreeMap<u64, Arc<Notify>>,
    authenticated: BTreeMap<u64, Held>,
    /// The number of authenticated connections of each principal that has any.
    shares: BTreeMap<Arc<str>, usize>,
    totals: Usage,
    warned_at: Option<Instant>,
}

#[derive(Debug)]
struct Held {
    /// The sender of the last request. A proxy sends those of many principals on one connection.
    principal: Arc<str>,
    activity: Activity,
    eviction: Arc<Notify>,
}

impl Slots {
    pub(crate) fn new(name: &'static str, wanted: usize, total_max: usize) -> Arc<Self> {
        // Each pool needs a slot.
        let total_max = total_max.max(2);
        let max = wanted.min(total_max - total_max.div_ceil(8));
        if max < wanted {
            tracing::warn!(
                "the limit on open files lowers http.connections_max to {max} for {name}; raise it \
                 with `ulimit -n` or `LimitNOFILE`"
            );
        }
        Arc::new(Self { name, max, total_max, table: Mutex::default() })
    }

    /// Returns a slot for a new connection.
    pub(crate) fn admit(self: &Arc<Self>) -> Slot {
        let mut table = self.table.lock();
        if table.anonymous.len() >= self.max.min(self.total_max - table.authenticated.len())
            && let Some((_, oldest)) = table.anonymous.pop_first()
        {
            oldest.notify_one();
            table.totals.anonymous_evictions += 1;
        }
        let (id, eviction) = (table.next_id, Arc::new(Notify::new()));
        table.next_id += 1;
        table.anonymous.insert(id, Arc::clone(&eviction));
        Slot { slots: Arc::clone(self), id, eviction }
    }

    pub(crate) fn usage(&self) -> Usage {
        let table = self.table.lock();
        let (authenticated, anonymous) = (table.authenticated.len(), table.anonymous.len());
        Usage { max: self.max, authenticated, anonymous, ..table.totals }
    }
}

impl Table {
    fn insert(&mut self, id: u64, held: Held) {
        *self.shares.entry(Arc::clone(&held.principal)).or_default() += 1;
        self.authenticated.insert(id, held);
    }

    fn remove(&mut self, id: u64) -> Option<Held> {
        let held = self.authenticated.remove(&id)?;
        match self.shares.get_mut(&held.principal) {
            Some(share @ 2..) => *share -= 1,
            _ => drop(self.shares.remove(&held.principal)),
        }
        Some(held)
    }

    /// Evicts a connection of the principal that has the most, if `newcomer` has at least two
    /// fewer. With a difference of one, the two would keep evicting each other.
    fn make_room(&mut self, name: &str, newcomer: &str) -> Option<()> {
        let (largest, &share) = self.shares.iter().max_by_key(|(_, share)| **share)?;
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            let all = self.authenticated.len();
            tracing::warn!(
                "all {all} {name} connections are in use, {share} of them by {largest}; if that is \
                 intended, raise http.connections_max, and if necessary the limit on open files"
            );
        }
        if share < self.shares.get(newcomer).unwrap_or(&0) + 2 {
            return None;
        }
        let candidates = self.authenticated.iter().filter(|(_, held)| held.principal == *largest);
        let (&id, _) = candidates.min_by_key(|(_, held)| held.activity)?;
        self.remove(id)?.eviction.notify_one();
        self.totals.authenticated_evictions += 1;
        Some(())
    }
}

/// The slot of one connection. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct Slot {
    slots: Arc<Slots>,
    id: u64,
    eviction: Arc<Notify>,
}

impl Slot {
    /// Records the start of an authenticated request. Returns false if there is no capacity for it.
    pub(crate) fn begin(
        &self,
        principal: &str,
        entitlement: Entitlement,
        activity: Activity,
    ) -> bool {
        let mut table = self.slots.table.lock();
        let is_full = table.authenticated.len() >= self.slots.max;
        if let Some(held) = table.authenticated.get_mut(&self.id) {
            if *held.principal == *principal {
                held.activity = activity;
                return true;
            }
            table.remove(self.id);
        } else if !table.anonymous.contains_key(&self.id) {
            // An evicted connection is about to end, and must not begin a write.
            return false;
        } else if entitlement == Entitlement::Nothing
            || (entitlement == Entitlement::FreeSlot && is_full)
        {
            return true;
        } else if is_full && table.make_room(self.slots.name, principal).is_none() {
            table.totals.refusals += 1;
            return false;
        }
        table.anonymous.remove(&self.id);
        let eviction = Arc::clone(&self.eviction);
        table.insert(self.id, Held { principal: principal.into(), activity, eviction });
        true
    }

    /// Records that the connection waits for its next request.
    pub(crate) fn finish(&self) {
        if let Some(held) = self.slots.table.lock().authenticated.get_mut(&self.id) {
            held.activity = Activity::Idle;
        }
    }

    /// Ends the connection.
    pub(crate) fn evict(&self) {
        self.eviction.notify_one();
    }

    /// Completes when the connection must end.
    pub(crate) async fn evicted(&self) {
        self.eviction.notified().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut table = self.slots.table.lock();
        table.anonymous.remove(&self.id);
        table.remove(self.id);
    }
}
