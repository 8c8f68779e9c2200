//! The write-ahead log: one sequence of segments for all groups of a node.
//!
//! ```text
//!  submit --> pending --> block --write--> segment --sync--> durable(group, seq)
//!                                             |
//!                         LogReader <-- tail cache, or the segment
//! ```
//!
//! [`Log`] has no thread and is driven by its caller; [`LogThread`] runs it on a thread. See
//! `log/format.rs` for the segment format and `log/recovery.rs` for crash recovery.
//!
//! # Invariants
//!
//! 1. A block is synced before the next is written, so that only the last can be torn.
//! 2. Every open either recovers all records reported as durable, or reports corruption.
//! 3. After a failed write or sync, the log writes and acknowledges nothing.
//! 4. A segment begins with a *head*: the state of every group, and all notes of undecided indexes
//!    if they fit. The oldest segments can thus be released once no group needs their records. They
//!    are released only after a durable block names a later segment as the oldest one needed.

mod cache;
mod config;
mod coverage;
mod error;
mod evacuation;
mod format;
pub mod fuzzing;
mod group_log;
mod intact_part;
mod opening;
mod paths;
mod queue;
mod reader;
mod recovery;
mod salvage;
mod scrub;
mod shared;
mod space;
mod spares;
mod thread;
mod usage;

use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, OccupiedEntry};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use config::LogConfig;
pub(crate) use coverage::LogCoverage;
pub use error::{LogConfigError, LogError};
pub use opening::{LogMode, Opening};
pub use queue::{LogFeed, LogQueue};
pub use reader::LogReader;
pub(crate) use salvage::ExaminedLog;
pub(crate) use scrub::{LogScrub, SegmentScan};
pub use space::LogSpace;
pub use thread::{LogThread, OnDurable, OnFlush};
pub use usage::{LogLimit, LogUsage, SegmentShare};

use quorate_replicator::{GroupId, planted};

use crate::{Disk, DiskFile, Index, LOG_DIR, OpenMode, Record, Recovered, Seq};
use format::{
    BLOCK_HEADER, BlockBuilder, BlockHeader, BlockKind, Item, Loc, SECTOR, SegmentHeader,
    record_bytes, seed,
};
use group_log::{GAP_MAX, GroupLog};
use paths::segment_name;
use recovery::{Recovery, recover};
use shared::{LogState, Shared};
use spares::{Spare, Spares};

/// How much of an old segment is copied forward in one step of maintenance.
const COPY_BYTES: usize = 1 << 20;

/// The maximum number of indexes that one such step considers.
const COPY_INDEXES: usize = 1024;

/// The space that a data block leaves free in its segment: one sector for the block that releases
/// old segments, and one for the close block. Both can thus be written on a full disk.
const RESERVED_BYTES: u64 = 2 * SECTOR as u64;

/// The health of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Health {
    /// The log accepts writes.
    Ok,
    /// The disk or the [`LogLimit`] does not allow another segment. The reserve is for votes,
    /// states and trims, so proposals must be refused. The log recovers when [`Log::maintain`]
    /// finds space.
    ///
    /// A log that cannot open a file is full, too, once it has used up its spares.
    Full,
    /// An operation failed, and the log no longer writes.
    Faulted {
        /// The first failure.
        cause: Arc<str>,
    },
}

/// A write-ahead log, driven by its caller.
///
/// ```
/// use std::sync::Arc;
/// use quorate_replicator::GroupId;
/// use quorate_storage::{Log, LogConfig, LogMode, MemoryDisk, Opening, Record};
///
/// let floors = Default::default();
/// let opening = Opening { store: [7; 16], durable_lsn: 0, floors, mode: LogMode::Create };
/// let disk = Arc::new(MemoryDisk::new());
/// let (mut log, found) = Log::open(disk, LogConfig::default(), &opening)?;
/// assert!(found.is_empty());
///
/// let group = GroupId::new(0);
/// log.submit(group, vec![(1, true, Record::State(b"term 1"[..].into()))])?;
/// assert_eq!(log.commit()?, [(group, 1)]);
/// # Ok::<(), quorate_storage::LogError>(())
/// ```
#[derive(Debug)]
pub struct Log {
    disk: Arc<dyn Disk>,
    config: LogConfig,
    shared: Arc<Shared>,
    spares: Spares,
    active: Active,
    next_lsn: u64,
    chain: u32,
    /// The oldest segment needed, as of the last check.
    oldest: u64,
    /// The oldest segment that the last durable block needs. Older ones may be released.
    recorded_oldest: u64,
    /// Whether the index in memory has trims that no block has, so that `oldest` must not advance.
    has_unwritten_trims: bool,
    /// The active segment at the first copy since the last trim or ordinary rotation. Later ones
    /// are not copied again: large records can leave each of them half empty, so that might never
    /// end.
    first_with_copies: Option<u32>,
    pending: VecDeque<Pending>,
    pending_bytes: usize,
    wants_flush: bool,
    /// One past the last index of each group, including its pending records.
    ends: BTreeMap<GroupId, Index>,
    in_flight: Option<InFlight>,
    builder: BlockBuilder,
    free: Vec<u8>,
    leftovers: Vec<String>,
    /// Whether the last block says that the log was closed.
    ends_closed: bool,
    was_interrupted: bool,
    closed: bool,
    read_only: bool,
    flush_latency: Option<Duration>,
}

#[derive(Debug)]
struct Active {
    segment: u32,
    file: Arc<dyn DiskFile>,
    bytes: u64,
    /// The offset of the next block. Equals `SECTOR` until the head is written.
    end: u64,
}

/// The writes of one submission.
#[derive(Debug)]
struct Pending {
    group: GroupId,
    writes: Vec<(Seq, bool, Record)>,
    /// How many of the writes are durable.
    done: usize,
}

impl Pending {
    fn rest(&self) -> &[(Seq, bool, Record)] {
        &self.writes[self.done..]
    }
}

/// A block that is written and not yet synced.
#[derive(Debug)]
struct InFlight {
    header: BlockHeader,
    bytes: Vec<u8>,
    /// The locations of the pending records that this block holds, in order.
    locs: Vec<Loc>,
    records_bytes: usize,
}

impl Log {
    /// Opens or creates the log on `disk`, and recovers the records of each group.
    ///
    /// # Errors
    ///
    /// [`LogError::Corrupt`] for any corruption other than a torn last write. Also
    /// [`LogError::Newer`], [`LogError::OtherStore`], [`LogError::Missing`], [`LogError::Config`]
    /// and [`LogError::Io`].
    pub fn open(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        opening: &Opening,
    ) -> Result<(Self, BTreeMap<GroupId, Recovered>), LogError> {
        config.check()?;
        let found = recover(&*disk, &config, opening)?;
        Self::resume(disk, config, opening, found)
    }

    fn resume(
        disk: Arc<dyn Disk>,
        config: LogConfig,
        opening: &Opening,
        found: Recovery,
    ) -> Result<(Self, BTreeMap<GroupId, Recovered>), LogError> {
        let read_only = opening.mode == LogMode::ReadOnly;
        if !read_only && found.end.is_none() {
            disk.create_dir_all(LOG_DIR)
                .and_then(|()| disk.sync_dir(""))
                .map_err(LogError::io("create its directory"))?;
        }
        let next_lsn = found.end.as_ref().map_or(1, |end| end.next_lsn);
        let state = LogState {
            groups: found.groups,
            files: found.files,
            cache: found.cache,
            durable_lsn: next_lsn - 1,
            first_lsns: found.first_lsns,
            damage: None,
        };
        let shared = Arc::new(Shared::new(opening.store, state));
        let (mut ready, mut leftovers) = (Vec::new(), found.leftovers);
        let spare_mode = if read_only { OpenMode::Read } else { OpenMode::Write };
        for name in found.spares {
            let opened = disk.open(&name, spare_mode).and_then(|file| Ok((file.len()?, file)));
            let (len, file) = opened.map_err(LogError::io(format!("open {name}")))?;
            if len == config.segment_bytes && ready.len() < config.spares {
                ready.push(Spare { name, file: Arc::from(file) });
            } else {
                leftovers.push(name);
            }
        }
        let spares =
            Spares::new(Arc::clone(&disk), Arc::clone(&shared), &config, ready, found.next_spare);
        let active = match &found.end {
            Some(end) => Active {
                segment: end.segment,
                file: Arc::clone(&shared.state().files[&end.segment]),
                bytes: end.segment_bytes,
                end: end.offset,
            },
            None => activate(&*disk, &shared, &spares, &config, 1, (1, 0)).map_err(as_opening)?,
        };
        let oldest = found.end.as_ref().map_or(1, |end| end.oldest);
        let mut log = Self {
            disk,
            shared,
            spares,
            active,
            next_lsn,
            chain: found.end.as_ref().map_or(0, |end| end.chain),
            oldest,
            recorded_oldest: oldest,
            has_unwritten_trims: false,
            first_with_copies: None,
            pending: VecDeque::new(),
            pending_bytes: 0,
            wants_flush: false,
            ends: BTreeMap::new(),
            in_flight: None,
            builder: BlockBuilder::default(),
            free: Vec::new(),
            leftovers,
            ends_closed: found.end.as_ref().is_some_and(|end| end.closed),
            was_interrupted: found.end.as_ref().is_some_and(|end| !end.closed),
            closed: false,
            read_only,
            flush_latency: found.flush_latency,
            config,
        };
        if !read_only {
            log.write_head_if_missing()?;
        }
        Ok((log, found.recovered))
    }

    /// Returns a reader of the durable entries.
    pub fn reader(&self) -> LogReader {
        LogReader::new(Arc::clone(&self.shared))
    }

    /// Returns a handle that measures and limits the files of the log.
    pub fn space(&self) -> LogSpace {
        LogSpace(self.spares.clone())
    }

    /// Returns the health of the log.
    pub fn health(&self) -> Health {
        match self.shared.check() {
            Err(LogError::Faulted { cause }) => Health::Faulted { cause },
            _ if self.spares.ready().1 => Health::Full,
            _ => Health::Ok,
        }
    }

    /// Number of the last block that is durable.
    pub fn durable_lsn(&self) -> u64 {
        self.next_lsn - 1
    }

    /// Returns how long one flush took when the log was opened, or `None` for a read-only log.
    ///
    /// A host should report this value, and warn if it is below about 30 us. Unless it has
    /// power-loss protection, such a fast disk acknowledges flushes before the data is durable. No
    /// system call reveals this. A power cut can then lose acknowledged records, although a process
    /// or system crash cannot.
    ///
    /// The log itself ignores the value, so that runs stay deterministic.
    pub fn flush_latency(&self) -> Option<Duration> {
        self.flush_latency
    }

    /// Whether the log existed when it was opened, and its last writer had not closed it.
    pub const fn was_interrupted(&self) -> bool {
        self.was_interrupted
    }

    /// Returns the total size of the segments, excluding spares.
    pub fn segment_bytes(&self) -> u64 {
        self.shared.state().files.len() as u64 * self.config.segment_bytes
    }

    /// Queues writes of a group, in order. Nothing is written before [`commit`](Self::commit).
    ///
    /// Each write has a sequence number, a flag that requests a prompt flush, and a record.
    ///
    /// # Errors
    ///
    /// [`LogError::Full`], [`LogError::TooLarge`], [`LogError::Gap`], [`LogError::Faulted`],
    /// [`LogError::ReadOnly`] or [`LogError::Closed`]. On error, no write is queued.
    pub fn submit(
        &mut self,
        group: GroupId,
        writes: Vec<(Seq, bool, Record)>,
    ) -> Result<(), LogError> {
        self.check()?;
        let admitted = self.admit(group, &writes)?;
        self.enter(group, writes, admitted);
        Ok(())
    }

    /// Queues admitted writes, even if the disk has filled up since.
    fn enter(
        &mut self,
        group: GroupId,
        writes: Vec<(Seq, bool, Record)>,
        (bytes, end): (usize, Index),
    ) {
        self.ends.insert(group, end);
        self.pending_bytes += bytes;
        self.wants_flush |= writes.iter().any(|&(_, flush, _)| flush);
        if !writes.is_empty() {
            self.pending.push_back(Pending { group, writes, done: 0 });
        }
    }

    /// Validates writes. Returns their size and the group's end index after them.
    fn admit(
        &self,
        group: GroupId,
        writes: &[(Seq, bool, Record)],
    ) -> Result<(usize, Index), LogError> {
        let mut end = match self.ends.get(&group) {
            Some(&end) => end,
            None => self.shared.state().groups.get(&group).map_or(1, |log| log.end()),
        };
        let max = self.record_bytes_max();
        let mut all = 0;
        for (_, _, record) in writes {
            let bytes = record_bytes(record);
            if bytes > max {
                return Err(LogError::TooLarge { bytes, max });
            }
            all += bytes;
            match record {
                Record::Put(crate::Entry { index, .. }) | Record::Decide { index, .. } => {
                    if *index > end.saturating_add(GAP_MAX) {
                        return Err(LogError::Gap { group, index: *index, last: end - 1 });
                    }
                    end = end.max(index + 1);
                }
                Record::Cut { from } => end = end.min((*from).max(1)),
                Record::Reset { index } => end = index + 1,
                Record::Trim { below } => end = end.max(*below),
                Record::State(_) | Record::Note { .. } => {}
            }
        }
        let (ready, full) = self.spares.ready();
        let needed = || room_for(self.pending_bytes + all, writes, self.config.segment_bytes);
        if full && needed() > self.room(ready) {
            return Err(LogError::Full);
        }
        Ok((all, end))
    }

    /// Returns the size of the largest record, which must fit into a segment after its head.
    fn record_bytes_max(&self) -> usize {
        self.config.segment_bytes as usize / 2 - 4 * SECTOR
    }

    /// Returns how many bytes still fit on a full disk. A spare counts half, because its head uses
    /// space and blocks may leave its end empty.
    fn room(&self, spares: usize) -> u64 {
        let remaining = self.active.bytes - self.active.end;
        remaining.saturating_sub(RESERVED_BYTES) + spares as u64 * self.config.segment_bytes / 2
    }

    /// Whether a commit is due: a write requests a flush, a whole block is pending, or the disk is
    /// full.
    ///
    /// On a full disk, a pending trim can free space, and no later write may arrive to flush it.
    pub fn wants_commit(&self) -> bool {
        self.in_flight.is_some()
            || !self.pending.is_empty()
                && (self.wants_flush
                    || self.pending_bytes >= self.config.block_bytes_max
                    || self.spares.ready().1)
    }

    /// Whether anything has been submitted that is not durable.
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns the size of the records that are submitted and not durable.
    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Makes up to one block of pending records durable, with one write and one sync.
    ///
    /// Returns the last durable sequence number of each group in the block. Call this again while
    /// [`wants_commit`](Self::wants_commit) is true.
    ///
    /// # Errors
    ///
    /// [`LogError::Full`] if there is no space for another segment; the records stay pending.
    /// [`LogError::Faulted`] if a write or a sync failed, now or before.
    pub fn commit(&mut self) -> Result<Vec<(GroupId, Seq)>, LogError> {
        if self.in_flight.is_none() && !self.commit_write()? {
            return Ok(Vec::new());
        }
        self.commit_sync()
    }

    /// The first half of a commit: writes a block. `false` if nothing is pending.
    ///
    /// # Errors
    ///
    /// As [`commit`](Self::commit).
    pub fn commit_write(&mut self) -> Result<bool, LogError> {
        self.check()?;
        assert!(self.in_flight.is_none(), "the previous block must be synced first");
        if self.pending.is_empty() {
            return Ok(false);
        }
        let (count, bytes) = self.next_block();
        let segment = self.active.segment;
        self.make_room(BLOCK_HEADER + bytes, RESERVED_BYTES)?;
        self.first_with_copies.take_if(|_| {
            self.active.segment != segment || self.pending.iter().any(|it| has_trim(it.rest()))
        });
        self.begin_block(BLOCK_HEADER + bytes);
        let mut locs = Vec::with_capacity(count);
        for pending in &self.pending {
            let now = pending.rest().iter().take(count - locs.len());
            locs.extend(now.map(|(_, _, record)| self.builder.record(pending.group, record)));
            if locs.len() == count {
                break;
            }
        }
        self.write_block(BlockKind::Data, locs, bytes)?;
        Ok(true)
    }

    /// The second half of a commit: syncs the written block and makes it visible to readers.
    ///
    /// # Errors
    ///
    /// As [`commit`](Self::commit).
    pub fn commit_sync(&mut self) -> Result<Vec<(GroupId, Seq)>, LogError> {
        self.check()?;
        let Some(block) = self.sync_block()? else { return Ok(Vec::new()) };
        let mut durable: BTreeMap<GroupId, Seq> = BTreeMap::new();
        let mut state = self.shared.state();
        let state = &mut *state;
        let mut locs = &block.locs[..];
        while let Some(pending) = self.pending.front_mut()
            && !locs.is_empty()
        {
            let group = pending.group;
            let (now, later) = locs.split_at(pending.rest().len().min(locs.len()));
            let log = state.groups.entry(group).or_insert_with(GroupLog::new);
            for ((_, _, record), loc) in pending.rest().iter().zip(now) {
                log.apply(record, *loc);
            }
            pending.done += now.len();
            locs = later;
            let seq = pending.writes[pending.done - 1].0;
            durable.insert(group, seq);
            if pending.rest().is_empty() {
                self.pending.pop_front();
            }
        }
        assert!(locs.is_empty(), "every written record was pending");
        state.durable_lsn = block.header.lsn;
        let free = state.cache.push(self.active.segment, block.header.offset, block.bytes);
        self.free = free.unwrap_or_default();
        self.pending_bytes -= block.records_bytes;
        if self.pending.is_empty() {
            self.wants_flush = false;
            self.ends.clear();
        }
        Ok(durable.into_iter().collect())
    }

    /// Returns the number and approximate size of the pending records for the next block.
    fn next_block(&self) -> (usize, usize) {
        // The block must fit after the head of a segment, like the largest record.
        let max = self.config.block_bytes_max.min(self.record_bytes_max());
        if self.pending_bytes <= max {
            let count = self.pending.iter().map(|pending| pending.rest().len()).sum();
            return (count, self.pending_bytes);
        }
        let (mut count, mut all) = (0, 0);
        for (_, _, record) in self.pending.iter().flat_map(|pending| pending.rest()) {
            let bytes = record_bytes(record);
            if count > 0 && all + bytes > max {
                break;
            }
            count += 1;
            all += bytes;
        }
        (count, all)
    }

    /// Ensures that the active segment has a head, and space for a block plus `reserve` bytes.
    fn make_room(&mut self, bytes: usize, reserve: u64) -> Result<(), LogError> {
        let bytes = bytes.next_multiple_of(SECTOR) as u64 + reserve;
        if self.active.end + bytes > self.active.bytes {
            self.begin_segment()?;
        }
        self.write_head_if_missing()?;
        if self.active.end + bytes > self.active.bytes {
            return Err(self.shared.fault("fit a block after the head of a segment"));
        }
        Ok(())
    }

    fn begin_segment(&mut self) -> Result<(), LogError> {
        let next = self.active.segment.checked_add(1).expect("segment numbers fit in u32");
        let Self { disk, shared, spares, config, next_lsn, chain, .. } = self;
        self.active = activate(&**disk, shared, spares, config, next, (*next_lsn, *chain))?;
        Ok(())
    }

    /// Begins the active segment with the state of every group, and makes that durable.
    fn write_head_if_missing(&mut self) -> Result<(), LogError> {
        if self.active.end != SECTOR as u64 {
            return Ok(());
        }
        let mut items: Vec<(GroupId, Item)> = {
            let state = self.shared.state();
            let head = |(&group, log): (&GroupId, &GroupLog)| {
                log.head().into_iter().map(move |item| (group, item)).collect::<Vec<_>>()
            };
            state.groups.iter().flat_map(head).collect()
        };
        let states = |items: &[(GroupId, Item)]| -> Vec<_> {
            items.iter().filter(|(_, item)| matches!(item, Item::Head { .. })).cloned().collect()
        };
        if self.active.bytes < self.config.segment_bytes && !self.build_head(&states(&items)) {
            // The segment is still empty, so replace it with one of the larger configured size.
            self.active = activate(
                &*self.disk,
                &self.shared,
                &self.spares,
                &self.config,
                self.active.segment,
                (self.next_lsn, self.chain),
            )?;
            self.spares.forget(1);
        }
        // A stuck height can accumulate any number of notes. If they do not fit, they stay in their
        // old segments, which then cannot be released.
        let has_notes = self.build_head(&items);
        if !has_notes {
            items = states(&items);
            if !self.build_head(&items) {
                return Err(self.shared.fault(
                    "write the head of a segment: the states of all groups are larger than half of \
                     segment_bytes; raise log.segment_bytes and start the node again",
                ));
            }
        }
        self.oldest = self.oldest_needed(has_notes);
        self.write_block(BlockKind::Head, Vec::new(), 0)?;
        let block = self.sync_block()?.expect("a block was just written");
        let mut state = self.shared.state();
        if has_notes {
            for log in state.groups.values_mut() {
                log.head_written(self.active.segment);
            }
        }
        state.durable_lsn = block.header.lsn;
        state.cache.push(self.active.segment, block.header.offset, block.bytes);
        Ok(())
    }

    /// Builds a head block. Returns `false` if a data block might not fit after it.
    fn build_head(&mut self, items: &[(GroupId, Item)]) -> bool {
        self.begin_block(BLOCK_HEADER);
        items.iter().all(|(group, item)| {
            self.builder.item(*group, item);
            self.builder.len() as u64 <= self.active.bytes / 2 - 2 * SECTOR as u64
        })
    }

    /// Returns the oldest segment with live records, or the active one. With `head`, ignores notes,
    /// because the new head repeats them.
    fn oldest_needed(&self, head: bool) -> u64 {
        if self.has_unwritten_trims {
            return self.oldest;
        }
        let state = self.shared.state();
        let groups = state.groups.values();
        let oldest =
            groups.filter_map(|log| if head { log.oldest_after_head() } else { log.oldest() });
        u64::from(oldest.min().unwrap_or(self.active.segment).min(self.active.segment))
    }

    fn begin_block(&mut self, bytes: usize) {
        let mut buffer = std::mem::take(&mut self.free);
        buffer.clear();
        buffer.reserve(bytes.next_multiple_of(SECTOR));
        let segment = self.active.segment;
        let seed = seed(&self.shared.store, u64::from(segment));
        self.builder.begin(buffer, seed, segment, self.active.end as u32);
    }

    fn write_block(
        &mut self,
        kind: BlockKind,
        locs: Vec<Loc>,
        records_bytes: usize,
    ) -> Result<(), LogError> {
        let (header, bytes) = self.builder.finish(kind, self.next_lsn, self.oldest, self.chain);
        assert!(self.active.end + bytes.len() as u64 <= self.active.bytes, "the block must fit");
        if let Err(error) = self.active.file.write_at(self.active.end, &bytes) {
            return Err(self.shared.fault(&format!("write a block: {error}")));
        }
        self.in_flight = Some(InFlight { header, bytes, locs, records_bytes });
        Ok(())
    }

    fn sync_block(&mut self) -> Result<Option<InFlight>, LogError> {
        let Some(block) = self.in_flight.take() else { return Ok(None) };
        let start = self.flush_latency.is_none().then(Instant::now);
        let synced = self.active.file.sync();
        planted!(SyncRetried, synced = synced.or_else(|_| self.active.file.sync()));
        if let Err(error) = synced {
            return Err(self.shared.fault(&format!("sync a block: {error}")));
        }
        if let Some(start) = start {
            self.flush_latency = Some(start.elapsed());
        }
        self.active.end += block.bytes.len() as u64;
        self.next_lsn = block.header.lsn + 1;
        self.chain = block.header.crc;
        self.recorded_oldest = block.header.oldest;
        self.ends_closed = block.header.kind == BlockKind::Close;
        Ok(Some(block))
    }

    /// Does one step of background work, and returns whether more remains.
    ///
    /// Prepares the next segment, releases unneeded segments, and relocates live records that keep
    /// too many segments in use. Call this when there is nothing to commit. In [`Health::Full`],
    /// every call tries again to allocate a segment.
    ///
    /// # Errors
    ///
    /// [`LogError::Faulted`] if something failed, now or before.
    pub fn maintain(&mut self) -> Result<bool, LogError> {
        self.check()?;
        if self.in_flight.is_some() {
            return Ok(true);
        }
        let more = self.maintain_segments()?;
        Ok(self.spares.prepare()? || more)
    }

    fn maintain_segments(&mut self) -> Result<bool, LogError> {
        if let Some(name) = self.leftovers.pop() {
            self.spares.remove(&name)?;
            return Ok(true);
        }
        if self.spares.remove_excess()? {
            return Ok(true);
        }
        let last_damaged = self.shared.state().last_damaged();
        if let Some(last) = last_damaged {
            return self.evacuate(last);
        }
        if self.release_oldest()? {
            return Ok(true);
        }
        self.oldest = self.oldest_needed(false);
        if !self.pending.is_empty() {
            return Ok(false);
        }
        if self.oldest > self.recorded_oldest {
            // An empty block records that the older segments are no longer needed.
            return self.commit_items(&[]);
        }
        if !self.is_worth_copying() {
            return Ok(false);
        }
        self.first_with_copies.get_or_insert(self.active.segment);
        self.copy_forward()
    }

    /// Recycles the oldest segment if it is intact and no longer needed. Returns whether it did.
    fn release_oldest(&mut self) -> Result<bool, LogError> {
        let unneeded = {
            let state = &mut *self.shared.state();
            let is_intact = |segment| state.damage.iter().all(|it| !it.segments.contains(&segment));
            let oldest = state.files.first_entry();
            let oldest = oldest.filter(|it| u64::from(*it.key()) < self.recorded_oldest);
            oldest.filter(|it| is_intact(*it.key())).map(OccupiedEntry::remove_entry)
        };
        let Some((segment, file)) = unneeded else { return Ok(false) };
        self.spares.recycle(Spare { name: segment_name(segment), file }).map(|()| true)
    }

    /// Writes those of `trims` that release segments, if any, into the reserved sector. The same
    /// block records the new oldest segment.
    fn release_segments(&mut self, mut trims: BTreeMap<GroupId, Index>) -> Result<(), LogError> {
        let oldest = {
            let state = self.shared.state();
            let needs = |oldest: Option<u32>| oldest.map_or(u64::MAX, u64::from);
            let others = state.groups.iter().filter(|(group, _)| !trims.contains_key(group));
            let others = others.map(|(_, log)| needs(log.oldest())).min().unwrap_or(u64::MAX);
            if others <= self.recorded_oldest {
                return Ok(());
            }
            let after = |(group, &below)| needs(state.groups.get(group)?.oldest_from(below)).into();
            let after = trims.iter().filter_map(after).min().unwrap_or(u64::MAX);
            let oldest = others.min(after).min(self.active.segment.into());
            trims.retain(|group, _| {
                state.groups.get(group).is_some_and(|log| needs(log.oldest()) < oldest)
            });
            oldest
        };
        if oldest <= self.recorded_oldest {
            return Ok(());
        }
        let item = |(&group, &below)| (group, Item::Record(Record::Trim { below }));
        let trims: Vec<(GroupId, Item)> = trims.iter().map(item).collect();
        let before = std::mem::replace(&mut self.oldest, oldest);
        if !self.commit_items(&trims)? {
            // No block may record the new value without the trims.
            self.oldest = before;
        }
        Ok(())
    }

    /// Whether to copy the live records of the oldest segment forward, in order to release it.
    ///
    /// True if the old segments exceed `pinned_bytes_max` and are at most half live. Copying all of
    /// them then writes no more than it frees, however full a single segment is. If space is
    /// short, one half-empty segment is enough, provided that the copy does not use the last spare.
    fn is_worth_copying(&self) -> bool {
        let Ok(oldest) = u32::try_from(self.oldest) else { return false };
        let segments = u64::from(self.active.segment.saturating_sub(oldest));
        if segments == 0 || self.first_with_copies.is_some_and(|first| first < oldest) {
            return false;
        }
        let groups = |bytes: &dyn Fn(&GroupLog) -> u64| {
            self.shared.state().groups.values().map(bytes).sum::<u64>()
        };
        let (ready, full) = self.spares.ready();
        if full || self.spares.limit().is_short {
            let needed = groups(&|log| log.live_bytes_in(oldest));
            let remaining = self.active.bytes - self.active.end;
            return 2 * needed <= self.config.segment_bytes
                && (2 * needed <= remaining || ready > 1);
        }
        let held = segments * self.config.segment_bytes;
        held > self.config.pinned_bytes_max && 2 * groups(&GroupLog::live_bytes) <= held
    }

    /// Copies some live records of the oldest segment to the end. Returns `false` if none fit.
    fn copy_forward(&mut self) -> Result<bool, LogError> {
        let segment = u32::try_from(self.oldest).expect("segment numbers fit in u32");
        let max = COPY_BYTES.min(self.config.block_bytes_max);
        let (mut items, mut bytes) = (Vec::new(), 0);
        for (group, index) in self.live_indexes_in(segment) {
            let records = match self.records_of(group, index) {
                Ok(records) => records,
                Err(error) if error.is_damage() && self.shared.state().damage.is_some() => {
                    return Ok(false);
                }
                Err(error) => return Err(self.shared.fault(&error.to_string())),
            };
            let size = records.iter().map(record_bytes).sum::<usize>() + 64;
            // The first index may exceed `max`, as long as it fits into a block.
            let is_too_much = !items.is_empty() && bytes + size > max;
            if is_too_much || bytes + size > self.record_bytes_max() {
                break;
            }
            bytes += size;
            items.push((group, Item::Renew { index }));
            items.extend(records.into_iter().map(|record| (group, Item::Record(record))));
        }
        Ok(!items.is_empty() && self.commit_items(&items)?)
    }

    /// Returns some indexes with live records in `segment`. Scans all slots, so it is too slow to
    /// run on every commit.
    fn live_indexes_in(&self, segment: u32) -> Vec<(GroupId, Index)> {
        let state = self.shared.state();
        let mut indexes = Vec::new();
        for (&group, log) in &state.groups {
            let room = COPY_INDEXES - indexes.len();
            indexes.extend(log.indexes_in(segment, room).into_iter().map(|index| (group, index)));
        }
        indexes
    }

    /// Returns all records of an index, in an order that replays to the same state.
    fn records_of(&self, group: GroupId, index: Index) -> Result<Vec<Record>, LogError> {
        let (puts, decide, notes) = {
            let state = self.shared.state();
            let log = &state.groups[&group];
            let (puts, decide) = log.records(index);
            (puts, decide, log.notes_at(index).cloned().collect::<Vec<_>>())
        };
        let reader = self.reader();
        let mut records = Vec::new();
        for loc in puts.into_iter().chain(decide) {
            let record = reader.record(group, index, loc, &mut None);
            records.push(record.inspect_err(|error| self.shared.found(loc.segment, error))?);
        }
        records.extend(notes.into_iter().map(|note| Record::Note { index, note }));
        Ok(records)
    }

    /// Commits the log's internal records. Returns `false` if they do not fit.
    fn commit_items(&mut self, items: &[(GroupId, Item)]) -> Result<bool, LogError> {
        let bytes: usize = items
            .iter()
            .map(|(_, item)| match item {
                Item::Record(record) => record_bytes(record),
                Item::Head { .. } | Item::Renew { .. } => 64,
            })
            .sum();
        let is_trim =
            |(_, item): &(GroupId, Item)| matches!(item, Item::Record(Record::Trim { .. }));
        let reserve = if items.iter().all(is_trim) { SECTOR as u64 } else { RESERVED_BYTES };
        match self.make_room(BLOCK_HEADER + bytes, reserve) {
            Err(LogError::Full) => return Ok(false),
            made => made?,
        }
        self.begin_block(BLOCK_HEADER + bytes);
        let mut locs = Vec::with_capacity(items.len());
        for (group, item) in items {
            locs.push(self.builder.item(*group, item));
        }
        self.write_block(BlockKind::Data, Vec::new(), 0)?;
        let block = self.sync_block()?.expect("a block was just written");
        let mut state = self.shared.state();
        for ((group, item), loc) in items.iter().zip(locs) {
            let log = state.groups.get_mut(group).expect("the item's group exists");
            log.apply_item(item, loc);
        }
        state.durable_lsn = block.header.lsn;
        state.cache.push(self.active.segment, block.header.offset, block.bytes);
        Ok(true)
    }

    /// Commits all pending records and closes the log to further submissions.
    ///
    /// Writes a close block, so that recovery cannot mistake corruption at the end for a torn
    /// write. Returns the durable sequence numbers, like [`commit`](Self::commit).
    ///
    /// # Errors
    ///
    /// As [`commit`](Self::commit). A log that is dropped without closing is still recoverable.
    pub fn close(&mut self) -> Result<Vec<(GroupId, Seq)>, LogError> {
        self.check()?;
        let mut durable: BTreeMap<GroupId, Seq> = BTreeMap::new();
        while self.in_flight.is_some() || !self.pending.is_empty() {
            durable.extend(self.commit()?);
        }
        if !self.ends_closed {
            // Every other block leaves space for this one.
            self.begin_block(BLOCK_HEADER);
            self.write_block(BlockKind::Close, Vec::new(), 0)?;
            self.sync_block()?;
            self.shared.state().durable_lsn = self.next_lsn - 1;
        }
        self.closed = true;
        Ok(durable.into_iter().collect())
    }

    fn check(&self) -> Result<(), LogError> {
        if self.read_only {
            return Err(LogError::ReadOnly);
        }
        if self.closed {
            return Err(LogError::Closed);
        }
        self.shared.check()
    }
}

/// Returns the space that a full log needs to accept `writes`. `bytes` includes earlier pending
/// writes.
///
/// The result includes a reserve: entries leave space for votes, and votes for the trims that
/// release segments. Writes submitted with a trim delay that trim, so they leave space only for the
/// trims of other groups.
fn room_for(bytes: usize, writes: &[(Seq, bool, Record)], segment_bytes: u64) -> u64 {
    let sectors = |least: usize| (least * SECTOR) as u64;
    let kept = writes.iter().map(|(_, _, record)| match record {
        Record::Trim { .. } => 0,
        Record::Put(_) => sectors(8).max(segment_bytes / 8),
        _ => sectors(4).max(segment_bytes / 32),
    });
    let most = if has_trim(writes) { sectors(4) } else { u64::MAX };
    let block = (BLOCK_HEADER + bytes).next_multiple_of(SECTOR) as u64;
    block + kept.max().unwrap_or(0).min(most)
}

fn has_trim(writes: &[(Seq, bool, Record)]) -> bool {
    writes.iter().any(|(_, _, record)| matches!(record, Record::Trim { .. }))
}

/// Reports a full disk during creation as an I/O error, since there is no log to recover yet.
fn as_opening(error: LogError) -> LogError {
    match error {
        LogError::Full => LogError::Io {
            what: "create its first segment".to_owned(),
            source: Arc::new(std::io::ErrorKind::StorageFull.into()),
        },
        other => other,
    }
}

/// Turns a spare into the active segment, with the number `segment`.
fn activate(
    disk: &dyn Disk,
    shared: &Shared,
    spares: &Spares,
    config: &LogConfig,
    segment: u32,
    (first_lsn, chain): (u64, u32),
) -> Result<Active, LogError> {
    let Spare { name, file } = spares.take()?;
    let header = SegmentHeader {
        store: shared.store,
        segment: u64::from(segment),
        first_lsn,
        chain,
        segment_bytes: config.segment_bytes,
    };
    let begin = || {
        file.write_at(0, &header.encode())?;
        file.sync()?;
        disk.rename(&name, &segment_name(segment))?;
        disk.sync_dir(LOG_DIR)
    };
    begin().map_err(|error| shared.fault(&format!("begin segment {segment}: {error}")))?;
    let LogState { files, first_lsns, .. } = &mut *shared.state();
    files.insert(segment, Arc::clone(&file));
    first_lsns.retain(|known, _| files.contains_key(known));
    first_lsns.insert(segment, first_lsn);
    Ok(Active { segment, file, bytes: config.segment_bytes, end: SECTOR as u64 })
}
