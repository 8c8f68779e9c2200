//! State shared by the writer and the readers of a log.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;

use super::LogError;
use super::format::{Loc, RUN_HEADER, run_len};
use super::group_log::GroupLog;
use crate::{DiskFile, Group};

/// State shared by the writer and the readers of a log.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) store: [u8; 16],
    /// The first failure, if any.
    fault: OnceLock<Arc<str>>,
    // Held for one lookup, or to apply one block; never during disk I/O.
    state: Mutex<State>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) groups: BTreeMap<Group, GroupLog>,
    /// Segments that exist, by number.
    pub(super) files: BTreeMap<u32, Arc<dyn DiskFile>>,
    pub(super) cache: Cache,
    pub(super) durable_lsn: u64,
}

impl Shared {
    pub(super) fn new(store: [u8; 16], state: State) -> Self {
        Self { store, fault: OnceLock::new(), state: Mutex::new(state) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        // A poisoned lock means a broken invariant. Readers must not panic on it: the writer
        // records the fault, which reports it to all users of the log.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a fault unless there already is one, and returns the first.
    pub(super) fn fault(&self, cause: &str) -> LogError {
        LogError::Faulted { cause: Arc::clone(self.fault.get_or_init(|| Arc::from(cause))) }
    }

    pub(super) fn check(&self) -> Result<(), LogError> {
        match self.fault.get() {
            None => Ok(()),
            Some(cause) => Err(LogError::Faulted { cause: Arc::clone(cause) }),
        }
    }
}

/// The newest blocks of the log as they are on disk, bounded in bytes.
pub(super) struct Cache {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    max: usize,
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

struct Chunk {
    segment: u32,
    offset: u32,
    bytes: Bytes,
}

/// The memory overhead of a chunk.
const CHUNK_BYTES: usize = 96;

impl Cache {
    pub(super) fn new(max: usize) -> Self {
        Self { chunks: VecDeque::new(), bytes: 0, max }
    }

    /// Appends a chunk. Returns the buffer of an evicted, unreferenced chunk for reuse.
    pub(super) fn push(&mut self, segment: u32, offset: u32, bytes: Bytes) -> Option<Vec<u8>> {
        self.bytes += bytes.len() + CHUNK_BYTES;
        self.chunks.push_back(Chunk { segment, offset, bytes });
        let mut free: Option<Vec<u8>> = None;
        while self.bytes > self.max {
            let chunk = self.chunks.pop_front().expect("a non-empty cache has a chunk");
            self.bytes -= chunk.bytes.len() + CHUNK_BYTES;
            let larger = free.as_ref().is_none_or(|free| free.capacity() < chunk.bytes.len());
            if larger && chunk.bytes.is_unique() {
                free = Some(chunk.bytes.into());
            }
        }
        free
    }

    /// Returns all records of the run that contains `loc`.
    pub(super) fn run(&self, loc: Loc) -> Option<Bytes> {
        let at = (loc.segment, loc.run);
        let after = self.chunks.partition_point(|chunk| (chunk.segment, chunk.offset) <= at);
        let chunk = self.chunks.get(after.checked_sub(1)?)?;
        let from = (loc.run - chunk.offset) as usize;
        if chunk.segment != loc.segment || from >= chunk.bytes.len() {
            return None;
        }
        let header = chunk.bytes[from..from + RUN_HEADER].try_into().expect("a whole header");
        let body = from + RUN_HEADER;
        Some(chunk.bytes.slice(body..body + run_len(header)))
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
