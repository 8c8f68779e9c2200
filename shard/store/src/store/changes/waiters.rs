//! The readers that wait for a change under a prefix.
//!
//! A write looks up the prefixes of its key, so it costs the same however many readers wait for
//! other keys.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::poll_fn;
use std::ops::Bound;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use quorate_replicator::{ReadError, Resource, ShardKey};

use crate::limits::WAITERS_MAX;
use crate::store::changes::Written;
use crate::store::shard::ShardView;

/// The waiters of one group.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// The number of waiters, so that writers need no lock if there are none.
    ///
    /// A waiter registers before it locks its shard, and a writer checks while it holds that lock.
    /// The writer therefore sees the waiter, or the waiter sees the write.
    count: AtomicUsize,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// The ids of the waiters whose keys have not changed yet.
    namespaces: HashMap<ShardKey, Prefixes>,
    slots: HashMap<u64, Slot>,
    next_id: u64,
    is_closed: bool,
}

type Prefixes = BTreeMap<Vec<u8>, BTreeSet<u64>>;

#[derive(Debug, Default)]
struct Slot {
    /// The first revision since the registration that may have changed one of the keys.
    changed_at: Option<u64>,
    waker: Option<Waker>,
}

impl Waiters {
    /// Registers a waiter for the keys of `table` that start with `prefix`.
    pub(crate) fn register<'a>(
        &'a self,
        shard: &'a ShardKey,
        table: u8,
        prefix: &[u8],
    ) -> Result<Waiter<'a>, ReadError> {
        let prefix = [&[table], prefix].concat();
        let mut table = self.table.lock();
        if table.slots.len() == WAITERS_MAX {
            let limit = WAITERS_MAX as u64;
            return Err(ReadError::Overloaded { resource: Resource::Subscriptions, limit });
        }
        let id = table.next_id;
        table.next_id += 1;
        table.slots.insert(id, Slot::default());
        let prefixes = table.namespaces.entry(shard.clone()).or_default();
        prefixes.entry(prefix.clone()).or_default().insert(id);
        self.count.store(table.slots.len(), Ordering::Relaxed);
        Ok(Waiter { waiters: self, shard, prefix, id })
    }

    /// Marks the waiters whose keys changed from revision `from` on, and adds their wakers to
    /// `woken`. The caller must hold the write lock under which it made these changes.
    ///
    /// `unwatched` has the writes that the shard's history omits.
    #[inline]
    pub(crate) fn notify(
        &self,
        shard: &ShardKey,
        view: ShardView<'_>,
        from: u64,
        unwatched: &[(u8, Written)],
        woken: &mut Vec<Waker>,
    ) {
        if self.count.load(Ordering::Relaxed) > 0 {
            self.table.lock().notify(shard, view, from, unwatched, woken);
        }
    }

    /// Marks all waiters of a shard as if their keys had changed at `revision`.
    pub(crate) fn notify_all(&self, shard: &ShardKey, revision: u64, woken: &mut Vec<Waker>) {
        let table = &mut *self.table.lock();
        for id in table.namespaces.remove(shard).into_iter().flatten().flat_map(|(_, ids)| ids) {
            let slot = table.slots.get_mut(&id).expect("a waiter has a slot until it ends");
            slot.changed_at = Some(revision);
            woken.extend(slot.waker.take());
        }
    }

    /// Wakes all present and future waiters, because these shards receive no more writes.
    pub(crate) fn close(&self) {
        let mut table = self.table.lock();
        table.is_closed = true;
        let woken = table.slots.iter_mut().filter_map(|(id, slot)| Some((*id, slot.waker.take()?)));
        // In a fixed order, so that a seed repeats a test with a crash.
        let woken: BTreeMap<_, _> = woken.collect();
        drop(table);
        woken.into_values().for_each(Waker::wake);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.table.lock().is_closed
    }
}

impl Table {
    fn notify(
        &mut self,
        shard: &ShardKey,
        view: ShardView<'_>,
        from: u64,
        unwatched: &[(u8, Written)],
        woken: &mut Vec<Waker>,
    ) {
        let Some(prefixes) = self.namespaces.get_mut(shard) else { return };
        let mut mark = |ids: BTreeSet<u64>, revision| {
            for id in ids {
                let slot = self.slots.get_mut(&id).expect("a waiter has a slot until it ends");
                slot.changed_at = Some(revision);
                woken.extend(slot.waker.take());
            }
        };
        if let Some(changes) = view.history(from) {
            let mut key = Vec::new();
            let unwatched = unwatched.iter().map(|(table, written)| (*table, written.view(from)));
            for (table, change) in changes.chain(unwatched) {
                key.clear();
                key.push(table);
                key.extend_from_slice(change.key);
                take_prefixes_of(prefixes, &key, |ids| mark(ids, change.revision));
            }
        } else {
            // The changes are already dropped, so any key may be among them.
            std::mem::take(prefixes).into_values().for_each(|ids| mark(ids, from));
        }
        if prefixes.is_empty() {
            self.namespaces.remove(shard);
        }
    }
}

/// Removes all prefixes of `key`, and passes their ids to `found`.
fn take_prefixes_of(prefixes: &mut Prefixes, mut key: &[u8], mut found: impl FnMut(BTreeSet<u64>)) {
    // Everything that sorts between a prefix and the key starts with that prefix. The key's
    // predecessor therefore limits the length of the remaining prefixes.
    while let Some((before, _)) =
        prefixes.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    {
        let common = before.iter().zip(key).take_while(|(a, b)| a == b).count();
        let is_prefix = common == before.len();
        key = &key[..common];
        if is_prefix {
            found(prefixes.remove(key).expect("it was just found"));
        }
    }
}

/// A registration, which ends when it is dropped.
#[derive(Debug)]
pub(crate) struct Waiter<'a> {
    waiters: &'a Waiters,
    shard: &'a ShardKey,
    /// The table number, followed by the prefix of the keys.
    prefix: Vec<u8>,
    id: u64,
}

impl Waiter<'_> {
    /// Waits until a key may have changed, the waiters are closed, or `timeout` is ready.
    pub(crate) async fn wait(&self, timeout: impl Future<Output = ()>) {
        let mut timeout = pin!(timeout);
        poll_fn(|context| match self.poll(context) {
            Poll::Pending => timeout.as_mut().poll(context),
            ready @ Poll::Ready(()) => ready,
        })
        .await;
    }

    fn poll(&self, context: &Context<'_>) -> Poll<()> {
        let table = &mut *self.waiters.table.lock();
        let slot = table.slots.get_mut(&self.id).expect("a waiter has a slot until it ends");
        if table.is_closed || slot.changed_at.is_some() {
            return Poll::Ready(());
        }
        slot.waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Returns the first revision since the registration that may have changed one of the keys.
    pub(crate) fn changed_at(&self) -> Option<u64> {
        self.waiters.table.lock().slots[&self.id].changed_at
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut table = self.waiters.table.lock();
        let slot = table.slots.remove(&self.id);
        self.waiters.count.store(table.slots.len(), Ordering::Relaxed);
        if let Some(prefixes) = table.namespaces.get_mut(self.shard)
            && let Some(ids) = prefixes.get_mut(&self.prefix)
        {
            ids.remove(&self.id);
            if ids.is_empty() {
                prefixes.remove(&self.prefix);
            }
            if prefixes.is_empty() {
                table.namespaces.remove(self.shard);
            }
        }
        // Dropping a waker can run the code of an executor, so release the lock first.
        drop(table);
        drop(slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_takes_exactly_its_prefixes() {
        let all = ["", "a", "a/", "a/1", "a/10", "a/2", "ab", "b", "b/1"];
        for key in ["a", "a/1", "a/11", "a/3", "aa", "b/", "c"] {
            let entries = all.iter().zip(0..);
            let mut prefixes: Prefixes =
                entries.map(|(prefix, id)| (prefix.as_bytes().to_vec(), [id].into())).collect();
            let mut found = BTreeSet::new();
            take_prefixes_of(&mut prefixes, key.as_bytes(), |ids| found.extend(ids));
            let found: Vec<_> = found.into_iter().map(|id| all[id as usize]).collect();
            let wanted: Vec<_> = all.into_iter().filter(|it| key.starts_with(it)).collect();
            assert_eq!((found, prefixes.len()), (wanted.clone(), all.len() - wanted.len()));
        }
    }

    #[test]
    fn waiters_are_limited_and_leave_nothing_behind() {
        let (waiters, shard) = (Waiters::default(), ShardKey::new("acme", "orders").unwrap());
        let register = |number: usize| waiters.register(&shard, 1, &[number as u8]);
        let all: Vec<_> = (0..WAITERS_MAX).map(|number| register(number).unwrap()).collect();
        assert!(matches!(register(0), Err(ReadError::Overloaded { .. })));
        drop(all);
        let table = waiters.table.lock();
        assert!(table.namespaces.is_empty() && table.slots.is_empty());
        assert_eq!(waiters.count.load(Ordering::Relaxed), 0);
    }
}
