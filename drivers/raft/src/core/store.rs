//! The log as `raft` sees it: recent entries and all terms in memory, older entries on demand.
//!
//! ```text
//!             base                                         last
//!      trimmed   |   on disk, fetched on demand  |   cached   |
//!   -------------+-------------------------------+------------+
//!                '-------------- terms are known -------------'
//! ```

use std::cell::RefCell;
use std::collections::VecDeque;

use quorate_driver_api::Index;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::storage::GetEntriesContext;
use raft::{Error, RaftState, Storage, StorageError};

/// Memory overhead of an entry, in addition to its body.
const ENTRY_OVERHEAD_BYTES: u64 = 96;

/// Distance between two samples of the cumulative log size.
const SAMPLE_BYTES: u64 = 256 << 10;

#[derive(Debug)]
pub(super) struct Store {
    initial: RaftState,
    /// The index and term of the entry before the first one.
    base: (Index, u64),
    /// Each term after the base, as its first index and its number.
    terms: VecDeque<(Index, u64)>,
    last: Index,
    /// The newest entries up to `last`, each with the cumulative bytes of the log up to its end.
    cache: VecDeque<(Entry, u64)>,
    /// The cumulative bytes of the log before the first cached entry.
    bytes_before_cache: u64,
    /// The cumulative bytes at some entries after the base, to estimate the size of uncached ones.
    samples: VecDeque<(Index, u64)>,
    /// The sizes of earlier entries are unknown, so they are no part of any tail.
    sized_from: Index,
    /// Entries fetched for a follower, held while they are sent.
    fetched: Vec<Entry>,
    /// Ranges that `raft` has asked to fetch.
    fetch_requests: RefCell<Vec<FetchRequest>>,
    /// The newest checkpoint: index, term, members.
    checkpoint: Option<(Index, u64, ConfState)>,
}

#[derive(Debug)]
pub(super) struct FetchRequest {
    pub(super) from: Index,
    pub(super) to: Index,
    pub(super) context: GetEntriesContext,
}

impl Store {
    /// Creates an empty log after `base`.
    pub(super) fn new(base: (Index, u64), hard: HardState, members: ConfState) -> Self {
        let checkpoint = (base.0 > 0).then(|| (base.0, base.1, members.clone()));
        Self {
            initial: RaftState::new(hard, members),
            base,
            terms: VecDeque::new(),
            last: base.0,
            cache: VecDeque::new(),
            bytes_before_cache: 0,
            samples: VecDeque::new(),
            sized_from: 0,
            fetched: Vec::new(),
            fetch_requests: RefCell::default(),
            checkpoint,
        }
    }

    /// Lets an empty log begin with `covered`, which ends at the base. Unless the first entry has
    /// index 1, it becomes the base, because the term before it is unknown.
    pub(super) fn prepend(&mut self, mut covered: Vec<Entry>) {
        let Some(first) = covered.first() else { return };
        (self.base, self.last) =
            if first.index == 1 { ((0, 0), 0) } else { ((first.index, first.term), first.index) };
        covered.retain(|entry| entry.index > self.last);
        self.append(covered);
    }

    /// Moves the base back over the entries that the disk has from `first` on. As in
    /// [`prepend`](Self::prepend), the oldest one becomes the base unless it has index 1.
    pub(super) fn extend_back(&mut self, first: Index, term_at: impl Fn(Index) -> Option<u64>) {
        self.sized_from = self.first();
        while let (index, term) = self.base
            && index >= first.max(1)
            && term_at(index) == Some(term)
        {
            // A binary search finds the first entry of this term.
            let (mut low, mut start) = (first.max(1), index);
            while low < start {
                let middle = low.midpoint(start);
                if term_at(middle) == Some(term) { start = middle } else { low = middle + 1 }
            }
            self.terms.push_front((start, term));
            let before = if start == 1 { Some(0) } else { term_at(start - 1) };
            let Some(before) = before.filter(|before| *before < term) else {
                self.base = (start, term);
                return;
            };
            self.base = (start - 1, before);
        }
    }

    const fn first(&self) -> Index {
        self.base.0 + 1
    }

    pub(super) const fn last(&self) -> Index {
        self.last
    }

    fn cache_first(&self) -> Index {
        self.last + 1 - self.cache.len() as u64
    }

    /// Returns the term at `index`, or `None` before the base or after the last entry.
    pub(super) fn term_of(&self, index: Index) -> Option<u64> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        if index < self.base.0 || index > self.last {
            return None;
        }
        // Nearly all lookups concern the latest term.
        if let Some((_, term)) = self.terms.back().filter(|(from, _)| *from <= index) {
            return Some(*term);
        }
        let after = self.terms.partition_point(|(from, _)| *from <= index);
        self.terms.get(after.checked_sub(1)?).map(|(_, term)| *term)
    }

    /// Appends entries, replacing any at or after their first index.
    pub(super) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first().map(|entry| entry.index) else { return };
        assert!(first > self.base.0 && first <= self.last + 1, "entries are contiguous");
        if first <= self.last {
            self.cut(first);
        }
        for entry in entries {
            if self.terms.back().is_none_or(|(_, term)| *term != entry.term) {
                self.terms.push_back((entry.index, entry.term));
            }
            let bytes = self.bytes_total() + ENTRY_OVERHEAD_BYTES + entry.data.len() as u64;
            self.last = entry.index;
            if self.samples.back().is_none_or(|(_, before)| bytes - before >= SAMPLE_BYTES) {
                self.samples.push_back((entry.index, bytes));
            }
            self.cache.push_back((entry, bytes));
        }
    }

    fn cut(&mut self, from: Index) {
        assert!(from >= self.cache_first(), "uncommitted entries are in memory");
        let kept = usize::try_from(from - self.cache_first()).expect("the offset fits in usize");
        self.cache.truncate(kept);
        self.last = from - 1;
        let kept = self.terms.partition_point(|(at, _)| *at < from);
        self.terms.truncate(kept);
        let kept = self.samples.partition_point(|(at, _)| *at < from);
        self.samples.truncate(kept);
    }

    /// Returns the index at which the last `bytes` of the log begin, rounded down to a sample. For
    /// 0, returns the index after the last entry.
    pub(super) fn start_of_tail(&self, bytes: u64) -> Index {
        if bytes == 0 {
            return self.last + 1;
        }
        let total = self.bytes_total();
        let older = self.samples.partition_point(|(_, up_to)| total - up_to > bytes);
        match older.checked_sub(1) {
            Some(position) => self.samples[position].0 + 1,
            None => self.first().max(self.sized_from),
        }
    }

    fn bytes_total(&self) -> u64 {
        self.cache.back().map_or(self.bytes_before_cache, |(_, bytes)| *bytes)
    }

    /// Returns the bytes of the in-memory entries after `index`.
    pub(super) fn bytes_after(&self, index: Index) -> u64 {
        self.bytes_total() - self.bytes_up_to(index)
    }

    /// Returns the cumulative bytes up to and including `index`, counted since the store was
    /// created. `index` is clamped to the entries in memory.
    pub(super) fn bytes_up_to(&self, index: Index) -> u64 {
        let Some(position) = index.checked_sub(self.cache_first()) else {
            return self.bytes_before_cache;
        };
        let position = usize::try_from(position).unwrap_or(usize::MAX);
        self.cache.get(position).map_or_else(|| self.bytes_total(), |(_, bytes)| *bytes)
    }

    /// Evicts the oldest entries until at most `bytes` remain, but none after `evictable`.
    pub(super) fn evict(&mut self, bytes: u64, evictable: Index) {
        while self.cache_first() <= evictable
            && self.bytes_total() - self.bytes_before_cache > bytes
            && let Some((_, up_to)) = self.cache.pop_front()
        {
            self.bytes_before_cache = up_to;
        }
    }

    /// Evicts all entries up to `evictable`, and frees unused capacity.
    pub(super) fn shrink(&mut self, evictable: Index) {
        self.evict(0, evictable);
        self.cache.shrink_to_fit();
        self.terms.shrink_to_fit();
        self.samples.shrink_to_fit();
    }

    /// Forgets everything up to and including `index`.
    pub(super) fn trim(&mut self, index: Index) {
        let Some(term) = self.term_of(index) else { return };
        if index <= self.base.0 {
            return;
        }
        while self.cache_first() <= index
            && let Some((_, up_to)) = self.cache.pop_front()
        {
            self.bytes_before_cache = up_to;
        }
        self.base = (index, term);
        let trimmed = self.samples.partition_point(|(at, _)| *at <= index);
        self.samples.drain(..trimmed);
        while self.terms.get(1).is_some_and(|(from, _)| *from <= index + 1) {
            self.terms.pop_front();
        }
    }

    /// Resets the log to start after a snapshot.
    pub(super) fn reset(&mut self, index: Index, term: u64) {
        self.bytes_before_cache = self.bytes_total();
        self.cache.clear();
        self.terms.clear();
        self.samples.clear();
        self.base = (index, term);
        self.last = index;
    }

    pub(super) fn set_checkpoint(&mut self, index: Index, term: u64, members: ConfState) {
        self.checkpoint = Some((index, term, members));
    }

    pub(super) fn checkpoint(&self) -> Option<Index> {
        self.checkpoint.as_ref().map(|(index, ..)| *index)
    }

    /// Returns the fetch requests made since the last call.
    pub(super) fn take_fetch_requests(&mut self) -> Vec<FetchRequest> {
        std::mem::take(self.fetch_requests.get_mut())
    }

    /// Makes fetched entries available while `raft` sends them.
    pub(super) fn set_fetched(&mut self, entries: Vec<Entry>) {
        self.fetched = entries;
    }
}

/// Clones entries up to `max` bytes, but at least one.
fn take_bytes<'e>(entries: impl Iterator<Item = &'e Entry>, max: Option<u64>) -> Vec<Entry> {
    let mut bytes = 0;
    let mut taken = Vec::new();
    for entry in entries {
        bytes += ENTRY_OVERHEAD_BYTES + entry.data.len() as u64;
        if !taken.is_empty() && max.is_some_and(|max| bytes > max) {
            break;
        }
        taken.push(entry.clone());
    }
    taken
}

impl Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let max = max_size.into();
        if low <= self.base.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        if low >= self.cache_first() {
            let from = usize::try_from(low - self.cache_first()).expect("the range fits in usize");
            let count = usize::try_from(high - low).expect("the range fits in usize");
            return Ok(take_bytes(self.cache.iter().skip(from).take(count).map(|(e, _)| e), max));
        }
        let high = high.min(self.cache_first());
        let fetched = self.fetched.iter().filter(|entry| (low..high).contains(&entry.index));
        let fetched = take_bytes(fetched, max);
        if fetched.first().is_some_and(|entry| entry.index == low) {
            return Ok(fetched);
        }
        assert!(context.can_async(), "unapplied entries are in memory");
        self.fetch_requests.borrow_mut().push(FetchRequest { from: low, to: high, context });
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let missing =
            if index < self.base.0 { StorageError::Compacted } else { StorageError::Unavailable };
        self.term_of(index).ok_or(Error::Store(missing))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last)
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let unavailable = Error::Store(StorageError::SnapshotTemporarilyUnavailable);
        let Some((index, term, members)) = &self.checkpoint else { return Err(unavailable) };
        if *index < request_index || *index < self.base.0 {
            return Err(unavailable);
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = *index;
        metadata.term = *term;
        metadata.set_conf_state(members.clone());
        Ok(snapshot)
    }
}
