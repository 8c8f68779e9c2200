//! Opens a damaged log, if it can prove that it has every vote and every entry that it needs.
//!
//! ```text
//!   blocks:  1  2  x  x  5  6  7 | 8  9  10
//!                  lost          ^ the block of the coverage
//! ```
//!
//! 1. Up to the block of the [coverage](LogCoverage), the replay skips what it cannot read.
//! 2. There, the records above each checkpoint must have the recorded hash. The state of each group
//!    comes from the coverage, and the covered entries up to the damage are trimmed.
//! 3. All later blocks must be intact, and the log must end as an intact one would.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::coverage::{GroupCoverage, LogCoverage};
use super::format::{
    BLOCK_HEADER, BlockHeader, BlockKind, Item, Loc, SECTOR, SEGMENT_BYTES_MAX, SegmentHeader,
    check_runs, seed,
};
use super::paths::segment_name;
use super::recovery::{
    End, Fold, Names, Recovery, Scan, open_segment, recover, rewrite_last_block,
};
use super::shared::Damage;
use super::{Log, LogConfig, LogError, LogMode, Opening};
use crate::disk::is_lost;
use crate::set_aside::SetAside;
use crate::{Disk, DiskFile, Group, Index, OpenMode, Record};

/// A log that is intact, or can be mended. Nothing has been written to it.
#[derive(Debug)]
pub(crate) struct ExaminedLog {
    recovery: Recovery,
    opening: Opening,
    /// The first damage, and all damaged segments.
    damage: Option<(LogError, BTreeSet<u32>)>,
}

impl ExaminedLog {
    /// Reads the whole log. Fails with the first damage found, unless no needed record is lost.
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

    /// Returns the first and the last index of a group, and its last reset.
    pub(crate) fn extent(&self, group: Group) -> (Index, Index, Option<Index>) {
        let log = self.recovery.groups.get(&group);
        log.map_or((1, 0, None), |log| (log.first(), log.last(), log.reset()))
    }

    /// Sets the damaged segments aside, and describes the damage. After a crash, the next start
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
        if log.shared.state().last_damaged().is_some() {
            return Err(if log.spares.ready().1 { LogError::Full } else { error });
        }
        if !log.was_interrupted {
            log.close()?;
        }
        Ok(Some(error.finding()))
    }
}

/// Returns the log and its damaged segments, or `None` if needed records may be lost.
fn salvage(
    disk: &dyn Disk,
    config: &LogConfig,
    opening: &Opening,
    coverage: &LogCoverage,
) -> Result<Option<(Recovery, BTreeSet<u32>)>, LogError> {
    let (names, mut files) = (Names::list(disk)?, BTreeMap::new());
    let mut replay = Replay {
        fold: Fold::new(&opening.floors, 0),
        coverage,
        is_proved: false,
        end: None,
        must_reach: opening.durable_lsn.max(coverage.lsn),
        last_gap: Loc::NONE,
        // Older segments may be missing.
        damaged: names.segments.iter().take(1).map(|first| first - 1).collect(),
    };
    replay.fold.log_bytes = names.segments.len() as u64 * config.segment_bytes;
    let mut ends_whole = false;
    for &segment in &names.segments {
        let (file, header) = replay.open(disk, segment, opening)?;
        let (bytes, unreadable) = read_sectors(&*file, header.segment_bytes)
            .map_err(LogError::io(format!("read segment {segment}")))?;
        let scan = Scan { segment, header: &header, seed: seed(&opening.store, segment.into()) };
        if !replay.segment(&scan, &bytes)? {
            return Ok(None);
        }
        // A truncated file or an unreadable sector could hide a further block.
        let is_long_enough = header.first_lsn > 0 || header.segment_bytes == config.segment_bytes;
        let next_block = replay.end.as_ref().and_then(|end| match end.segment == segment {
            true => Some(end.offset),
            false => (end.segment + 1 == segment && end.next_lsn == header.first_lsn)
                .then_some(SECTOR as u64),
        });
        ends_whole = is_long_enough && next_block.is_some_and(|at| !unreadable.contains(&at));
        replay.damaged.extend(unreadable.first().map(|_| segment));
        files.insert(segment, file);
    }
    let reaches = replay.end.as_ref().is_some_and(|end| end.next_lsn > replay.must_reach);
    if !(ends_whole && reaches && replay.prove()) {
        return Ok(None);
    }
    let Replay { fold, end, damaged, .. } = replay;
    Ok(Some((fold.finish(names, files, end)?, damaged)))
}

struct Replay<'a> {
    fold: Fold<'a>,
    coverage: &'a LogCoverage,
    is_proved: bool,
    /// The end of the last valid block.
    end: Option<End>,
    /// The last block that is known to have been durable.
    must_reach: u64,
    /// The first valid block after the last lost one.
    last_gap: Loc,
    damaged: BTreeSet<u32>,
}

impl Replay<'_> {
    /// Opens a segment. If its header or its length is wrong, `first_lsn` is 0.
    fn open(
        &mut self,
        disk: &dyn Disk,
        segment: u32,
        opening: &Opening,
    ) -> Result<(Arc<dyn DiskFile>, SegmentHeader), LogError> {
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

    /// Replays each valid block of a segment. Returns `false` if the proof has failed.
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
            let is_covered = header.lsn <= self.coverage.lsn + 1;
            planted!(UncoveredBlocksSkipped, is_covered = true);
            if header.lsn <= expected || !is_covered {
                return Ok(false);
            }
            self.last_gap = Loc { segment, run: header.offset, at: 0 };
            self.damaged.insert(segment - u32::from(is_head));
        }
        if header.lsn > self.coverage.lsn && !self.prove() {
            return Ok(false);
        }
        scan.records(header, payload, self.end.is_none() && !self.is_proved, &mut self.fold)?;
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
    fn prove(&mut self) -> bool {
        if self.is_proved {
            return true;
        }
        self.is_proved = self.coverage.groups.iter().all(|(number, covered)| {
            let (group, GroupCoverage { floor, digest, first, reset, state }) =
                (Group::new(*number), covered.clone());
            let unsure = self.fold.trim(group, first).last_before(self.last_gap, floor);
            let log = self.fold.trim(group, unsure.map_or(first, |index| index + 1));
            log.apply_item(&Item::Head { first: log.first(), reset, state }, Loc::NONE);
            log.digest_above(floor) == digest
        });
        self.is_proved
    }
}

/// Reads a file, with zeros in place of unreadable sectors. Also returns the offsets of those.
fn read_sectors(file: &dyn DiskFile, len: u64) -> std::io::Result<(Bytes, BTreeSet<u64>)> {
    let (mut bytes, mut unreadable) = (vec![0; len as usize], BTreeSet::new());
    if file.read_at(0, &mut bytes).is_err() {
        for (offset, sector) in (0..).step_by(SECTOR).zip(bytes.chunks_mut(SECTOR)) {
            match file.read_at(offset, sector) {
                Err(error) if is_lost(&error) => {
                    sector.fill(0);
                    unreadable.insert(offset);
                }
                read => read?,
            }
        }
    }
    Ok((bytes.into(), unreadable))
}
