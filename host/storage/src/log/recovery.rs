//! Log recovery.
//!
//! An invalid block ends the log only if it can be a torn last write:
//!
//! - it is in the newest segment,
//! - no block with a higher number follows anywhere in that segment, and
//! - its number is above the last one known to be durable.
//!
//! Every block is synced before the next is written, so no other block can be torn. Recovery
//! reports any other invalid block as corruption, with its location.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quorate_replicator::{GroupId, planted};

use super::cache::Cache;
use super::format::{
    BLOCK_HEADER, BlockHeader, BlockKind, HeaderError, Item, Loc, RUN_HEADER, RecordHeader,
    Records, SECTOR, SEGMENT_BYTES_MAX, SegmentHeader, VERSION, check_runs, run_len, seed,
};
use super::group_log::{GAP_MAX, GroupLog};
use super::paths::segment_name;
use super::{LogConfig, LogError, LogMode, Opening};
use crate::disk::list_if_exists;
use crate::layout::{LOG_DIR, SEGMENT_PREFIX};
use crate::{Disk, DiskFile, Entry, Index, OpenMode, Record, Recovered, Tag};

/// The result of recovery.
#[derive(Debug)]
pub(super) struct Recovery {
    pub(super) groups: BTreeMap<GroupId, GroupLog>,
    pub(super) recovered: BTreeMap<GroupId, Recovered>,
    pub(super) files: BTreeMap<u32, Arc<dyn DiskFile>>,
    pub(super) cache: Cache,
    pub(super) first_lsns: BTreeMap<u32, u64>,
    /// Where the next block goes; `None` if there is no segment.
    pub(super) end: Option<End>,
    /// Files to remove: old segments and incomplete spares.
    pub(super) leftovers: Vec<String>,
    pub(super) spares: Vec<String>,
    pub(super) next_spare: u64,
    /// How long the sync of the last block took.
    pub(super) flush_latency: Option<Duration>,
}

/// Where the next block goes.
#[derive(Clone, Debug)]
pub(super) struct End {
    pub(super) segment: u32,
    pub(super) segment_bytes: u64,
    pub(super) offset: u64,
    pub(super) next_lsn: u64,
    pub(super) chain: u32,
    /// Where the last block begins; where the next one goes if the segment has none.
    pub(super) last_block: u64,
    /// The oldest segment that the last block needs.
    pub(super) oldest: u64,
    /// Whether the log was closed cleanly.
    pub(super) closed: bool,
}

/// How much of a segment is read at once.
const WINDOW_BYTES: u64 = 1 << 20;

pub(super) fn recover(
    disk: &dyn Disk,
    config: &LogConfig,
    opening: &Opening,
) -> Result<Recovery, LogError> {
    let mut names = Names::list(disk)?;
    if names.segments.is_empty() && opening.mode != LogMode::Create {
        return Err(LogError::Missing { dir: LOG_DIR.to_owned() });
    }
    // Old segments are removed from the oldest on, but their names may vanish in any order.
    let whole = names.segments.windows(2).rposition(|pair| pair[0] + 1 != pair[1]);
    let old = whole.map_or(0, |at| at + 1);
    let segments = names.segments.split_off(old);
    names.leftovers.extend(names.segments.iter().map(|&segment| segment_name(segment)));

    let mut fold = Fold::new(&opening.floors, config.tail_cache_bytes);
    let mut files: BTreeMap<u32, Arc<dyn DiskFile>> = BTreeMap::new();
    let mut headers = Vec::new();
    for &segment in &segments {
        let (file, header) = open_segment(disk, segment, opening)?;
        fold.log_bytes += header.segment_bytes;
        files.insert(segment, file);
        headers.push(header);
    }
    let mut end: Option<End> = None;
    for (at, (&segment, header)) in segments.iter().zip(&headers).enumerate() {
        let scan = Scan { segment, header, seed: seed(&opening.store, u64::from(segment)) };
        let file = &*files[&segment];
        let found = scan.fold(file, at == 0, end.as_ref(), &mut fold)?;
        match headers.get(at + 1) {
            Some(next) => scan.check_next(&found, next)?,
            None => scan.check_tail(file, &found, opening)?,
        }
        end = Some(found.end);
    }
    if let (Some(end), Some(&first)) = (&end, segments.first()) {
        let known = opening.durable_lsn;
        planted!(DamageIsTornTail, known = 0);
        if end.next_lsn <= known {
            return Err(LogError::Corrupt {
                segment: u64::from(end.segment),
                offset: end.offset,
                group: None,
                what: format!(
                    "it ends with block {}, but block {} is known to have been durable",
                    end.next_lsn - 1,
                    opening.durable_lsn
                ),
            });
        }
        if end.oldest < u64::from(first) {
            return Err(LogError::Corrupt {
                segment: end.oldest,
                offset: 0,
                group: None,
                what: format!("the segment is needed, but the oldest existing one is {first}"),
            });
        }
    }
    let mut recovery = fold.finish(names, files, end)?;
    recovery.first_lsns.extend(segments.into_iter().zip(headers.iter().map(|it| it.first_lsn)));
    if let (Some(end), true) = (&recovery.end, opening.mode != LogMode::ReadOnly) {
        let took = rewrite_last_block(disk, &*recovery.files[&end.segment], end)
            .map_err(LogError::io("make its last block durable"))?;
        recovery.flush_latency = Some(took);
    }
    Ok(recovery)
}

/// Makes the last block durable before it is trusted, and returns the duration of the sync.
///
/// The previous process may have crashed before its sync, or the sync may have failed. After a
/// failure, the page cache still has the block, and another sync succeeds without writing it. The
/// block must therefore be rewritten. Every earlier block was synced before the next was written.
pub(super) fn rewrite_last_block(
    disk: &dyn Disk,
    file: &dyn DiskFile,
    end: &End,
) -> io::Result<Duration> {
    planted!(LastBlockTrusted, return Ok(Duration::ZERO));
    let mut offset = end.last_block;
    let mut bytes = vec![0; WINDOW_BYTES as usize];
    while offset < end.offset {
        let now = (end.offset - offset).min(WINDOW_BYTES) as usize;
        file.read_at(offset, &mut bytes[..now])?;
        file.write_at(offset, &bytes[..now])?;
        offset += now as u64;
    }
    let start = Instant::now();
    file.sync()?;
    let took = start.elapsed();
    disk.sync_dir(LOG_DIR)?;
    Ok(took)
}

/// The files of a log, by kind.
#[derive(Debug, Default)]
pub(super) struct Names {
    pub(super) segments: Vec<u32>,
    spares: Vec<String>,
    leftovers: Vec<String>,
    next_spare: u64,
}

impl Names {
    pub(super) fn list(disk: &dyn Disk) -> Result<Self, LogError> {
        list_if_exists(disk, LOG_DIR).map(Self::sort).map_err(LogError::io("list its files"))
    }

    fn sort(names: Vec<String>) -> Self {
        let mut sorted = Self::default();
        for name in names {
            let path = format!("{LOG_DIR}/{name}");
            if let Some(number) = name.strip_prefix(SEGMENT_PREFIX).and_then(|n| n.parse().ok()) {
                // Accept only the canonical name, so that no two files share a number.
                if path == segment_name(number) && number > 0 {
                    sorted.segments.push(number);
                }
            } else if let Some(number) = name.strip_prefix("spare-") {
                let half = number.strip_suffix(".tmp");
                let Ok(number) = half.unwrap_or(number).parse::<u64>() else { continue };
                sorted.next_spare = sorted.next_spare.max(number.saturating_add(1));
                let list = if half.is_some() { &mut sorted.leftovers } else { &mut sorted.spares };
                list.push(path);
            }
        }
        sorted.segments.sort_unstable();
        sorted
    }
}

pub(super) fn open_segment(
    disk: &dyn Disk,
    segment: u32,
    opening: &Opening,
) -> Result<(Arc<dyn DiskFile>, SegmentHeader), LogError> {
    let name = segment_name(segment);
    let mode = match opening.mode {
        LogMode::ReadOnly => OpenMode::Read,
        LogMode::Create | LogMode::Existing => OpenMode::Write,
    };
    let corrupt = |what: &str| LogError::Corrupt {
        segment: u64::from(segment),
        offset: 0,
        group: None,
        what: what.to_owned(),
    };
    let file = disk.open(&name, mode).map_err(LogError::io(format!("open {name}")))?;
    let len = file.len().map_err(LogError::io(format!("open {name}")))?;
    if len < SECTOR as u64 {
        return Err(corrupt("the file is too short to have a header"));
    }
    let mut bytes = [0; SECTOR];
    file.read_at(0, &mut bytes).map_err(LogError::io(format!("read {name}")))?;
    let header = match SegmentHeader::decode(&bytes) {
        Ok(header) => header,
        Err(HeaderError::Damaged) => return Err(corrupt("its header is not valid")),
        Err(HeaderError::Newer { version, features }) => {
            return Err(LogError::Newer { file: name, version, features, known: VERSION });
        }
    };
    if header.store != opening.store {
        return Err(LogError::OtherStore { file: name });
    }
    if header.segment != u64::from(segment) {
        return Err(corrupt("its header belongs to another segment"));
    }
    if header.segment_bytes != len || len > SEGMENT_BYTES_MAX {
        return Err(corrupt("the file length does not match its header"));
    }
    Ok((Arc::from(file), header))
}

/// The state recovered so far.
#[derive(Debug)]
pub(super) struct Fold<'a> {
    /// The position of each group in `builders`.
    groups: BTreeMap<GroupId, usize>,
    builders: Vec<GroupBuilder>,
    floors: &'a BTreeMap<GroupId, Index>,
    cache: Cache,
    pub(super) log_bytes: u64,
    /// An unreferenced window buffer, for reuse.
    free: BytesMut,
}

impl<'a> Fold<'a> {
    pub(super) fn new(floors: &'a BTreeMap<GroupId, Index>, cache_bytes: usize) -> Self {
        Self {
            groups: BTreeMap::new(),
            builders: Vec::new(),
            floors,
            cache: Cache::new(cache_bytes),
            log_bytes: 0,
            free: BytesMut::new(),
        }
    }

    pub(super) fn finish(
        self,
        names: Names,
        files: BTreeMap<u32, Arc<dyn DiskFile>>,
        end: Option<End>,
    ) -> Result<Recovery, LogError> {
        let Self { groups, builders, cache, .. } = self;
        let mut recovery = Recovery {
            groups: BTreeMap::new(),
            recovered: BTreeMap::new(),
            files,
            cache,
            first_lsns: BTreeMap::new(),
            end,
            leftovers: names.leftovers,
            spares: names.spares,
            next_spare: names.next_spare,
            flush_latency: None,
        };
        let mut builders: Vec<_> = builders.into_iter().map(Some).collect();
        for (group, at) in groups {
            let builder = builders[at].take().expect("each group has its own builder");
            if let Some((item, loc)) = builder.ahead.front() {
                return Err(unreachable_index(group, *loc, indexes_of(item)[0]));
            }
            let (recovered, log) = builder.recovered();
            recovery.recovered.insert(group, recovered);
            recovery.groups.insert(group, log);
        }
        Ok(recovery)
    }

    /// Trims a group as a record would, and returns its index.
    pub(super) fn trim(&mut self, group: GroupId, below: Index) -> &mut GroupLog {
        let (at, reach) = (self.builder(group), self.reach());
        self.builders[at].take(Item::Record(Record::Trim { below }), Loc::NONE, reach);
        &mut self.builders[at].log
    }

    /// Drops the records that wait for a trim, because the replay ends before it.
    pub(super) fn drop_deferred(&mut self) {
        self.builders.iter_mut().for_each(|builder| builder.ahead.clear());
    }

    /// Returns an upper bound on the number of indexes that the segments can hold.
    fn reach(&self) -> u64 {
        self.log_bytes / RUN_HEADER as u64 + GAP_MAX
    }

    fn builder(&mut self, group: GroupId) -> usize {
        if let Some(&at) = self.groups.get(&group) {
            return at;
        }
        let floor = self.floors.get(&group).copied().unwrap_or(0);
        self.builders.push(GroupBuilder::new(floor));
        self.groups.insert(group, self.builders.len() - 1);
        self.builders.len() - 1
    }

    /// Drops all notes, before a head repeats them.
    fn clear_notes(&mut self) {
        for builder in &mut self.builders {
            builder.log.clear_all_notes();
            builder.ahead.retain(|(item, _)| !matches!(item, Item::Record(Record::Note { .. })));
        }
    }
}

#[derive(Debug)]
struct GroupBuilder {
    log: GroupLog,
    /// Records at or below this index are not returned.
    floor: Index,
    /// Entries in log order. Void ones are dropped periodically.
    entries: Vec<Entry>,
    /// Whether entries came in index order, one per index, and only trims voided any. While this is
    /// true, `locs` is not needed.
    in_order: bool,
    /// The location of each entry, once `in_order` is false.
    locs: Vec<Loc>,
    decided: Vec<(Loc, (Index, Tag, Bytes))>,
    /// Deferred records, starting with the first whose index is out of reach. The entries before it
    /// were in released segments, and a later trim or cut accounts for the gap.
    ahead: VecDeque<(Item, Loc)>,
}

impl GroupBuilder {
    fn new(floor: Index) -> Self {
        Self {
            log: GroupLog::new(),
            floor,
            entries: Vec::new(),
            in_order: true,
            locs: Vec::new(),
            decided: Vec::new(),
            ahead: VecDeque::new(),
        }
    }

    /// Whether `index` is so far above the first index that slots for the gap could exhaust memory.
    fn is_out_of_reach(&self, index: Index, reach: u64) -> bool {
        index > self.log.first().saturating_add(reach)
    }

    /// Applies the next record, or defers it until a trim brings its index within reach.
    fn take(&mut self, item: Item, loc: Loc, reach: u64) {
        let waits = match &item {
            Item::Record(Record::Reset { .. }) => {
                self.ahead.clear();
                false
            }
            // These have the same effect before and after the deferred records.
            Item::Record(Record::Trim { .. } | Record::State(_)) | Item::Head { .. } => false,
            Item::Record(Record::Cut { from }) => {
                self.cut_ahead(*from);
                !self.ahead.is_empty()
            }
            Item::Record(_) | Item::Renew { .. } => {
                let is_ahead = |index| self.is_out_of_reach(index, reach);
                !self.ahead.is_empty() || slot_of(&item).is_some_and(is_ahead)
            }
        };
        if waits {
            self.ahead.push_back((item, loc));
        } else {
            self.add(item, loc);
        }
        while let Some((item, _)) = self.ahead.front() {
            let index = slot_of(item);
            if index.is_some_and(|index| self.is_out_of_reach(index, reach)) {
                break;
            }
            let (item, loc) = self.ahead.pop_front().expect("the queue is not empty");
            if index.is_none_or(|index| index >= self.log.first()) {
                self.add(item, loc);
            }
        }
    }

    /// Applies a cut to the deferred entries, since a trim might never bring them within reach.
    fn cut_ahead(&mut self, from: Index) {
        let Self { log, ahead, .. } = self;
        let decided = ahead.iter().filter_map(|(item, _)| match item {
            Item::Record(Record::Decide { index, .. }) => Some(*index),
            _ => None,
        });
        let decided: BTreeSet<Index> = decided.collect();
        ahead.retain(|(item, _)| match item {
            Item::Record(Record::Put(Entry { index, .. })) => {
                *index < from || decided.contains(index) || log.is_decided(*index)
            }
            _ => true,
        });
    }

    fn add(&mut self, item: Item, loc: Loc) {
        let in_order = match &item {
            Item::Record(Record::Put(entry)) => entry.index >= self.log.end(),
            Item::Record(Record::Cut { .. }) | Item::Renew { .. } => false,
            Item::Record(Record::Decide { index, tag, .. }) => self.log.is_only(*index, tag),
            Item::Record(
                Record::State(_) | Record::Note { .. } | Record::Reset { .. } | Record::Trim { .. },
            )
            | Item::Head { .. } => true,
        };
        if self.in_order && !in_order {
            self.track_locs();
        }
        self.log.apply_item(&item, loc);
        match item {
            Item::Record(Record::Put(entry)) if entry.index > self.floor => {
                self.entries.push(entry);
                if !self.in_order {
                    self.locs.push(loc);
                }
            }
            Item::Record(Record::Decide { index, tag, proof }) if index > self.floor => {
                self.decided.push((loc, (index, tag, proof)));
            }
            Item::Record(Record::Reset { .. }) => {
                self.entries.clear();
                self.locs.clear();
                self.decided.clear();
                return;
            }
            _ => return,
        }
        let found = self.entries.len() + self.decided.len();
        if found.is_multiple_of(4096) && found as u64 > 4096 + 2 * self.log.live() {
            self.drop_void();
        }
    }

    /// Starts tracking locations, because records other than trims may now void entries.
    fn track_locs(&mut self) {
        self.drop_void();
        let loc_of = |entry: &Entry| self.log.first_loc(entry.index).expect("the entry is live");
        self.locs = self.entries.iter().map(loc_of).collect();
        self.in_order = false;
    }

    fn drop_void(&mut self) {
        let Self { log, entries, in_order, locs, decided, .. } = self;
        let void = |(entry, loc): (&Entry, &Loc)| !log.has(entry.index, *loc);
        if *in_order {
            let trimmed = entries.partition_point(|entry| entry.index < log.first());
            entries.drain(..trimmed);
        } else if entries.iter().zip(&*locs).any(void) {
            let both = std::mem::take(entries).into_iter().zip(std::mem::take(locs));
            (*entries, *locs) = both.filter(|(e, loc)| log.has(e.index, *loc)).unzip();
        }
        decided.retain(|(loc, (index, ..))| log.decides(*index, *loc));
    }

    fn recovered(mut self) -> (Recovered, GroupLog) {
        self.drop_void();
        let Self { log, floor, mut entries, locs, mut decided, .. } = self;
        // Only competing candidates and copied records are out of order. Most logs have neither.
        if !entries.is_sorted_by(|a, b| a.index < b.index) {
            let mut both: Vec<(Loc, Entry)> = locs.into_iter().zip(entries).collect();
            both.sort_by_cached_key(|(loc, entry)| (entry.index, log.ordinal(entry.index, *loc)));
            entries = both.into_iter().map(|(_, entry)| entry).collect();
        }
        decided.sort_by_key(|(_, (index, ..))| *index);
        let notes = log.notes().filter(|(index, _)| *index > floor);
        let recovered = Recovered {
            first: log.first(),
            reset: log.reset(),
            entries,
            decided: decided.into_iter().map(|(_, decided)| decided).collect(),
            state: log.state().cloned(),
            notes: notes.map(|(index, note)| (index, note.clone())).collect(),
        };
        (recovered, log)
    }
}

/// The scan of a segment.
#[derive(Debug)]
pub(super) struct Scan<'a> {
    pub(super) segment: u32,
    pub(super) header: &'a SegmentHeader,
    pub(super) seed: u32,
}

const WRONG_CHECKSUM: &str = "the checksum of a block is wrong";

#[derive(Debug)]
struct Scanned {
    end: End,
    /// Why the block at the end is not valid.
    why: &'static str,
}

impl Scan<'_> {
    fn corrupt(&self, offset: u64, group: Option<GroupId>, what: impl Into<String>) -> LogError {
        LogError::Corrupt { segment: u64::from(self.segment), offset, group, what: what.into() }
    }

    /// Replays blocks into the recovered state, stopping at the first invalid block.
    fn fold(
        &self,
        file: &dyn DiskFile,
        is_first: bool,
        before: Option<&End>,
        fold: &mut Fold<'_>,
    ) -> Result<Scanned, LogError> {
        let mut window = Window::new(self, file);
        let mut end = End {
            segment: self.segment,
            segment_bytes: self.header.segment_bytes,
            offset: SECTOR as u64,
            next_lsn: self.header.first_lsn,
            chain: self.header.chain,
            last_block: SECTOR as u64,
            oldest: before.map_or_else(|| u64::from(self.segment), |before| before.oldest),
            closed: before.is_some_and(|before| before.closed),
        };
        let why = loop {
            let (header, payload) = match window.block(end.offset, fold)? {
                Ok(block) => block,
                Err(why) => break why,
            };
            if header.lsn != end.next_lsn || header.chain != end.chain {
                break "the block is out of order";
            }
            if !check_runs(self.seed, &header, &payload) {
                break WRONG_CHECKSUM;
            }
            let at_start = end.offset == SECTOR as u64;
            if (header.kind == BlockKind::Head) != at_start {
                return Err(self.corrupt(
                    end.offset,
                    None,
                    "the head block is missing or misplaced",
                ));
            }
            self.records(&header, &payload, is_first, fold)?;
            end.last_block = end.offset;
            end.offset += header.block_bytes();
            end.next_lsn += 1;
            end.chain = header.crc;
            end.oldest = header.oldest;
            end.closed = header.kind == BlockKind::Close;
            window.valid_to(end.offset);
        };
        window.flush(fold);
        if is_first && end.offset == SECTOR as u64 && self.segment > 1 {
            return Err(self.corrupt(
                end.offset,
                None,
                "the head of the oldest segment is missing",
            ));
        }
        Ok(Scanned { end, why })
    }

    /// Replays a verified block. `is_first` says that no head precedes it.
    pub(super) fn records(
        &self,
        header: &BlockHeader,
        payload: &Bytes,
        is_first: bool,
        fold: &mut Fold<'_>,
    ) -> Result<(), LogError> {
        // A later head repeats known group state, so only its notes matter. It has all notes or
        // none. If it has them, it may be the only copy: their segments may be released, and
        // earlier heads may lack them.
        let only_notes = header.kind == BlockKind::Head && !is_first;
        if only_notes && has_notes(payload) {
            fold.clear_notes();
        }
        let reach = fold.reach();
        let mut at = 0;
        let mut count = 0;
        let mut last: Option<(GroupId, usize)> = None;
        while at < payload.len() {
            let run = u64::from(header.offset) + (BLOCK_HEADER + at) as u64;
            let len = run_len(payload[at..at + RUN_HEADER].try_into().expect("a checked run"));
            at += RUN_HEADER;
            let mut records = Records::new(payload.slice(at..at + len), 0);
            loop {
                let seen = records.peek();
                let group = match seen {
                    Some((_, seen)) => seen.group,
                    None => match records.next() {
                        None => break,
                        Some(Err(what)) => return Err(self.corrupt(run, None, what)),
                        Some(Ok(_)) => unreachable!("a decodable record has a header"),
                    },
                };
                count += 1;
                let builder = match last {
                    Some((known, at)) if known == group => at,
                    _ => fold.builder(group),
                };
                last = Some((group, builder));
                let builder = &mut fold.builders[builder];
                // Skip decoding entries that are not returned.
                if let Some((record_offset, RecordHeader { put: Some((index, tag)), bytes, .. })) =
                    seen
                    && index <= builder.floor
                    && (!builder.in_order || index >= builder.log.end())
                    && builder.ahead.is_empty()
                    && !builder.is_out_of_reach(index, reach)
                {
                    let loc = Loc { segment: self.segment, run: run as u32, at: record_offset };
                    builder.log.put(index, &tag, loc, bytes);
                    records.skip_peeked();
                    continue;
                }
                let (record_offset, _, item) = match records.next() {
                    Some(Ok(found)) => found,
                    Some(Err(what)) => return Err(self.corrupt(run, None, what)),
                    None => unreachable!("`peek` returned a record"),
                };
                let loc = Loc { segment: self.segment, run: run as u32, at: record_offset };
                if let Some(index) = indexes_of(&item).into_iter().find(|index| *index > INDEX_MAX)
                {
                    return Err(unreachable_index(group, loc, index));
                }
                if only_notes && !matches!(item, Item::Record(Record::Note { .. })) {
                    continue;
                }
                let log = &builder.log;
                if let Item::Head { first, .. } = item
                    && (log.live() > 0 || log.first() > 1 || first == 0)
                {
                    let what = "a group's head record has index 0 or follows its other records";
                    return Err(self.corrupt(run, Some(group), what));
                }
                builder.take(item, loc, reach);
            }
            at += len;
        }
        if count != header.records {
            return Err(self.corrupt(
                u64::from(header.offset),
                None,
                "a block has the wrong record count",
            ));
        }
        Ok(())
    }

    /// Checks that this segment ends exactly where the next one begins.
    fn check_next(&self, found: &Scanned, next: &SegmentHeader) -> Result<(), LogError> {
        planted!(DamageIsTornTail, return Ok(()));
        if found.end.next_lsn == next.first_lsn && found.end.chain == next.chain {
            return Ok(());
        }
        let what = format!(
            "{}, but blocks up to {} follow in later segments",
            found.why,
            next.first_lsn.saturating_sub(1)
        );
        Err(self.corrupt(found.end.offset, None, what))
    }

    /// Checks that the invalid block at the end of the newest segment can be a torn write.
    fn check_tail(
        &self,
        file: &dyn DiskFile,
        found: &Scanned,
        opening: &Opening,
    ) -> Result<(), LogError> {
        let end = &found.end;
        planted!(DamageIsTornTail, return Ok(()));
        let was_durable = end.next_lsn <= opening.durable_lsn;
        planted!(TornTailIsDamage, was_durable = was_durable || found.why == WRONG_CHECKSUM);
        if was_durable {
            let what = format!(
                "{}, but block {} is known to have been durable",
                found.why, opening.durable_lsn
            );
            return Err(self.corrupt(end.offset, None, what));
        }
        let mut offset = end.offset;
        let mut bytes = vec![0; WINDOW_BYTES as usize];
        while offset < end.segment_bytes {
            let now = (end.segment_bytes - offset).min(WINDOW_BYTES) as usize;
            file.read_at(offset, &mut bytes[..now])
                .map_err(LogError::io(format!("read segment {}", self.segment)))?;
            for (at, sector) in (offset..).step_by(SECTOR).zip(bytes[..now].chunks(SECTOR)) {
                let header = BlockHeader::decode(self.seed, at, sector);
                if let Some(header) = header.filter(|header| header.lsn > end.next_lsn) {
                    let what = format!(
                        "{}, but block {}, which was written after it, is at byte {at}",
                        found.why, header.lsn
                    );
                    return Err(self.corrupt(end.offset, None, what));
                }
            }
            offset += now as u64;
        }
        Ok(())
    }
}

/// Whether a block contains notes. Its runs must already be verified.
fn has_notes(payload: &Bytes) -> bool {
    let mut at = 0;
    while at < payload.len() {
        let body = at + RUN_HEADER;
        at = body + run_len(payload[at..body].try_into().expect("a checked run"));
        let mut records = Records::new(payload.slice(body..at), 0).map_while(Result::ok);
        if records.any(|(.., item)| matches!(item, Item::Record(Record::Note { .. }))) {
            return true;
        }
    }
    false
}

/// No real log reaches this index, even with resets. The limit keeps index sums from overflowing.
const INDEX_MAX: Index = 1 << 62;

fn unreachable_index(group: GroupId, loc: Loc, index: Index) -> LogError {
    LogError::Corrupt {
        segment: u64::from(loc.segment),
        offset: u64::from(loc.run),
        group: Some(group),
        what: format!("a record has index {index}, which no log can reach"),
    }
}

/// Every index that a record names.
fn indexes_of(item: &Item) -> [Index; 2] {
    match item {
        Item::Record(Record::Put(Entry { index, .. }))
        | Item::Record(Record::Cut { from: index } | Record::Trim { below: index })
        | Item::Record(Record::Decide { index, .. } | Record::Note { index, .. })
        | Item::Record(Record::Reset { index })
        | Item::Renew { index } => [*index, 0],
        Item::Record(Record::State(_)) => [0, 0],
        Item::Head { first, reset, .. } => [*first, reset.unwrap_or(0)],
    }
}

/// The index of a record that needs a slot.
fn slot_of(item: &Item) -> Option<u64> {
    match item {
        Item::Record(Record::Put(entry)) => Some(entry.index),
        Item::Record(Record::Decide { index, .. }) => Some(*index),
        _ => None,
    }
}

/// A piece of a segment in memory; the blocks in it that are valid become part of the cache.
#[derive(Debug)]
struct Window<'a> {
    scan: &'a Scan<'a>,
    file: &'a dyn DiskFile,
    size: u64,
    from: u64,
    bytes: Bytes,
    valid_from: u64,
    valid_to: u64,
}

impl<'a> Window<'a> {
    fn new(scan: &'a Scan<'a>, file: &'a dyn DiskFile) -> Self {
        let size = scan.header.segment_bytes;
        Self { scan, file, size, from: 0, bytes: Bytes::new(), valid_from: 0, valid_to: 0 }
    }

    /// Returns the header and payload of the block at `offset`, or why there is no valid block.
    fn block(
        &mut self,
        offset: u64,
        fold: &mut Fold<'_>,
    ) -> Result<Result<(BlockHeader, Bytes), &'static str>, LogError> {
        if self.size.saturating_sub(offset) < SECTOR as u64 {
            return Ok(Err("the segment is full"));
        }
        let sector = self.get(offset, SECTOR as u64, fold)?;
        let Some(header) = BlockHeader::decode(self.scan.seed, offset, &sector) else {
            return Ok(Err("the header of a block is not valid"));
        };
        // A live slice would prevent reuse of the window's buffer.
        drop(sector);
        let bytes = header.block_bytes();
        if bytes > self.size - offset {
            return Ok(Err("a block is longer than its segment"));
        }
        let block = self.get(offset, bytes, fold)?;
        let payload = block.slice(BLOCK_HEADER..BLOCK_HEADER + header.len as usize);
        Ok(Ok((header, payload)))
    }

    fn get(&mut self, offset: u64, len: u64, fold: &mut Fold<'_>) -> Result<Bytes, LogError> {
        if offset < self.from || offset + len > self.from + self.bytes.len() as u64 {
            self.flush(fold);
            let mut bytes = std::mem::take(&mut fold.free);
            bytes.resize(len.max(WINDOW_BYTES).min(self.size - offset) as usize, 0);
            self.file
                .read_at(offset, &mut bytes)
                .map_err(LogError::io(format!("read segment {}", self.scan.segment)))?;
            self.from = offset;
            self.bytes = bytes.freeze();
            (self.valid_from, self.valid_to) = (offset, offset);
        }
        let at = (offset - self.from) as usize;
        Ok(self.bytes.slice(at..at + len as usize))
    }

    /// Everything below this offset is valid.
    fn valid_to(&mut self, offset: u64) {
        self.valid_to = offset;
    }

    /// Releases the window. If recovered entries keep its buffer alive anyway, the buffer joins the
    /// cache. Otherwise it is reused.
    fn flush(&mut self, fold: &mut Fold<'_>) {
        let bytes = match std::mem::take(&mut self.bytes).try_into_mut() {
            Ok(free) => {
                fold.free = free;
                return;
            }
            Err(held) => held,
        };
        if self.valid_to > self.valid_from {
            let (from, to) = (self.valid_from - self.from, self.valid_to - self.from);
            let bytes = bytes.slice(from as usize..to as usize);
            fold.cache.push_recovered(self.scan.segment, self.valid_from as u32, bytes);
            self.valid_from = self.valid_to;
        }
    }
}
