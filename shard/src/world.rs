//! The shards of one group, by name.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use dashmap::DashMap;
use quorate_replicator::limits::NAMESPACE_BYTES_MAX;
use quorate_replicator::{NameError, ReadError, ShardKey};

use crate::shard::{Shard, ShardView};
use crate::waiters::Waiters;

/// The shards of one machine. Each restore creates a new `World`.
pub(crate) struct World {
    /// For lookups only. Iterating would hold the map's locks while frames are applied.
    shards: DashMap<ShardKey, Arc<Shard>>,
    /// The keys of `shards`, sorted.
    names: RwLock<BTreeSet<ShardKey>>,
    bytes: AtomicU64,
    bytes_max: AtomicU64,
    pub(crate) waiters: Waiters,
}

impl World {
    pub(crate) fn new() -> Self {
        Self {
            shards: DashMap::new(),
            names: RwLock::new(BTreeSet::new()),
            bytes: AtomicU64::new(0),
            bytes_max: AtomicU64::new(0),
            waiters: Waiters::default(),
        }
    }

    /// Creates a world from shards with distinct keys. This is fastest if they are in order.
    pub(crate) fn restored(shards: &[Arc<Shard>]) -> Self {
        let by_name = DashMap::with_capacity(shards.len());
        for shard in shards {
            by_name.insert(shard.key().clone(), Arc::clone(shard));
        }
        let names = shards.iter().map(|shard| shard.key().clone()).collect();
        Self { shards: by_name, names: RwLock::new(names), ..Self::new() }
    }

    pub(crate) fn shard(&self, key: &ShardKey) -> Option<Arc<Shard>> {
        self.shards.get(key).map(|shard| Arc::clone(&shard))
    }

    /// See [`Shards::read`](crate::Shards::read).
    pub(crate) fn read<T>(
        &self,
        shard: &ShardKey,
        read: impl FnOnce(ShardView<'_>) -> T,
    ) -> Result<Option<T>, ReadError> {
        // Clone the handle out of the map, so that no map lock is held during the read.
        let Some(shard) = self.shard(shard) else {
            return Ok(None);
        };
        let state = shard.state.read().map_err(|_| ReadError::Faulted {
            cause: format!(
                "applying a frame of shard {} panicked; restart the node, and report this",
                shard.key()
            ),
        })?;
        Ok(Some(read(ShardView { state: &state })))
    }

    pub(crate) fn insert(&self, shard: Arc<Shard>) {
        let key = shard.key().clone();
        let before = self.shards.insert(key.clone(), shard);
        assert!(before.is_none(), "shard {key} already exists");
        self.names.write().unwrap_or_else(PoisonError::into_inner).insert(key);
    }

    pub(crate) fn len(&self) -> usize {
        self.names.read().unwrap_or_else(PoisonError::into_inner).len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max.load(Ordering::Relaxed)
    }

    pub(crate) fn set_bytes(&self, bytes: u64, bytes_max: u64) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn namespaces(&self, org: &str, after: Option<&str>, max: usize) -> Vec<ShardKey> {
        // A name cannot start with a space or a control character, so "!" is the smallest name.
        let from = match after {
            None => ShardKey::new(org, "!").map(Bound::Included),
            Some(after) => ShardKey::new(org, after).map(Bound::Excluded),
        };
        // An invalid name matches no namespaces.
        let Ok(from) = from else {
            return Vec::new();
        };
        let names = self.names.read().unwrap_or_else(PoisonError::into_inner);
        names
            .range((from, Bound::Unbounded))
            .take_while(|key| key.org() == org)
            .take(max)
            .cloned()
            .collect()
    }

    pub(crate) fn orgs(&self, after: Option<&str>, max: usize) -> Vec<String> {
        let mut from = match after.map(last_of) {
            None => Bound::Unbounded,
            Some(Ok(last)) => Bound::Excluded(last),
            // As for namespaces, an invalid name gives an empty result.
            Some(Err(_)) => return Vec::new(),
        };
        let names = self.names.read().unwrap_or_else(PoisonError::into_inner);
        let mut orgs = Vec::new();
        // One step for each organisation, however many namespaces it has.
        while orgs.len() < max
            && let Some(first) = names.range((from, Bound::Unbounded)).next()
        {
            orgs.push(first.org().to_owned());
            from =
                Bound::Excluded(last_of(first.org()).expect("an existing shard has a valid name"));
        }
        orgs
    }
}

/// Returns the greatest possible shard key of `org`, whose namespace consists of `char::MAX` only.
fn last_of(org: &str) -> Result<ShardKey, NameError> {
    let greatest = char::MAX.to_string();
    ShardKey::new(org, &greatest.repeat(NAMESPACE_BYTES_MAX / greatest.len()))
}
