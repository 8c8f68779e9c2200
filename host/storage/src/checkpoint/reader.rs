//! Reading all pairs of a table, and computing their tally on the way.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use super::digest::Digest;
use super::error::CheckpointError;
use super::pin::{Pin, Table};
use super::summary::Tally;

/// How many bytes of pairs are read at a time. A chunk stays in the CPU's cache until it is used.
const CHUNK_BYTES: usize = 256 << 10;

/// A table with fewer pairs is hashed in a few milliseconds, which is not worth a thread.
const THREAD_PAIRS_MIN: u64 = 20_000;

/// How many chunks may wait for the hashing thread.
const QUEUE_CHUNKS: usize = 4;

/// Reads the pairs of one table of a checkpoint in key order.
///
/// Reads do not verify page checksums. Trust the pairs only if [`is_intact`](Self::is_intact)
/// holds after the last one.
///
/// Hashing takes about as long as reading and restoring, so a second thread hashes a large table.
/// Only the caller's thread reads from the disk.
#[derive(Debug)]
pub struct PairReader {
    pin: Pin,
    table: Table,
    /// The tally that the checkpoint records for the table.
    expected: Tally,
    chunk: Arc<Chunk>,
    /// The index of the next pair in `chunk`.
    next: usize,
    /// The number of pairs in all chunks so far.
    pairs: u64,
    /// The digest of the chunks that `hasher` did not take.
    digest: Digest,
    hasher: Option<Hasher>,
    has_ended: bool,
}

impl PairReader {
    /// Starts at the first pair of the state machine.
    pub fn machine(pin: &Pin) -> Self {
        Self::new(pin, Table::Machine, pin.summary().machine)
    }

    /// Starts at the first pair of the host.
    pub fn host(pin: &Pin) -> Self {
        Self::new(pin, Table::Host, pin.summary().host)
    }

    fn new(pin: &Pin, table: Table, expected: Tally) -> Self {
        Self {
            pin: pin.clone(),
            table,
            expected,
            chunk: Arc::default(),
            next: 0,
            pairs: 0,
            digest: Digest::default(),
            hasher: None,
            has_ended: false,
        }
    }

    /// Returns the next key and value, or `None` at the end.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Faulted`] if the file cannot be read.
    #[allow(clippy::type_complexity, reason = "an optional pair of slices")]
    pub fn next_pair(&mut self) -> Result<Option<(&[u8], &[u8])>, CheckpointError> {
        if self.next == self.chunk.len() && !self.read_chunk()? {
            return Ok(None);
        }
        self.next += 1;
        Ok(Some(self.chunk.pair(self.next - 1)))
    }

    /// Returns whether the pairs that were read match the checkpoint's count and digest.
    pub fn is_intact(&mut self) -> bool {
        if let Some(hasher) = self.hasher.take() {
            self.digest.merge(hasher.finish());
        }
        let is_intact =
            Tally { pairs: self.pairs, digest: self.digest.to_bytes() } == self.expected;
        if self.has_ended && !is_intact {
            self.pin.note_mismatch();
        }
        is_intact
    }

    /// Replaces the chunk with the next one. Returns `false` at the end of the table.
    pub(super) fn read_chunk(&mut self) -> Result<bool, CheckpointError> {
        let last = self.chunk.len().checked_sub(1).map(|last| self.chunk.pair(last).0);
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        let mut chunk = Chunk::default();
        chunk.bytes.reserve(self.chunk.bytes.len().min(2 * CHUNK_BYTES));
        self.pin.visit(self.table, from, |key, value| {
            chunk.push(key, value);
            chunk.bytes.len() < CHUNK_BYTES
        })?;
        if chunk.len() == 0 {
            self.has_ended = true;
            return Ok(false);
        }
        if self.pairs == 0 && self.expected.pairs >= THREAD_PAIRS_MIN {
            self.hasher = Hasher::start();
        }
        self.pairs += chunk.len() as u64;
        (self.chunk, self.next) = (Arc::new(chunk), 0);
        // The digest ignores order, so this thread can take any chunk that the other one has no
        // time for.
        if !self.hasher.as_ref().is_some_and(|hasher| hasher.offer(&self.chunk)) {
            self.chunk.add_to(&mut self.digest);
        }
        Ok(true)
    }
}

/// Reads all pairs of a checkpoint, and returns whether they match its summary.
pub(super) fn matches_summary(pin: &Pin) -> Result<bool, CheckpointError> {
    for mut reader in [PairReader::machine(pin), PairReader::host(pin)] {
        while reader.read_chunk()? {}
        if !reader.is_intact() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Consecutive pairs in one buffer.
#[derive(Debug, Default)]
struct Chunk {
    bytes: Vec<u8>,
    /// Where the key and the value of each pair end.
    ends: Vec<(usize, usize)>,
}

impl Chunk {
    fn len(&self) -> usize {
        self.ends.len()
    }

    fn push(&mut self, key: &[u8], value: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.ends.push((self.bytes.len() - value.len(), self.bytes.len()));
    }

    fn pair(&self, index: usize) -> (&[u8], &[u8]) {
        let start = index.checked_sub(1).map_or(0, |previous| self.ends[previous].1);
        let (key_end, value_end) = self.ends[index];
        (&self.bytes[start..key_end], &self.bytes[key_end..value_end])
    }

    fn add_to(&self, digest: &mut Digest) {
        for (key, value) in (0..self.len()).map(|index| self.pair(index)) {
            digest.add(key, value);
        }
    }
}

/// A thread that computes the digest of chunks. It ends when this handle is dropped.
#[derive(Debug)]
struct Hasher {
    chunks: SyncSender<Arc<Chunk>>,
    thread: JoinHandle<Digest>,
}

impl Hasher {
    /// Returns `None` if no thread can be started, in which case the reader does all the work.
    fn start() -> Option<Self> {
        let (chunks, queue) = sync_channel::<Arc<Chunk>>(QUEUE_CHUNKS);
        let hash = move || {
            let mut digest = Digest::default();
            queue.iter().for_each(|chunk| chunk.add_to(&mut digest));
            digest
        };
        let thread = std::thread::Builder::new().name("quorate-digest".into()).spawn(hash).ok()?;
        Some(Self { chunks, thread })
    }

    /// Queues a chunk, or returns `false` if the queue is full.
    fn offer(&self, chunk: &Arc<Chunk>) -> bool {
        self.chunks.try_send(Arc::clone(chunk)).is_ok()
    }

    /// Waits for the digest of all queued chunks.
    fn finish(self) -> Digest {
        drop(self.chunks);
        self.thread.join().expect("hashing does not panic")
    }
}
