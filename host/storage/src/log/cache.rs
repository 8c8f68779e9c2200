//! The tail cache of a log.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;

use super::format::{Loc, RUN_HEADER, run_len};

/// The newest blocks of the log as they are on disk, bounded in bytes.
///
/// Most logs are read only at the start, so the cache keeps new blocks only while it has readers.
pub(super) struct Cache {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    max: usize,
    /// Whether new blocks are kept.
    has_readers: bool,
    /// Whether a reader has come since the last call of `release_if_unread`.
    was_read: bool,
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
    /// The memory that the chunk takes.
    cost: usize,
}

/// The memory overhead of a chunk.
const CHUNK_BYTES: usize = 96;

impl Cache {
    pub(super) fn new(max: usize) -> Self {
        Self { chunks: VecDeque::new(), bytes: 0, max, has_readers: false, was_read: false }
    }

    /// Appends blocks that recovery has read, because a replay follows.
    pub(super) fn push_recovered(&mut self, segment: u32, offset: u32, bytes: Bytes) {
        let cost = bytes.len() + CHUNK_BYTES;
        self.insert(Chunk { segment, offset, bytes, cost });
    }

    /// Appends a new block. Returns the buffer of an evicted, unreferenced chunk for reuse.
    pub(super) fn push(&mut self, segment: u32, offset: u32, block: Vec<u8>) -> Option<Vec<u8>> {
        if !self.has_readers {
            return Some(block);
        }
        // A reused buffer may be much larger than its block.
        let cost = block.capacity() + CHUNK_BYTES;
        self.insert(Chunk { segment, offset, bytes: block.into(), cost })
    }

    fn insert(&mut self, chunk: Chunk) -> Option<Vec<u8>> {
        self.bytes += chunk.cost;
        self.chunks.push_back(chunk);
        let mut free: Option<Vec<u8>> = None;
        while self.bytes > self.max {
            let chunk = self.chunks.pop_front().expect("a non-empty cache has a chunk");
            self.bytes -= chunk.cost;
            let larger = free.as_ref().is_none_or(|free| free.capacity() < chunk.bytes.len());
            if larger && chunk.bytes.is_unique() {
                free = Some(chunk.bytes.into());
            }
        }
        free
    }

    /// Empties the cache until the next read, unless there was one since the last call.
    pub(super) fn release_if_unread(&mut self) {
        if !std::mem::take(&mut self.was_read) {
            *self = Self::new(self.max);
        }
    }

    /// Returns all records of the run that contains `loc`.
    pub(super) fn run(&mut self, loc: Loc) -> Option<Bytes> {
        (self.has_readers, self.was_read) = (true, true);
        let at = (loc.segment, loc.run);
        let after = self.chunks.partition_point(|chunk| (chunk.segment, chunk.offset) <= at);
        let chunk = self.chunks.get(after.checked_sub(1)?)?;
        let from = loc.run.checked_sub(chunk.offset)? as usize;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn has(cache: &mut Cache, segment: u32, run: u32) -> bool {
        cache.run(Loc { segment, run, at: 0 }).is_some()
    }

    #[test]
    fn blocks_are_kept_only_while_there_are_readers() {
        let mut cache = Cache::new(10_000);
        assert!(cache.push(1, 512, vec![0; 512]).is_some());
        assert!(!has(&mut cache, 1, 512));
        cache.push(1, 1024, vec![0; 512]);
        cache.release_if_unread();
        assert!(has(&mut cache, 1, 1024) && !has(&mut cache, 2, 512));
        cache.release_if_unread();
        cache.release_if_unread();
        cache.push(1, 1536, vec![0; 512]);
        assert_eq!(cache.bytes(), 0);
    }

    #[test]
    fn small_block_in_a_large_buffer_counts_in_full() {
        let mut cache = Cache::new(10_000);
        assert!(!has(&mut cache, 1, 512));
        let mut block = vec![0; 20_000];
        block.truncate(512);
        assert!(cache.push(1, 512, block).is_some());
        assert_eq!(cache.bytes(), 0);
    }
}
