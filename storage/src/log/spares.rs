//! Preallocated segments.
//!
//! A new segment is filled with zeros and synced, so that commits change no file system metadata.
//! Filling runs in slices alongside commits, and is the only step that fails on a full disk. The
//! remaining spares then form a reserve for votes and trims, while proposals are refused.
//! A lack of file descriptors usually passes soon, so the log uses its spares up before it refuses.
//!
//! A checkpoint frees many segments at once, and a busy log soon needs as many again. Freed
//! segments thus stay as *surplus* spares while the disk has ample space and the log uses them.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::paths::{LOG_DIR, spare_name, temporary_name};
use super::shared::Shared;
use super::{LogConfig, LogError};
use crate::disk::{is_exhausted, lacks_descriptors, open_if_exists, remove_if_exists};
use crate::{Disk, DiskFile, OpenMode};

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// Space is low when fewer segments than this would fit beside the spares: one for the log that is
/// written until a trim takes effect, and one for the checkpoint that the trim needs.
const HEADROOM_SEGMENTS: u64 = 2;

/// The log keeps surplus spares only while the free space is this many times their size.
const FREE_PER_SURPLUS: u64 = 4;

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
    shared: Arc<Shared>,
    segment_bytes: u64,
    fill_bytes: usize,
    wanted: usize,
    /// Held while a slice is filled.
    pub(super) preparing: Arc<Mutex<Option<Preparing>>>,
    /// Held for a moment, so that a commit never waits for a slice.
    list: Arc<Mutex<List>>,
}

#[derive(Debug)]
struct List {
    /// Synced files, either zero-filled or recycled.
    ready: Vec<Spare>,
    /// Set when another spare cannot be made. Cleared only when all wanted spares are ready,
    /// because a partial one is useless.
    is_short: bool,
    /// The cause of the last shortage. It outlasts that, because callers see a full log for longer.
    cause: Shortage,
    next: u64,
    /// The fewest spares that were ready since the last call of `remove_unused`.
    fewest: usize,
}

/// Why the log cannot make another spare. If both apply, the greater one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Shortage {
    Descriptors,
    Space,
}

impl List {
    fn add(&mut self, spare: Spare, wanted: usize) {
        self.ready.push(spare);
        self.is_short &= self.ready.len() < wanted;
    }

    fn run_short(&mut self, cause: Shortage) {
        self.cause = if self.is_short { self.cause.max(cause) } else { cause };
        self.is_short = true;
    }

    /// Whether the remaining room is only for votes and trims.
    fn is_full(&self) -> bool {
        self.is_short && (self.cause == Shortage::Space || self.ready.is_empty())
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
        Self {
            disk,
            shared,
            segment_bytes: config.segment_bytes,
            fill_bytes: config.fill_bytes,
            wanted: config.spares,
            preparing: Arc::default(),
            list: Arc::new(Mutex::new(List {
                ready,
                is_short: false,
                cause: Shortage::Space,
                next,
                fewest: 0,
            })),
        }
    }

    fn list(&self) -> MutexGuard<'_, List> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many are ready, and whether the log is full.
    pub(super) fn ready(&self) -> (usize, bool) {
        let list = self.list();
        (list.ready.len(), list.is_full())
    }

    /// Whether a wanted spare cannot be made.
    pub(super) fn is_short(&self) -> bool {
        self.list().is_short
    }

    /// Whether the present or last shortage is one of descriptors.
    pub(super) fn lacks_descriptors(&self) -> bool {
        self.list().cause == Shortage::Descriptors
    }

    /// Whether fewer are ready than there should be.
    pub(super) fn wants_more(&self) -> bool {
        self.list().ready.len() < self.wanted
    }

    /// Whether the disk is nearly full once all spares exist; `false` if its free space is unknown.
    pub(super) fn is_space_low(&self) -> bool {
        self.lacks_room(HEADROOM_SEGMENTS)
    }

    /// Whether the disk reports too little space for the missing spares and `more` segments.
    fn lacks_room(&self, more: u64) -> bool {
        let missing = self.wanted.saturating_sub(self.ready().0) as u64;
        let needed = missing.saturating_add(more).saturating_mul(self.segment_bytes);
        self.disk.free_bytes().is_some_and(|free| free < needed)
    }

    /// Marks the disk as full if it reports too little space for the missing spares. Filling them
    /// would find that out too, but only after a while.
    pub(super) fn check_space(&self) {
        if self.lacks_room(0) {
            self.list().run_short(Shortage::Space);
        }
    }

    /// Takes a spare, and creates one if none is ready.
    ///
    /// Returns [`LogError::Full`] if there is no space for one; that is not a fault.
    pub(super) fn take(&self) -> Result<Spare, LogError> {
        loop {
            {
                let mut list = self.list();
                if let Some(spare) = list.ready.pop() {
                    list.fewest = list.fewest.min(list.ready.len());
                    drop(list);
                    if self.is_whole(&spare) {
                        return Ok(spare);
                    }
                    // The next start removes it, if it exists.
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
        Ok(self.fill(self.fill_bytes, self.wanted)? && self.wants_more())
    }

    /// Fills up to `bytes` unless `wanted` spares are ready. Returns `false` at a [`Shortage`].
    fn fill(&self, bytes: usize, wanted: usize) -> Result<bool, LogError> {
        let mut preparing = self.preparing.lock().unwrap_or_else(PoisonError::into_inner);
        // Another thread may just have made one.
        if self.list().ready.len() >= wanted {
            return Ok(true);
        }
        match self.try_fill(&mut preparing, bytes) {
            Ok(()) => Ok(true),
            Err((_, error)) if is_exhausted(&error) => {
                let cause =
                    if lacks_descriptors(&error) { Shortage::Descriptors } else { Shortage::Space };
                let mut list = self.list();
                if list.ready.len() < self.wanted {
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
        self.remove(&name)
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
        }
        // Each slice is synced, so that the last sync does not keep the disk busy for long.
        preparing.file.sync().map_err(failed)?;
        if preparing.filled == self.segment_bytes {
            let failed = |error| ("rename a spare segment", error);
            let name = spare_name(preparing.number);
            self.disk.rename(&preparing.name, &name).map_err(failed)?;
            preparing.name.clone_from(&name);
            self.disk.sync_dir(LOG_DIR).map_err(failed)?;
            self.list().add(Spare { name, file: Arc::clone(&preparing.file) }, self.wanted);
            *slot = None;
        }
        Ok(())
    }

    fn next_number(&self) -> u64 {
        let mut list = self.list();
        list.next += 1;
        list.next - 1
    }

    /// Keeps a released segment as a spare if there is a use for it, or removes it.
    pub(super) fn recycle(&self, old: Spare) -> Result<(), LogError> {
        if !self.is_whole(&old) || !(self.wants_more() || self.has_room_for_surplus()) {
            return self.remove(&old.name);
        }
        let name = spare_name(self.next_number());
        self.disk
            .rename(&old.name, &name)
            .and_then(|()| self.disk.sync_dir(LOG_DIR))
            .map_err(|error| self.fault("recycle a segment", &error))?;
        self.list().add(Spare { name, ..old }, self.wanted);
        Ok(())
    }

    pub(super) fn has_room_for_surplus(&self) -> bool {
        let segments = FREE_PER_SURPLUS * (self.ready().0 as u64 + HEADROOM_SEGMENTS);
        self.disk.free_bytes().is_some_and(|free| free / self.segment_bytes >= segments)
    }

    /// Removes the surplus that the log has not needed since the last call, or all of it if the
    /// disk has filled up.
    pub(super) fn remove_unused(&self) -> Result<(), LogError> {
        if !self.wants_more() {
            // A freed segment may have taken the place of the spare that was being filled.
            let mut preparing = self.preparing.lock().unwrap_or_else(PoisonError::into_inner);
            self.remove_unfinished(&mut preparing)?;
        }
        let has_room = self.has_room_for_surplus();
        let unused: Vec<_> = {
            let mut list = self.list();
            let idle = if has_room { list.fewest } else { list.ready.len() };
            let unused = list.ready.drain(..idle.saturating_sub(self.wanted)).collect();
            list.fewest = list.ready.len();
            unused
        };
        unused.into_iter().try_for_each(|spare| self.remove(&spare.name))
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

    use super::*;
    use crate::{Body, Entry, Group, Log, LogMode, Opening, Record, SimDisk, Tag};

    fn open(disk: &SimDisk) -> Log {
        let floors = Default::default();
        let opening = Opening { store: [7; 16], durable_lsn: 0, floors, mode: LogMode::Create };
        Log::open(Arc::new(disk.clone()), LogConfig::small(), &opening).unwrap().0
    }

    /// Fills `count` segments, and then trims the whole log.
    fn fill_and_trim(log: &mut Log, count: u32) {
        let (group, end) = (Group::new(0), log.active.segment + count);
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
        let files = || disk.list(LOG_DIR).unwrap().len();
        let after = |log: &mut Log, segments| {
            fill_and_trim(log, segments);
            log.spares.remove_unused().unwrap();
            files()
        };
        // One segment is active, and two spares are always kept.
        assert_eq!([10, 10, 4, 0].map(|segments| after(&mut log, segments)), [13, 13, 7, 3]);

        fill_and_trim(&mut log, 10);
        let before = log.spares.list().next;
        fill_and_trim(&mut log, 10);
        assert_eq!(log.spares.list().next - before, 10, "ten are renamed, and none is created");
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
    fn surplus_needs_ample_space() {
        let disk = SimDisk::new(1);
        let mut log = open(&disk);
        fill_and_trim(&mut log, 10);
        disk.set_capacity(Some(2 * disk.used()));
        log.spares.remove_unused().unwrap();
        assert_eq!(log.spares.ready(), (2, false));
        fill_and_trim(&mut log, 10);
        assert_eq!(log.spares.ready(), (2, false));
    }
}
