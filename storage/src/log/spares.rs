//! Preallocated segments.
//!
//! A new segment is filled with zeros and synced, so that commits change no file system metadata.
//! Filling runs in slices alongside commits, and is the only step that fails on a full disk. The
//! remaining spares then form a reserve for votes and trims, while proposals are refused.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::paths::{LOG_DIR, spare_name, temporary_name};
use super::shared::Shared;
use super::{LogConfig, LogError};
use crate::disk::is_exhausted;
use crate::{Disk, DiskFile, OpenMode};

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// Space is low when fewer segments than this would fit beside the spares: one for the log that is
/// written until a trim takes effect, and one for the checkpoint that the trim needs.
const HEADROOM_SEGMENTS: u64 = 2;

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
    /// Set when the disk has no space for another spare. Cleared only when all wanted spares are
    /// ready, because a partial one is useless.
    full: bool,
    next: u64,
}

impl List {
    fn add(&mut self, spare: Spare, wanted: usize) {
        self.ready.push(spare);
        self.full &= self.ready.len() < wanted;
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
            list: Arc::new(Mutex::new(List { ready, full: false, next })),
        }
    }

    fn list(&self) -> MutexGuard<'_, List> {
        self.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many are ready, and whether the disk had no room for another.
    pub(super) fn ready(&self) -> (usize, bool) {
        let list = self.list();
        (list.ready.len(), list.full)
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
            self.list().full = true;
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
                    return Ok(spare);
                }
                // Leave retries to the filler, which backs off. Filling the disk on every call
                // would starve the operations that can free space.
                if list.full {
                    return Err(LogError::Full);
                }
            }
            if !self.fill(self.segment_bytes as usize, 1)? {
                return Err(LogError::Full);
            }
        }
    }

    /// Fills one slice of a spare. Returns whether more work remains.
    pub(super) fn prepare(&self) -> Result<bool, LogError> {
        Ok(self.fill(self.fill_bytes, self.wanted)? && self.wants_more())
    }

    /// Fills up to `bytes` unless `wanted` spares are ready. Returns `false` if the disk is full.
    fn fill(&self, bytes: usize, wanted: usize) -> Result<bool, LogError> {
        let mut preparing = self.preparing.lock().unwrap_or_else(PoisonError::into_inner);
        // Another thread may just have made one.
        if self.list().ready.len() >= wanted {
            return Ok(true);
        }
        match self.try_fill(&mut preparing, bytes) {
            Ok(()) => Ok(true),
            Err((_, error)) if is_exhausted(&error) => {
                let mut list = self.list();
                list.full = list.ready.len() < self.wanted;
                drop(list);
                // Remove the unfinished file, so that other users of the disk can make progress.
                if let Some(Preparing { name, file, .. }) = preparing.take() {
                    drop(file);
                    self.remove(&name)?;
                }
                Ok(false)
            }
            Err((what, error)) => Err(self.fault(what, &error)),
        }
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

    /// Keeps a released segment as a spare if one is wanted and its size matches, or removes it.
    pub(super) fn recycle(&self, old: Spare) -> Result<(), LogError> {
        let len = old
            .file
            .len()
            .map_err(|error| self.fault("read the size of an old segment", &error))?;
        if !self.wants_more() || len != self.segment_bytes {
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

    /// Removes a file durably.
    pub(super) fn remove(&self, name: &str) -> Result<(), LogError> {
        self.disk
            .remove(name)
            .and_then(|()| self.disk.sync_dir(LOG_DIR))
            .map_err(|error| self.fault("remove an old segment", &error))
    }
}
