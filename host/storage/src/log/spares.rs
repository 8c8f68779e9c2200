//! Preallocated segments.
//!
//! A new segment is filled with zeros and synced, so that commits change no file system metadata.
//! Filling runs in slices alongside commits, and is the only step that fails on a full disk. The
//! remaining spares then form a reserve for votes and trims, while proposals are refused.
//! A lack of file descriptors usually passes soon, so the log uses its spares up before it refuses.
//!
//! A checkpoint frees many segments at once, and a busy log soon needs as many again. Freed
//! segments thus stay as *surplus* spares while the [`LogLimit`] allows it and the log uses them.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::paths::{spare_name, temporary_name};
use super::shared::Shared;
use super::{LogConfig, LogError, LogLimit, LogUsage};
use crate::disk::{is_exhausted, lacks_descriptors, open_if_exists, remove_if_exists};
use crate::layout::LOG_DIR;
use crate::{Disk, DiskFile, OpenMode};

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// A preallocated segment. Its file stays open, so that it is usable at the open file limit.
#[derive(Debug)]
pub(super) struct Spare {
    pub(super) name: String,
    pub(super) file: Arc<dyn DiskFile>,
}

/// The ready spares, and the one being filled. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    pub(super) shared: Arc<Shared>,
    segment_bytes: u64,
    fill_bytes: usize,
    /// Held while a slice is filled.
    pub(super) preparing: Arc<Mutex<Option<Preparing>>>,
    /// Held for a moment, so that a commit never waits for a slice.
    list: Arc<Mutex<List>>,
}

#[derive(Debug)]
struct List {
    /// Synced files, either zero-filled or recycled.
    ready: Vec<Spare>,
    configured: usize,
    /// Set when another spare cannot be made. Cleared only when all wanted spares are ready,
    /// because a partial one is useless.
    is_short: bool,
    /// The cause of the last shortage. It outlasts that, because callers see a full log for longer.
    cause: Shortage,
    next: u64,
    /// The fewest spares that were ready since the last call of `remove_unused`.
    fewest: usize,
    /// The number of segments and ready spares, including one that is being renamed or removed.
    files: u64,
    /// The size of the spare that is being filled.
    filled: u64,
    limit: LogLimit,
    /// Whether the log may have one spare beyond its limit.
    is_lent: bool,
}

/// Why the log cannot make another spare. If several apply, the greatest one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Shortage {
    Descriptors,
    Limit,
    Space,
}

impl List {
    /// Returns how many spare segments to keep ready: the configured number, or one less if the
    /// disk is nearly full.
    fn wanted(&self) -> usize {
        self.configured.saturating_sub(self.limit.forgoes_a_spare.into())
    }

    fn wants_more(&self) -> bool {
        self.ready.len() < self.wanted()
    }

    /// Adds a spare segment that is ready for use.
    fn add(&mut self, spare: Spare) {
        self.ready.push(spare);
        // Any permission to exceed the limit of files by one spare is now used up.
        self.is_lent = false;
        // A shortage ends only when all wanted spares are ready.
        self.is_short &= self.wants_more();
    }

    fn run_short(&mut self, cause: Shortage) {
        self.cause = if self.is_short { self.cause.max(cause) } else { cause };
        self.is_short = true;
    }

    /// Whether the remaining space is only for votes and trims.
    fn is_full(&self) -> bool {
        self.is_short && (self.cause != Shortage::Descriptors || self.ready.is_empty())
    }
}

#[derive(Debug)]
pub(super) struct Preparing {
    number: u64,
    /// The current name of the file, under which it is removed if the disk is full.
    name: String,
    file: Arc<dyn DiskFile>,
    filled: u64,
}

impl Spares {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        shared: Arc<Shared>,
        config: &LogConfig,
        ready: Vec<Spare>,
        next: u64,
    ) -> Self {
        let files = (shared.state().files.len() + ready.len()) as u64;
        Self {
            disk,
            shared,
            segment_bytes: config.segment_bytes,
            fill_bytes: config.fill_bytes,
            preparing: Arc::default(),
            list: Arc::new(Mutex::new(List {
                ready,
                configured: config.spares,
                is_short: false,
                cause: Shortage::Space,
                next,
                fewest: 0,
                files,
                filled: 0,
                limit: LogLimit::default(),
                is_lent: false,
            })),
        }
    }

    /// How many are ready, and whether the log is full.
    pub(super) fn ready(&self) -> (usize, bool) {
        let list = self.list.lock();
        (list.ready.len(), list.is_full())
    }

    /// Whether a wanted spare cannot be made.
    pub(super) fn is_short(&self) -> bool {
        self.list.lock().is_short
    }

    /// Whether the present or last shortage is one of descriptors.
    pub(super) fn lacks_descriptors(&self) -> bool {
        self.list.lock().cause == Shortage::Descriptors
    }

    /// Whether fewer are ready than there should be.
    pub(super) fn wants_more(&self) -> bool {
        self.list.lock().wants_more()
    }

    pub(super) fn usage(&self) -> LogUsage {
        let segments = self.shared.state().files.len() as u64;
        let list = self.list.lock();
        LogUsage {
            bytes: list.files * self.segment_bytes + list.filled,
            segments,
            spares: list.ready.len() as u64,
            is_disk_full: list.is_short && list.cause == Shortage::Space,
        }
    }

    pub(super) fn limit(&self) -> LogLimit {
        self.list.lock().limit
    }

    pub(super) fn set_limit(&self, limit: LogLimit) {
        let mut list = self.list.lock();
        list.limit = limit;
        list.is_short &= list.wants_more();
    }

    /// Sets whether a log without a spare may exceed its limit, for a record that frees segments.
    pub(super) fn lend(&self, is_needed: bool) {
        let mut list = self.list.lock();
        list.is_lent = is_needed && list.ready.is_empty();
    }

    /// Records that `count` files no longer belong to the log.
    pub(super) fn forget(&self, count: usize) {
        self.list.lock().files -= count as u64;
    }

    /// Takes a spare, and creates one if none is ready.
    ///
    /// Returns [`LogError::Full`] if there is no space for one; that is not a fault.
    pub(super) fn take(&self) -> Result<Spare, LogError> {
        loop {
            {
                let mut list = self.list.lock();
                if let Some(spare) = list.ready.pop() {
                    list.fewest = list.fewest.min(list.ready.len());
                    drop(list);
                    if self.is_whole(&spare) {
                        return Ok(spare);
                    }
                    // The next start removes it, if it exists.
                    self.forget(1);
                    let finding = format!("{} is truncated or missing", spare.name);
                    self.shared
                        .state()
                        .damage
                        .iter_mut()
                        .for_each(|it| it.unreported.push(finding.clone()));
                    continue;
                }
                // Leave retries to the filler, which backs off. Filling the disk on every call
                // would starve the operations that can free space.
                if list.is_full() {
                    return Err(LogError::Full);
                }
            }
            if !self.fill(self.segment_bytes as usize, 1)? {
                return Err(LogError::Full);
            }
        }
    }

    /// Returns whether a spare still exists, and has the length of a segment. Its content is
    /// irrelevant.
    fn is_whole(&self, spare: &Spare) -> bool {
        !matches!(open_if_exists(&*self.disk, &spare.name, OpenMode::Read), Ok(None))
            && !spare.file.len().is_ok_and(|len| len != self.segment_bytes)
    }

    /// Fills one slice of a spare. Returns whether more work remains.
    pub(super) fn prepare(&self) -> Result<bool, LogError> {
        let wanted = self.list.lock().wanted();
        Ok(self.fill(self.fill_bytes, wanted)? && self.wants_more())
    }

    /// Fills up to `bytes` unless `wanted` spares are ready. Returns `false` at a [`Shortage`].
    fn fill(&self, bytes: usize, wanted: usize) -> Result<bool, LogError> {
        let mut preparing = self.preparing.lock();
        // Another thread may just have made one.
        let mut list = self.list.lock();
        if list.ready.len() >= wanted {
            return Ok(true);
        }
        if list.files >= list.limit.files_max && !list.is_lent {
            // The limit now explains a disk that was full before.
            (list.is_short, list.cause) = (true, Shortage::Limit);
            drop(list);
            return self.remove_unfinished(&mut preparing).map(|()| false);
        }
        drop(list);
        match self.try_fill(&mut preparing, bytes) {
            Ok(()) => Ok(true),
            Err((_, error)) if is_exhausted(&error) => {
                let cause =
                    if lacks_descriptors(&error) { Shortage::Descriptors } else { Shortage::Space };
                let mut list = self.list.lock();
                if list.wants_more() {
                    list.run_short(cause);
                }
                drop(list);
                // Remove the unfinished file, so that other users of the disk can make progress.
                self.remove_unfinished(&mut preparing)?;
                Ok(false)
            }
            Err((what, error)) => Err(self.fault(what, &error)),
        }
    }

    fn remove_unfinished(&self, slot: &mut Option<Preparing>) -> Result<(), LogError> {
        let Some(Preparing { name, file, .. }) = slot.take() else { return Ok(()) };
        drop(file);
        self.remove(&name).map(|()| self.list.lock().filled = 0)
    }

    fn fault(&self, what: &str, error: &io::Error) -> LogError {
        self.shared.fault(&format!("{what}: {error}"))
    }

    fn try_fill(
        &self,
        slot: &mut Option<Preparing>,
        bytes: usize,
    ) -> Result<(), (&'static str, io::Error)> {
        if slot.is_none() {
            let number = self.next_number();
            let name = temporary_name(number);
            let file = self
                .disk
                .open(&name, OpenMode::CreateNew)
                .map_err(|error| ("create a spare segment", error))?;
            *slot = Some(Preparing { number, name, file: Arc::from(file), filled: 0 });
        }
        let Some(preparing) = slot else { return Ok(()) };
        let failed = |error| ("fill a spare segment", error);
        let until = (preparing.filled + bytes as u64).min(self.segment_bytes);
        while preparing.filled < until {
            let now = (until - preparing.filled).min(ZEROS.len() as u64);
            preparing.file.write_at(preparing.filled, &ZEROS[..now as usize]).map_err(failed)?;
            preparing.filled += now;
            self.list.lock().filled = preparing.filled;
        }
        // Each slice is synced, so that the last sync does not keep the disk busy for long.
        preparing.file.sync().map_err(failed)?;
        if preparing.filled == self.segment_bytes {
            let failed = |error| ("rename a spare segment", error);
            let name = spare_name(preparing.number);
            self.disk.rename(&preparing.name, &name).map_err(failed)?;
            preparing.name.clone_from(&name);
            self.disk.sync_dir(LOG_DIR).map_err(failed)?;
            let mut list = self.list.lock();
            (list.files, list.filled) = (list.files + 1, 0);
            list.add(Spare { name, file: Arc::clone(&preparing.file) });
            *slot = None;
        }
        Ok(())
    }

    fn next_number(&self) -> u64 {
        let mut list = self.list.lock();
        list.next += 1;
        list.next - 1
    }

    /// Keeps a released segment as a spare if there is a use for it, or removes it.
    pub(super) fn recycle(&self, old: Spare) -> Result<(), LogError> {
        let has_use = {
            let mut list = self.list.lock();
            list.limit.files_max -= std::mem::take(&mut list.limit.lent_files);
            self.may_keep(&list, list.ready.len() + 1)
        };
        if !has_use || !self.is_whole(&old) {
            return self.discard(old);
        }
        let name = spare_name(self.next_number());
        self.disk
            .rename(&old.name, &name)
            .and_then(|()| self.disk.sync_dir(LOG_DIR))
            .map_err(|error| self.fault("recycle a segment", &error))?;
        self.list.lock().add(Spare { name, ..old });
        Ok(())
    }

    /// Whether the limit allows the present files, with this many `spares` among them.
    fn may_keep(&self, list: &List, spares: usize) -> bool {
        list.files <= list.limit.files_max
            && (spares <= list.wanted() || spares as u64 <= list.limit.spares_max)
    }

    /// Removes one spare that the limit no longer allows. Returns whether there was one.
    pub(super) fn remove_excess(&self) -> Result<bool, LogError> {
        let excess = {
            let mut list = self.list.lock();
            let ready = list.ready.len();
            let is_needed = list.limit.needs_a_spare && list.files > list.limit.files_max;
            let least = if is_needed { 1 } else { list.wanted() };
            if ready <= least || self.may_keep(&list, ready) {
                return Ok(false);
            }
            list.fewest = list.fewest.min(ready - 1);
            list.ready.remove(0)
        };
        self.discard(excess).map(|()| true)
    }

    /// Removes the surplus that the log has not needed since the last call.
    pub(super) fn remove_unused(&self) -> Result<(), LogError> {
        if !self.wants_more() {
            // A freed segment may have taken the place of the spare that was being filled.
            let mut preparing = self.preparing.lock();
            self.remove_unfinished(&mut preparing)?;
        }
        let unused: Vec<_> = {
            let mut list = self.list.lock();
            let idle = list.fewest;
            let surplus = idle.saturating_sub(list.wanted());
            let unused = list.ready.drain(..surplus).collect();
            list.fewest = list.ready.len();
            unused
        };
        unused.into_iter().try_for_each(|spare| self.discard(spare))
    }

    fn discard(&self, Spare { name, file }: Spare) -> Result<(), LogError> {
        // An open file would keep its space.
        drop(file);
        self.remove(&name).map(|()| self.forget(1))
    }

    /// Removes a file durably.
    pub(super) fn remove(&self, name: &str) -> Result<(), LogError> {
        remove_if_exists(&*self.disk, name)
            .and_then(|()| self.disk.sync_dir(LOG_DIR))
            .map_err(|error| self.fault("remove an old segment", &error))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_replicator::GroupId;

    use super::*;
    use crate::{Body, Entry, Log, LogMode, Opening, Record, SimDisk, Tag};

    fn open(disk: &SimDisk) -> Log {
        let floors = Default::default();
        let opening = Opening { store: [7; 16], durable_lsn: 0, floors, mode: LogMode::Create };
        Log::open(Arc::new(disk.clone()), LogConfig::small(), &opening).unwrap().0
    }

    /// Fills `count` segments, and then trims the whole log.
    fn fill_and_trim(log: &mut Log, count: u32) {
        let (group, end) = (GroupId::new(0), log.active.segment + count);
        loop {
            let index = log.reader().last(group) + 1;
            let (is_done, body) = (log.active.segment == end, Body::Frames(vec![7; 4000].into()));
            let record = match is_done {
                true => Record::Trim { below: index },
                false => Record::Put(Entry { index, tag: Tag([0; 32]), head: Bytes::new(), body }),
            };
            log.submit(group, vec![(log.next_lsn, true, record)]).unwrap();
            log.commit().unwrap();
            while log.maintain().unwrap() {}
            if is_done {
                return;
            }
        }
    }

    #[test]
    fn freed_segments_are_reused_until_they_go_unused() {
        let disk = SimDisk::new(1);
        let mut log = open(&disk);
        log.space().set_limit(LogLimit { spares_max: 100, ..LogLimit::default() });
        let files = || disk.list(LOG_DIR).unwrap().len();
        let after = |log: &mut Log, segments| {
            fill_and_trim(log, segments);
            log.spares.remove_unused().unwrap();
            files()
        };
        // One segment is active, and two spares are always kept.
        assert_eq!([10, 10, 4, 0].map(|segments| after(&mut log, segments)), [13, 13, 7, 3]);

        fill_and_trim(&mut log, 10);
        let before = log.spares.list.lock().next;
        fill_and_trim(&mut log, 10);
        assert_eq!(
            log.spares.list.lock().next - before,
            10,
            "ten are renamed, and none is created"
        );
    }

    #[test]
    fn unfinished_spare_is_removed_once_a_freed_segment_takes_its_place() {
        let disk = SimDisk::new(1);
        let mut log = open(&disk);
        while log.maintain().unwrap() {}
        let files = || {
            log.spares.remove_unused().unwrap();
            disk.list(LOG_DIR).unwrap().len()
        };
        let taken = log.spares.take().unwrap();
        assert!(log.spares.prepare().unwrap(), "one slice does not fill a spare");
        assert_eq!(files(), 4);
        log.spares.recycle(taken).unwrap();
        assert_eq!(files(), 3);
    }

    #[test]
    fn spares_are_a_reserve_only_if_the_disk_lacks_space() {
        for [lacks_descriptors, lacks_space] in [[true, false], [false, true], [true, true]] {
            let disk = SimDisk::new(1);
            let mut log = open(&disk);
            while log.maintain().unwrap() {}
            disk.set_capacity(lacks_space.then(|| disk.used()));
            let _first = log.spares.take().unwrap();
            if lacks_space {
                assert!(!log.spares.prepare().unwrap());
            }
            disk.set_out_of_files(lacks_descriptors);
            assert!(!log.spares.prepare().unwrap());
            assert_eq!(log.spares.ready(), (1, lacks_space));
            let _last = log.spares.take().unwrap();
            assert_eq!(log.spares.ready(), (0, true));
            assert_eq!(log.spares.lacks_descriptors(), !lacks_space);

            disk.set_capacity(None);
            disk.set_out_of_files(false);
            while log.maintain().unwrap() {}
            assert_eq!((log.spares.ready(), log.spares.is_short()), ((2, false), false));
            assert_eq!(log.spares.lacks_descriptors(), !lacks_space, "the cause stays");
        }
    }

    #[test]
    fn log_gives_back_its_surplus_and_is_full_at_its_limit() {
        let disk = SimDisk::new(1);
        let mut log = open(&disk);
        let limit = |log: &mut Log, files_max, spares_max| {
            log.space().set_limit(LogLimit { files_max, spares_max, ..LogLimit::default() });
            while log.maintain().unwrap() {}
            let usage = log.space().usage();
            assert_eq!((usage.bytes, usage.is_disk_full), (disk.used(), false));
            log.spares.ready()
        };
        limit(&mut log, 100, 100);
        fill_and_trim(&mut log, 10);
        assert_eq!(limit(&mut log, 100, 5), (5, false));
        assert_eq!(limit(&mut log, 4, 5), (3, false));
        assert_eq!(limit(&mut log, 3, 0), (2, false));
        log.begin_segment().unwrap();
        assert!(!log.spares.prepare().unwrap());
        assert_eq!(log.spares.ready(), (1, true));
        log.write_head_if_missing().unwrap();
        assert_eq!(limit(&mut log, 3, 0), (2, false), "the old segment is the new spare");
    }
}
