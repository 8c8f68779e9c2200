//! The log's part in a scrub: its watermark, its coverage, and the check of its segments.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::MutexGuard;
use quorate_replicator::GroupId;

use super::coverage::{GroupCoverage, LogCoverage};
use super::format::{BLOCK_HEADER, BlockHeader, SECTOR, check_runs, seed};
use super::group_log::GroupLog;
use super::recovery::open_segment;
use super::shared::Damage;
use super::{LogError, LogMode, LogReader, Opening};
use crate::set_aside::SetAside;
use crate::{Disk, DiskFile, Index};

/// About how much of a segment one step checks.
const STEP_BYTES: u64 = 256 << 10;

#[derive(Debug)]
pub(crate) struct LogScrub(LogReader);

impl LogScrub {
    /// Enables repair: from now on, the log sets corrupt segments aside instead of stopping.
    pub(crate) fn new(reader: LogReader, set_aside: SetAside) -> Self {
        reader.shared.state().damage = Some(Damage::none(set_aside));
        Self(reader)
    }

    pub(crate) fn durable_lsn(&self) -> u64 {
        self.0.durable_lsn()
    }

    pub(crate) fn segments(&self) -> Vec<u32> {
        self.0.shared.state().files.keys().copied().collect()
    }

    /// Locks the watermark, so that the log's writer does not update it meanwhile.
    pub(crate) fn lock_watermark(&self) -> MutexGuard<'_, Option<Box<dyn DiskFile>>> {
        self.0.shared.watermark.lock()
    }

    /// Stores the number of the last durable block in each of `files`.
    pub(crate) fn store_watermark(&self, files: &[Box<dyn DiskFile>]) -> io::Result<()> {
        let lock = self.lock_watermark();
        let bytes = self.0.shared.encode_watermark();
        files.iter().try_for_each(|file| file.write_at(0, &bytes))?;
        drop(lock);
        files.iter().try_for_each(|file| file.sync())
    }

    /// `floor` returns the index of a group's stored checkpoint.
    pub(crate) fn coverage(&self, floor: impl Fn(GroupId) -> Index) -> LogCoverage {
        let state = self.0.shared.state();
        let of_group = |(&group, log): (&GroupId, &GroupLog)| {
            let (floor, state) = (floor(group), log.state().cloned());
            let (digest, first, reset) = (log.digest_above(floor), log.first(), log.reset());
            (group.number(), GroupCoverage { floor, digest, first, reset, state })
        };
        LogCoverage {
            lsn: state.durable_lsn,
            groups: state.groups.iter().map(of_group).collect(),
            oldest: state.files.keys().next().copied().unwrap_or(0),
        }
    }

    pub(crate) fn take_mending_failure(&self) -> Result<(), LogError> {
        self.0.shared.take_mending_failure()
    }

    pub(crate) fn take_findings(&self) -> Vec<String> {
        self.0.shared.state().damage.iter_mut().flat_map(|it| it.unreported.drain(..)).collect()
    }

    /// Returns the last unreadable index of each group, or `None` if no segment is corrupt. Once
    /// the map is empty, the log may copy the needed records out of the corrupt segments.
    pub(crate) fn unreadable(&self) -> Option<BTreeMap<GroupId, Index>> {
        let shared = &self.0.shared;
        let segments = shared.state().damage.as_ref()?.segments.clone();
        segments.first()?;
        let (groups, mut last) =
            (Vec::from_iter(shared.state().groups.keys().copied()), BTreeMap::new());
        for (group, segment) in
            groups.iter().flat_map(|it| segments.iter().map(|segment| (*it, *segment)))
        {
            let (indexes, mut run) =
                (shared.state().groups[&group].indexes_in(segment, usize::MAX), None);
            let is_unreadable = |index: &Index| {
                let (puts, decide) = shared.state().groups[&group].records(*index);
                let mut locs = puts.into_iter().chain(decide);
                locs.any(|loc| {
                    self.0.record(group, *index, loc, &mut run).is_err_and(|it| it.is_damage())
                })
            };
            if let Some(index) = indexes.into_iter().rfind(is_unreadable) {
                last.insert(group, last.get(&group).map_or(index, |known| index.max(*known)));
            }
        }
        shared.state().damage.as_mut()?.may_copy = last.is_empty();
        Some(last)
    }

    /// Begins the check of a segment, unless it is released or its header is corrupt.
    pub(crate) fn scan(
        &self,
        disk: &dyn Disk,
        segment: u32,
    ) -> Result<Option<SegmentScan>, LogError> {
        let shared = &self.0.shared;
        let (file, end_lsn) = {
            let state = shared.state();
            let Some(file) = state.files.get(&segment) else { return Ok(None) };
            let next = state.first_lsns.get(&(segment + 1)).copied();
            (Arc::clone(file), next.unwrap_or(state.durable_lsn + 1))
        };
        file.evict_cache();
        let (store, floors) = (shared.store, BTreeMap::new());
        let opening = Opening { store, durable_lsn: 0, floors, mode: LogMode::ReadOnly };
        // The log's own handle would still read a file that was deleted or replaced.
        let opened = open_segment(disk, segment, &opening).map_err(|error| match error {
            LogError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                corrupt(segment, 0, "the file is missing")
            }
            LogError::OtherStore { .. } => corrupt(segment, 0, "the file belongs to another store"),
            error => error,
        });
        Ok(self.note(segment, opened)?.map(|(file, header)| SegmentScan {
            segment,
            file,
            len: header.segment_bytes,
            seed: seed(&store, segment.into()),
            offset: SECTOR as u64,
            next: (header.first_lsn, header.chain),
            end_lsn,
        }))
    }

    /// Checks some blocks, and returns whether more remain.
    pub(crate) fn step(&self, scan: &mut SegmentScan) -> Result<bool, LogError> {
        Ok(self.note(scan.segment, scan.step())? == Some(true))
    }

    fn note<T>(&self, segment: u32, read: Result<T, LogError>) -> Result<Option<T>, LogError> {
        match read {
            Err(error) if error.is_damage() => {
                self.0.shared.found(segment, &error);
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

/// A running check of one segment. It covers the blocks that existed when the check began.
#[derive(Debug)]
pub(crate) struct SegmentScan {
    segment: u32,
    file: Arc<dyn DiskFile>,
    len: u64,
    seed: u32,
    offset: u64,
    /// The number and the chain of the block at `offset`.
    next: (u64, u32),
    end_lsn: u64,
}

impl SegmentScan {
    fn step(&mut self) -> Result<bool, LogError> {
        let (until, mut bytes) = (self.offset + STEP_BYTES, Vec::new());
        while self.next.0 < self.end_lsn && self.offset < until {
            let damaged = |what| corrupt(self.segment, self.offset, what);
            let failed = |error| LogError::io(format!("read segment {}", self.segment))(error);
            bytes.resize(SECTOR, 0);
            self.file.read_at(self.offset, &mut bytes).map_err(failed)?;
            let header = BlockHeader::decode(self.seed, self.offset, &bytes)
                .filter(|it| (it.lsn, it.chain) == self.next && it.block_bytes() <= self.len)
                .ok_or_else(|| damaged("the header of a block is not valid"))?;
            bytes.resize(header.block_bytes() as usize, 0);
            self.file.read_at(self.offset + SECTOR as u64, &mut bytes[SECTOR..]).map_err(failed)?;
            if !check_runs(self.seed, &header, &bytes[BLOCK_HEADER..][..header.len as usize]) {
                return Err(damaged("the checksum of a block is wrong"));
            }
            self.offset += header.block_bytes();
            self.next = (header.lsn + 1, header.crc);
        }
        Ok(self.next.0 < self.end_lsn)
    }
}

fn corrupt(segment: u32, offset: u64, what: &str) -> LogError {
    LogError::Corrupt { segment: segment.into(), offset, group: None, what: what.into() }
}
