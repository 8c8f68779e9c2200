//! The shards of one group, by name.

use std::any::Any;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLockReadGuard, RwLockWriteGuard};

use dashmap::DashMap;
use foldhash::fast::RandomState;
use parking_lot::{Mutex, RwLock};
use quorate_replicator::application::ReadGate;
use quorate_replicator::limits::NAMESPACE_BYTES_MAX;
use quorate_replicator::{GroupId, NameError, Position, ReadError, ShardKey};

use crate::cold::cooling::{GroupCooling, LoadError};
use crate::group::group_query::LastBatch;
use crate::store::changes::waiters::Waiters;
use crate::store::routing::placements::Placements;
use crate::store::shard::{Shard, ShardState, ShardView};

/// The least that the load of a cold shard counts for, because each one waits for the disk.
const LOAD_BYTES_MIN: u64 = 1 << 20;

/// The shards of one machine. Each restore creates a new `World`.
pub(crate) struct World {
    /// For lookups only. Iterating would hold the map's locks while frames are applied.
    shards: DashMap<ShardKey, Arc<Shard>, RandomState>,
    /// The keys of `shards`, sorted.
    names: RwLock<BTreeSet<ShardKey>>,
    bytes: AtomicU64,
    bytes_max: AtomicU64,
    /// New namespaces begin above this revision.
    floor: AtomicU64,
    pub(crate) waiters: Waiters,
    pub(crate) placements: Placements,
    /// What readers need to know about the group's replicated types. Only `state` looks inside.
    pub(crate) types: Arc<dyn Any + Send + Sync>,
    pub(crate) read_gate: Arc<ReadGate>,
    pub(crate) last_batch: LastBatch,
    /// The position at the end of the last batch. It is tracked only in a machine with replicated
    /// types, and is unknown during a restore.
    position: Mutex<Option<Position>>,
    /// `None` if all shards stay in memory.
    pub(crate) cooling: Option<GroupCooling>,
}

impl World {
    pub(crate) fn new(cooling: Option<GroupCooling>, types: Arc<dyn Any + Send + Sync>) -> Self {
        Self {
            shards: DashMap::default(),
            names: RwLock::new(BTreeSet::new()),
            bytes: AtomicU64::new(0),
            bytes_max: AtomicU64::new(0),
            floor: AtomicU64::new(0),
            waiters: Waiters::default(),
            placements: Placements::default(),
            types,
            read_gate: Arc::default(),
            last_batch: LastBatch::new(),
            position: Mutex::new(Some(Position::origin(GroupId::new(0)))),
            cooling,
        }
    }

    /// Creates a world from shards with distinct keys. This is fastest if they are in order.
    pub(crate) fn restored(
        shards: &[Arc<Shard>],
        cooling: Option<GroupCooling>,
        types: Arc<dyn Any + Send + Sync>,
    ) -> Self {
        let by_name = DashMap::with_capacity_and_hasher(shards.len(), RandomState::default());
        let placements = Placements::default();
        for shard in shards {
            by_name.insert(shard.key().clone(), Arc::clone(shard));
            let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
            if let Some(placement) = &state.placement {
                placements.set(shard.key(), Arc::clone(placement));
            }
        }
        let names = shards.iter().map(|shard| shard.key().clone()).collect();
        let (names, position) = (RwLock::new(names), Mutex::default());
        Self { shards: by_name, names, placements, position, ..Self::new(cooling, types) }
    }

    pub(crate) fn set_position(&self, position: Position) {
        *self.position.lock() = Some(position);
    }

    /// Returns the end of the last batch. A caller within the read gate sees the state at that end.
    pub(crate) fn position(&self) -> Result<Position, ReadError> {
        let position = *self.position.lock();
        position.ok_or(ReadError::Timeout)
    }

    pub(crate) fn shard(&self, key: &ShardKey) -> Option<Arc<Shard>> {
        self.shards.get(key).map(|shard| Arc::clone(&shard))
    }

    /// Returns all shards in the order of their names.
    pub(crate) fn all(&self) -> Vec<Arc<Shard>> {
        let names = self.names.read();
        names.iter().filter_map(|name| self.shard(name)).collect()
    }

    /// Like [`read`](Self::read), but presents a namespace that does not exist as an empty one.
    pub(crate) fn read_or_empty<T>(
        &self,
        shard: &ShardKey,
        read: impl Fn(ShardView<'_>) -> T,
    ) -> Result<T, ReadError> {
        loop {
            let floor = self.floor();
            if let Some(found) = self.read(shard, &read)? {
                return Ok(found);
            }
            // A floor from before the lookup could miss the removal of this namespace, and one from
            // after it could exceed the revisions with which the namespace has just been created.
            if floor == self.floor() {
                return Ok(read(ShardView { state: &ShardState::above(floor) }));
            }
        }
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
        let mut state = self.lock(&shard)?;
        if state.cold.is_some() {
            // A copy would lack the retained history.
            if !self.cooling().has_room_for(state.bytes) && state.retained.oldest().is_none() {
                return self.read_copy(&shard, state, read).map(Some);
            }
            drop(state);
            let mut locked = shard.state.write().map_err(|_| self.poisoned(&shard))?;
            self.load(&shard, &mut locked)?;
            state = readable(&shard, RwLockWriteGuard::downgrade(locked))?;
        }
        shard.touch();
        Ok(Some(read(ShardView { state: &state })))
    }

    /// Like [`read`](Self::read) for scans of many shards, which must not keep them in memory.
    ///
    /// A cold shard adds its size to `loaded_bytes`, and its view lacks the retained history.
    pub(crate) fn peek<T>(
        &self,
        shard: &ShardKey,
        loaded_bytes: &mut u64,
        read: impl FnOnce(ShardView<'_>) -> T,
    ) -> Result<Option<T>, ReadError> {
        let Some(shard) = self.shard(shard) else {
            return Ok(None);
        };
        let state = self.lock(&shard)?;
        if state.cold.is_some() {
            *loaded_bytes += state.bytes.max(LOAD_BYTES_MIN);
            return self.read_copy(&shard, state, read).map(Some);
        }
        Ok(Some(read(ShardView { state: &state })))
    }

    /// Locks a shard for reading without loading it, which is enough for its counters.
    pub(crate) fn lock<'a>(
        &self,
        shard: &'a Shard,
    ) -> Result<RwLockReadGuard<'a, ShardState>, ReadError> {
        readable(shard, shard.state.read().map_err(|_| self.poisoned(shard))?)
    }

    /// Locks a shard for the apply thread, and loads it if it is cold.
    ///
    /// # Panics
    ///
    /// If the shard cannot be loaded. This stops the group.
    #[inline]
    pub(crate) fn write<'a>(&self, shard: &'a Arc<Shard>) -> RwLockWriteGuard<'a, ShardState> {
        let mut state = shard.state.write().unwrap_or_else(PoisonError::into_inner);
        if let Err(cause) = self.load(shard, &mut state) {
            panic!("{cause}");
        }
        shard.touch();
        state
    }

    /// Returns why a cold shard could not be loaded, if that ever happened.
    pub(crate) fn fault(&self) -> Option<&String> {
        self.cooling.as_ref()?.fault()
    }

    #[inline]
    fn load(&self, shard: &Arc<Shard>, state: &mut ShardState) -> Result<(), LoadError> {
        if state.cold.is_some() { self.cooling().load(shard, state) } else { Ok(()) }
    }

    fn read_copy<T>(
        &self,
        shard: &Shard,
        state: RwLockReadGuard<'_, ShardState>,
        read: impl FnOnce(ShardView<'_>) -> T,
    ) -> Result<T, ReadError> {
        let copy = self.cooling().copy(shard.key(), &state);
        drop(state);
        Ok(read(ShardView { state: &copy? }))
    }

    fn cooling(&self) -> &GroupCooling {
        self.cooling.as_ref().expect("only cooling makes a shard cold")
    }

    #[cold]
    fn poisoned(&self, shard: &Shard) -> ReadError {
        let cause = self.fault().cloned().unwrap_or_else(|| {
            format!(
                "applying a frame of shard {} panicked; the status of the node has the cause",
                shard.key()
            )
        });
        ReadError::Faulted { cause }
    }

    pub(crate) fn insert(&self, shard: Arc<Shard>) {
        if let Some(cooling) = &self.cooling {
            cooling.add_warm(&shard);
        }
        let key = shard.key().clone();
        let before = self.shards.insert(key.clone(), shard);
        assert!(before.is_none(), "shard {key} already exists");
        self.names.write().insert(key);
    }

    pub(crate) fn remove(&self, key: &ShardKey) {
        self.names.write().remove(key);
        self.shards.remove(key);
    }

    pub(crate) fn floor(&self) -> u64 {
        self.floor.load(Ordering::Acquire)
    }

    pub(crate) fn raise_floor(&self, floor: u64) {
        self.floor.fetch_max(floor, Ordering::Release);
    }

    pub(crate) fn len(&self) -> usize {
        self.names.read().len()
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
        let names = self.names.read();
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
        let names = self.names.read();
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

/// Fails if the namespace has left the group since the reader found its route.
#[inline]
fn readable<'a>(
    shard: &Shard,
    state: RwLockReadGuard<'a, ShardState>,
) -> Result<RwLockReadGuard<'a, ShardState>, ReadError> {
    if state.phase().is_readable() { Ok(state) } else { Err(moving(shard.key())) }
}

/// Returns the error for a namespace of which this node has no current state in any group.
#[cold]
pub(crate) fn moving(shard: &ShardKey) -> ReadError {
    let problem = format!("{shard} has moved, and this node has not caught up with it; read again");
    ReadError::Moving { problem }
}

/// Returns the greatest possible shard key of `org`, whose namespace consists of `char::MAX` only.
fn last_of(org: &str) -> Result<ShardKey, NameError> {
    let greatest = char::MAX.to_string();
    ShardKey::new(org, &greatest.repeat(NAMESPACE_BYTES_MAX / greatest.len()))
}
