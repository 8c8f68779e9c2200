//! Opens a corrupt log, if it can prove that it has every vote and every entry that it needs.
//!
//! ```text
//!   blocks:  1  2  x  x  5  6  7 | 8  9  10
//!                  lost          ^ the block of the coverage
//! ```
//!
//! 1. Up to the block of the [coverage](LogCoverage), the replay skips what it cannot read.
//! 2. There, the records above each checkpoint must have the recorded hash. The state of each group
//!    comes from the coverage, and the covered entries up to the corruption are trimmed.
//! 3. All later blocks must be intact, and the log must end as an intact one would.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{GroupId, planted};

use super::coverage::{GroupCoverage, LogCoverage};
use super::format::{
    BLOCK_HEADER, BlockHeader, BlockKind, Item, Loc, SECTOR, SEGMENT_BYTES_MAX, SegmentHeader,
    check_runs, seed,
};
use super::group_log::GroupLog;
use super::paths::segment_name;
use super::recovery::{
    End, Fold, Names, Recovery, Scan, open_segment, recover, rewrite_last_block,
};
use super::shared::Damage;
use super::{Log, LogConfig, LogError, LogMode, Opening};
use crate::disk::read_sectors;
use crate::set_aside::SetAside;
use crate::{Disk, DiskFile, Index, OpenMode, Record, Recovered};

/// A log that is intact, or can be repaired. Nothing has been written to it.
#[derive(Debug)]
pub(crate) struct ExaminedLog {
    recovery: Recovery,
    opening: Opening,
    /// The first corruption, and all corrupt segments.
    damage: Option<(LogError, BTreeSet<u32>)>,
}

impl ExaminedLog {
    /// Reads the whole log. Fails with the first corruption found, unless no needed record is lost.
    pub(crate) fn new(
        disk: &dyn Disk,
        config: &LogConfig,
        mut opening: Opening,
        coverage: &LogCoverage,
    ) -> Result<Self, LogError> {
        let error = match recover(disk, config, &opening) {
            Err(error) if error.is_damage() => error,
            intact => return Ok(Self { recovery: intact?, opening, damage: None }),
        };
        opening.mode = LogMode::Existing;
        match salvage(disk, config, &opening, coverage)? {
            Some((recovery, segments)) => {
                Ok(Self { recovery, opening, damage: Some((error, segments)) })
            }
            None => Err(error),
        }
    }

    /// Returns the number of the last intact block.
    pub(crate) fn durable_lsn(&self) -> u64 {
        self.recovery.end.as_ref().map_or(0, |end| end.next_lsn - 1)
    }

    /// Returns the last index of a group, and its records above the floor. Call this once.
    pub(crate) fn take(&mut self, group: GroupId) -> (Index, Recovered) {
        let last = self.recovery.groups.get(&group).map_or(0, GroupLog::last);
        (last, self.recovery.recovered.remove(&group).unwrap_or_default())
    }

    /// Sets the corrupt segments aside, and describes the corruption. After a crash, the next start
    /// repeats this.
    pub(crate) fn mend(
        self,
        disk: Arc<dyn Disk>,
        config: LogConfig,
        set_aside: SetAside,
    ) -> Result<Option<String>, LogError> {
        let Self { recovery, opening, damage: Some((error, segments)) } = self else {
            return Ok(None);
        };
        let end = recovery.end.as_ref().expect("a salvaged log has a block");
        rewrite_last_block(&*disk, &*recovery.files[&end.segment], end)
            .map_err(LogError::io("make its last block durable"))?;
        let firsts = Vec::from_iter(recovery.groups.iter().map(|(group, it)| (*group, it.first())));
        let (mut log, _) = Log::resume(disk, config, &opening, recovery)?;
        log.has_unwritten_trims = true;
        log.begin_segment()?;
        for (group, below) in firsts {
            log.submit(group, vec![(0, true, Record::Trim { below })])?;
        }
        while log.has_pending() {
            log.commit()?;
        }
        log.has_unwritten_trims = false;
        log.shared.state().damage =
            Some(Damage { segments, may_copy: true, ..Damage::none(set_aside) });
        while log.maintain_segments()? {}
        log.shared.take_mending_failure()?;
        if log.shared.state().last_damaged().is_some() {
            return Err(if log.spares.ready().1 { LogError::Full } else { error });
        }
        if !log.was_interrupted {
            log.close()?;
        }
        Ok(Some(error.finding()))
    }
}

/// Returns the log and its corrupt segments, or `None` if needed records may be lost.
fn salvage(
    disk: &dyn Disk,
    config: &LogConfig,
    opening: &Opening,
    coverage: &LogCoverage,
) -> Result<Option<(Recovery, BTreeSet<u32>)>, LogError> {
    let mut replay = Replay::new(opening, Skip::Covered(coverage));
    if !(replay.run(disk, config)? && replay.prove()) {
        return Ok(None);
    }
    let damaged = std::mem::take(&mut replay.damaged);
    Ok(Some((replay.finish()?, damaged)))
}

/// The gaps that a replay skips. A gap is a run of lost blocks.
#[derive(Clone, Copy)]
pub(super) enum Skip<'a> {
    /// Those up to the block of the coverage.
    Covered(&'a LogCoverage),
    /// This many, from the start of the log on.
    First(usize),
}

/// A replay of the valid blocks of a corrupt log.
pub(super) struct Replay<'a> {
    pub(super) fold: Fold<'a>,
    opening: &'a Opening,
    coverage: Option<&'a LogCoverage>,
    /// How many further gaps a replay without a coverage skips.
    pub(super) skips_left: usize,
    /// The result of the proof, once the replay has reached the block of the coverage.
    is_proved: Option<bool>,
    /// The end of the last valid block.
    end: Option<End>,
    /// The last block that is known to have been durable.
    must_reach: u64,
    /// The first valid block after the last lost one.
    pub(super) last_gap: Loc,
    damaged: BTreeSet<u32>,
    names: Names,
    files: BTreeMap<u32, Arc<dyn DiskFile>>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(opening: &'a Opening, skip: Skip<'a>) -> Self {
        let (coverage, skips_left) = match skip {
            Skip::Covered(coverage) => (Some(coverage), 0),
            Skip::First(gaps) => (None, gaps),
        };
        Self {
            fold: Fold::new(&opening.floors, 0),
            opening,
            coverage,
            skips_left,
            is_proved: None,
            end: None,
            must_reach: opening.durable_lsn.max(coverage.map_or(0, |it| it.lsn)),
            last_gap: Loc::NONE,
            damaged: BTreeSet::new(),
            names: Names::default(),
            files: BTreeMap::new(),
        }
    }

    /// Replays the log up to the first gap that it may not skip. Returns
    /// whether there is none, and the log ends as an intact one would.
    pub(super) fn run(&mut self, disk: &dyn Disk, config: &LogConfig) -> Result<bool, LogError> {
        self.names = Names::list(disk)?;
        let (segments, opening) = (self.names.segments.clone(), self.opening);
        // Older segments may be missing.
        self.damaged.extend(segments.first().map(|first| first - 1));
        self.fold.log_bytes = segments.len() as u64 * config.segment_bytes;
        let mut ends_whole = false;
        for segment in segments {
            let (file, header) = self.open(disk, segment)?;
            let mut bytes = vec![0; header.segment_bytes as usize];
            let unreadable = read_sectors(&*file, 0, &mut bytes)
                .map_err(LogError::io(format!("read segment {segment}")))?;
            self.files.insert(segment, file);
            let scan =
                Scan { segment, header: &header, seed: seed(&opening.store, segment.into()) };
            if !self.segment(&scan, &bytes.into())? {
                return Ok(false);
            }
            // A truncated file or an unreadable sector could hide a further block.
            let is_long_enough =
                header.first_lsn > 0 || header.segment_bytes == config.segment_bytes;
            let next_block = self.end.as_ref().and_then(|end| match end.segment == segment {
                true => Some(end.offset),
                false => (end.segment + 1 == segment && end.next_lsn == header.first_lsn)
                    .then_some(SECTOR as u64),
            });
            ends_whole = is_long_enough && next_block.is_some_and(|at| !unreadable.contains(&at));
            self.damaged.extend(unreadable.first().map(|_| segment));
        }
        Ok(ends_whole && self.end.as_ref().is_some_and(|end| end.next_lsn > self.must_reach))
    }

    pub(super) fn finish(self) -> Result<Recovery, LogError> {
        self.fold.finish(self.names, self.files, self.end)
    }

    /// Opens a segment. If its header or its length is wrong, `first_lsn` is 0.
    fn open(
        &mut self,
        disk: &dyn Disk,
        segment: u32,
    ) -> Result<(Arc<dyn DiskFile>, SegmentHeader), LogError> {
        let opening = self.opening;
        match open_segment(disk, segment, opening) {
            Err(error) if error.is_damage() => self.damaged.insert(segment),
            opened => return opened,
        };
        let name = segment_name(segment);
        let opened = disk.open(&name, OpenMode::Write).and_then(|file| Ok((file.len()?, file)));
        let (len, file) = opened.map_err(LogError::io(format!("open {name}")))?;
        let (store, segment_bytes) = (opening.store, len.min(SEGMENT_BYTES_MAX));
        Ok((
            file.into(),
            SegmentHeader { store, segment: segment.into(), first_lsn: 0, chain: 0, segment_bytes },
        ))
    }

    /// Replays each valid block of a segment. Returns `false` at a gap that it may not skip, or
    /// if the proof has failed.
    fn segment(&mut self, scan: &Scan<'_>, bytes: &Bytes) -> Result<bool, LogError> {
        let mut offset = SECTOR;
        while offset < bytes.len() {
            let header = BlockHeader::decode(scan.seed, offset as u64, &bytes[offset..]);
            let start = offset + BLOCK_HEADER;
            offset += SECTOR;
            let Some(header) = header else { continue };
            // A block is written only after the previous one is durable.
            self.must_reach = self.must_reach.max(header.lsn.saturating_sub(1));
            let payload = bytes[start..].get(..header.len as usize);
            if let Some(payload) = payload.filter(|it| check_runs(scan.seed, &header, it)) {
                if !self.block(scan, &header, &bytes.slice_ref(payload))? {
                    return Ok(false);
                }
                offset += header.block_bytes() as usize - SECTOR;
            }
        }
        Ok(true)
    }

    fn block(
        &mut self,
        scan: &Scan<'_>,
        header: &BlockHeader,
        payload: &Bytes,
    ) -> Result<bool, LogError> {
        let (segment, is_head) = (scan.segment, header.kind == BlockKind::Head);
        let follows = self
            .end
            .as_ref()
            .is_some_and(|end| (end.next_lsn, end.chain) == (header.lsn, header.chain));
        if !follows {
            let expected = self.end.as_ref().map_or(0, |end| end.next_lsn);
            let is_start = self.end.is_none() && is_head;
            let may_skip = is_start || self.skips_left > 0;
            self.skips_left = self.skips_left.saturating_sub((!is_start).into());
            let is_covered = self.coverage.map_or(may_skip, |it| header.lsn <= it.lsn + 1);
            planted!(UncoveredBlocksSkipped, is_covered = true);
            if header.lsn <= expected || !is_covered {
                return Ok(false);
            }
            self.last_gap = Loc { segment, run: header.offset, at: 0 };
            self.damaged.insert(segment - u32::from(is_head));
        }
        if self.coverage.is_some_and(|it| header.lsn > it.lsn) && !self.prove() {
            return Ok(false);
        }
        let is_first = self.end.is_none() && self.is_proved.is_none();
        scan.records(header, payload, is_first, &mut self.fold)?;
        self.end = Some(End {
            segment,
            segment_bytes: scan.header.segment_bytes,
            offset: u64::from(header.offset) + header.block_bytes(),
            next_lsn: header.lsn + 1,
            chain: header.crc,
            last_block: header.offset.into(),
            oldest: header.oldest,
            closed: header.kind == BlockKind::Close,
        });
        Ok(true)
    }

    /// Brings each group to its state at the block of the coverage, once. Returns whether all have
    /// every record above their checkpoints.
    pub(super) fn prove(&mut self) -> bool {
        let Self { fold, coverage, is_proved, last_gap, .. } = self;
        let has_records = |(number, covered): (&u32, &GroupCoverage)| {
            let (group, GroupCoverage { floor, digest, first, reset, state }) =
                (GroupId::new(*number), covered.clone());
            let unsure = fold.trim(group, first).last_before(*last_gap, floor);
            let log = fold.trim(group, unsure.map_or(first, |index| index + 1));
            log.apply_item(&Item::Head { first: log.first(), reset, state }, Loc::NONE);
            log.digest_above(floor) == digest
        };
        let mut covered = coverage.iter().flat_map(|it| &it.groups);
        *is_proved.get_or_insert_with(|| covered.all(has_records))
    }
}
