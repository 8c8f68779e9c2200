//! Moves idle shards to the scratch file, and loads them again.

use std::cmp::Reverse;
use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use quorate_replicator::{ReadError, ShardKey, planted};

use crate::checkpoint::image;
use crate::cold::limits::ColdLimits;
use crate::extension::extensions::Extensions;
use crate::rows::table::VALUE_TABLE;
use crate::store::journal::FIRST_GENERATION;
use crate::store::scratch::file::ColdFile;
use crate::store::scratch::status::ColdStatus;
use crate::store::scratch::store::{Record, Store};
use crate::store::scratch::stub::Stub;
use crate::store::shard::{Shard, ShardState, ShardView};

/// A sweep leaves `1 / HEADROOM_PART` of the memory limit free for the loads until the next one.
const HEADROOM_PART: u64 = 8;

/// The scratch file and the memory limit, which all groups of a node share.
#[derive(Debug)]
pub(crate) struct Cooling {
    store: Arc<Store>,
    limits: ColdLimits,
    extensions: Arc<Extensions>,
    /// The size of the warm shards at the last sweep, plus that of the shards loaded since.
    warm_bytes: AtomicU64,
    /// Allows one sweep at a time, which [`Shard::is_unused`] relies on.
    sweep: Mutex<()>,
}

/// A warm shard that a sweep may move.
struct Candidate<'a> {
    group: &'a GroupCooling,
    shard: Arc<Shard>,
    bytes: u64,
    idle_sweeps: u32,
}

impl Cooling {
    pub(crate) fn new(
        file: Box<dyn ColdFile>,
        limits: ColdLimits,
        extensions: Arc<Extensions>,
    ) -> Arc<Self> {
        let (store, warm_bytes, sweep) = (Store::new(file), AtomicU64::new(0), Mutex::new(()));
        Arc::new(Self { store, limits, extensions, warm_bytes, sweep })
    }

    pub(crate) fn status(&self) -> ColdStatus {
        self.store.status()
    }

    /// See [`Shards::cool`](crate::Shards::cool).
    pub(crate) fn sweep<'a>(
        &self,
        groups: impl Iterator<Item = &'a GroupCooling>,
        idle_sweeps: u32,
    ) -> io::Result<()> {
        let _only_sweep = self.sweep.lock();
        let mut candidates: Vec<_> = groups.flat_map(GroupCooling::take_candidates).collect();
        candidates.sort_by_key(|candidate| Reverse(candidate.idle_sweeps));
        let mut bytes = candidates.iter().map(|candidate| candidate.bytes).sum();
        self.warm_bytes.store(bytes, Ordering::Relaxed);
        let target = self.limits.memory_bytes - self.limits.memory_bytes / HEADROOM_PART;
        let mut result = Ok(());
        for candidate in candidates {
            let is_due = candidate.idle_sweeps >= idle_sweeps || bytes > target;
            if is_due && result.is_ok() {
                match candidate.group.cool(&candidate.shard) {
                    Ok(true) => {
                        bytes -= candidate.bytes;
                        self.warm_bytes.fetch_sub(candidate.bytes, Ordering::Relaxed);
                        continue;
                    }
                    Ok(false) => {}
                    Err(error) => result = Err(error),
                }
            }
            candidate.group.add_warm(&candidate.shard);
        }
        result
    }
}

/// The cooling of the shards of one `World`.
#[derive(Debug)]
pub(crate) struct GroupCooling {
    node: Arc<Cooling>,
    /// The warm shards, so that a sweep need not visit the cold ones.
    warm: Mutex<Vec<Weak<Shard>>>,
    /// The generation of the group's journal. A stale value only keeps shards warm for longer.
    generation: AtomicU32,
    /// Why a load failed. The group stops at its next batch.
    fault: OnceLock<String>,
}

/// A cold namespace cannot be read from the scratch file.
#[derive(Debug, thiserror::Error)]
#[error(
    "cold namespace {0} cannot be loaded: {1}; check the disk, and restart the node, which writes \
     its cold namespaces again"
)]
pub(crate) struct LoadError(ShardKey, #[source] io::Error);

impl From<LoadError> for ReadError {
    fn from(error: LoadError) -> Self {
        Self::Faulted { cause: error.to_string() }
    }
}

impl GroupCooling {
    pub(crate) fn new(node: &Arc<Cooling>) -> Self {
        Self {
            node: Arc::clone(node),
            warm: Mutex::default(),
            generation: AtomicU32::new(FIRST_GENERATION),
            fault: OnceLock::new(),
        }
    }

    pub(crate) fn fault(&self) -> Option<&String> {
        self.fault.get()
    }

    pub(crate) fn set_generation(&self, generation: u32) {
        self.generation.store(generation, Ordering::Relaxed);
    }

    pub(crate) fn add_warm(&self, shard: &Arc<Shard>) {
        self.warm.lock().push(Arc::downgrade(shard));
    }

    /// Returns whether a shard of `bytes` fits within the memory limit.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        self.node.warm_bytes.load(Ordering::Relaxed) + bytes <= self.node.limits.memory_bytes
    }

    /// Creates a restored shard, which is cold unless it is too large or cannot be written.
    pub(crate) fn restored(&self, key: ShardKey, mut state: ShardState) -> Arc<Shard> {
        // The store counts a failure, and the next sweep reports it.
        if self.is_small(&state)
            && let Ok(record) = self.node.store.write(&image::encode(&state))
        {
            drop(make_cold(&mut state, record));
            return Shard::new(key, state);
        }
        let shard = Shard::new(key, state);
        self.add_warm(&shard);
        shard
    }

    /// Makes a cold shard warm. `state` is its locked state.
    #[cold]
    pub(crate) fn load(&self, shard: &Arc<Shard>, state: &mut ShardState) -> Result<(), LoadError> {
        let mut loaded = self.copy(shard.key(), state)?;
        state.swap_contents(&mut loaded);
        state.cold = None;
        self.node.warm_bytes.fetch_add(state.bytes, Ordering::Relaxed);
        self.add_warm(shard);
        Ok(())
    }

    /// Returns a warm copy of a cold state, without its retained history.
    pub(crate) fn copy(&self, key: &ShardKey, state: &ShardState) -> Result<ShardState, LoadError> {
        let stub = state.cold.as_ref().expect("only a cold shard is loaded");
        let read = stub.record.read().and_then(|bytes| {
            // The deadlines never left the group's index.
            image::decode(key, &bytes, &self.node.extensions, &mut Vec::new())
                .map_err(io::Error::other)
        });
        let mut copy =
            read.map_err(|cause| LoadError(key.clone(), cause)).inspect_err(|error| {
                self.fault.get_or_init(|| error.to_string());
            })?;
        // The record still has the changes that were evicted after it was written.
        while copy.changes.first() < state.changes.first() {
            copy.evict_change();
        }
        (copy.revision, copy.jumps) = (state.revision, state.jumps.clone());
        assert_eq!(copy.head(), state.head(), "only eviction and jumps change a cold shard");
        Ok(copy)
    }

    /// Takes the warm shards that are small enough to move, and counts a sweep for each.
    fn take_candidates(&self) -> Vec<Candidate<'_>> {
        let warm = std::mem::take(&mut *self.warm.lock());
        let mut candidates = Vec::with_capacity(warm.len());
        for shard in warm.iter().filter_map(Weak::upgrade) {
            // A poisoned shard may hold half an operation, and stays as it is.
            let Ok(state) = shard.state.read() else { continue };
            let (bytes, is_small) = (state.bytes, self.is_small(&state));
            drop(state);
            if is_small {
                let idle_sweeps = shard.count_sweep();
                candidates.push(Candidate { group: self, shard, bytes, idle_sweeps });
            } else {
                self.add_warm(&shard);
            }
        }
        candidates
    }

    /// Moves a shard to the file. Returns `false` if it has to stay warm.
    fn cool(&self, shard: &Shard) -> io::Result<bool> {
        let Ok(state) = shard.state.read() else { return Ok(false) };
        // Loaded rows have no marks, so the journal would lose track of their entries.
        let is_journaled = state.last_generation() >= self.generation.load(Ordering::Relaxed);
        planted!(CooledWhileJournaled, is_journaled = false);
        if is_journaled || !shard.is_unused() {
            return Ok(false);
        }
        let image = image::encode(&state);
        // Frames for the shard must not wait for the disk.
        drop(state);
        let record = self.node.store.write(&image)?;
        let Ok(mut state) = shard.state.write() else { return Ok(false) };
        if !shard.is_unused() {
            return Ok(false);
        }
        let contents = make_cold(&mut state, record);
        // Free the rows without holding the lock.
        drop(state);
        drop(contents);
        Ok(true)
    }

    fn is_small(&self, state: &ShardState) -> bool {
        // The values of replicated types have no place in the file.
        state.bytes <= self.node.limits.namespace_bytes_max
            && ShardView { state }.is_empty(VALUE_TABLE)
    }
}

/// Replaces the rows and changes of a state with a stub, and returns them.
fn make_cold(state: &mut ShardState, record: Record) -> ShardState {
    state.cold = Some(Stub::new(record, state.keys(), &state.changes));
    let mut contents = ShardState::new();
    contents.changes = state.changes.counters();
    state.swap_contents(&mut contents);
    contents
}
