//! Checkpoints: the state of a group at an index, in one file.
//!
//! ```text
//!   write(meta, changed pairs) --transaction--> checkpoint/g0.redb <-- pin(): a fixed version
//!     or, if most pages change: merge --> g0.new ------^
//!                                                      |
//!   stage() ... put ... finish(digests) --> g0.stage --+ install(): rename, sync the directory
//!                                                      + recover(): the same after a crash, if
//!                                                        the log was reset to this snapshot
//! ```
//!
//! # Invariants
//!
//! 1. [`CheckpointStore::latest`] returns a complete checkpoint: its index, pairs and digests come
//!    from one transaction.
//! 2. The store writes nothing after its first failure. The next open finds the last complete
//!    checkpoint. A full disk counts as a failure only if a sync reports it.

mod backend;
mod database;
mod digest;
mod error;
mod file;
mod first_error;
mod measure;
mod meta;
mod order;
mod page_sums;
mod pin;
mod reader;
mod rewrite;
mod scrub;
mod seal;
mod shrink;
mod space;
mod stage;
mod summary;
mod tables;

use std::borrow::Borrow;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

pub use backend::FileBackend;
pub use error::CheckpointError;
pub use file::CheckpointMode;
pub use meta::CheckpointMeta;
pub use pin::Pin;
pub use reader::PairReader;
pub(crate) use scrub::{CheckpointScan, FileId, checkpoint_path};
pub use space::CheckpointSpace;
pub use stage::{Stage, Staged};
pub use summary::{Summary, Tally};
pub use tables::Changes;

use quorate_replicator::{GroupId, planted};

use crate::disk::{is_exhausted, lacks_descriptors, remove_if_exists};
use crate::{CHECKPOINT_DIR, Disk, Index, OpenMode, Recovered};
use database::Database;
use error::WRONG_PAIRS;
use file::{
    Current, Paths, check_pages, exists, open_checked, open_checkpoint, open_database, prepare,
};
use first_error::FirstError;
use order::{Change, last_by_key};
use pin::{Pins, Table};
use space::Measured;
use stage::StageFile;
use tables::{HOST, MACHINE, Resized, begin_durable, put_meta, put_pairs};

/// Smaller files are not worth compacting.
const COMPACT_BYTES_MIN: u64 = 1 << 20;

/// The maximum number of passes in one compaction.
const COMPACT_ROUNDS: usize = 4;

/// A checkpoint to write, as the changes since the previous one.
#[derive(Clone, Debug)]
pub struct CheckpointWrite {
    /// The metadata of the new checkpoint.
    pub meta: CheckpointMeta,
    /// Pairs of the state machine.
    pub machine_pairs: Changes,
    /// Pairs of the host.
    pub host_pairs: Changes,
}

/// The last change of each key in key order, for each of the two tables.
type SortedChanges<'a> = [(Table, Vec<&'a Change>); 2];

impl CheckpointWrite {
    fn sorted(&self) -> SortedChanges<'_> {
        [(Table::Machine, &self.machine_pairs), (Table::Host, &self.host_pairs)]
            .map(|(table, changes)| (table, last_by_key(changes)))
    }
}

/// The checkpoints of a group.
///
/// The file must have a single owner. Any thread may call any method; writes are serialized.
#[derive(Debug)]
pub struct CheckpointStore {
    disk: Arc<dyn Disk>,
    paths: Paths,
    mode: CheckpointMode,
    cache_bytes: usize,
    first_error: Arc<FirstError>,
    // Held while a checkpoint is written, but not while one is read.
    writer: Mutex<()>,
    /// The bytes of pairs that writes have removed since the file was last found well used.
    freed_bytes: AtomicU64,
    measured: Mutex<Measured>,
    may_rewrite: AtomicBool,
    needs_reserve: AtomicBool,
    pins: Pins,
    /// Whether a pin or the end of a process may have kept the last write from freeing the pages
    /// that it replaced.
    has_held_pages: AtomicBool,
    /// The number of stages started.
    stages: Arc<Mutex<u64>>,
    // Held briefly, to access the newest checkpoint.
    current: Mutex<Current>,
}

impl CheckpointStore {
    /// Opens a group's file in the `checkpoint` directory, with a cache of at most `cache_bytes`.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Damaged`] if the file is corrupt, [`CheckpointError::Newer`] if its
    /// format is unknown, [`CheckpointError::Io`] if the disk fails.
    pub fn open(
        disk: Arc<dyn Disk>,
        group: GroupId,
        mode: CheckpointMode,
        cache_bytes: usize,
    ) -> Result<Self, CheckpointError> {
        Self::open_at(disk, Paths::new(group), mode, cache_bytes)
    }

    fn open_at(
        disk: Arc<dyn Disk>,
        paths: Paths,
        mode: CheckpointMode,
        cache_bytes: usize,
    ) -> Result<Self, CheckpointError> {
        let mut current = Current { database: None, latest: None };
        if exists(&*disk, &paths.file)? {
            if mode == CheckpointMode::Create {
                // The previous process may have exited because this sync failed. The file name must
                // be durable, because the log is trimmed up to this checkpoint.
                disk.sync_dir(CHECKPOINT_DIR).map_err(CheckpointError::io(format!(
                    "sync the directory of {}",
                    paths.file
                )))?;
            }
            current = open_checked(&*disk, &paths.file, mode, cache_bytes)?;
        } else if mode == CheckpointMode::Create {
            disk.create_dir_all(CHECKPOINT_DIR)
                .and_then(|()| disk.sync_dir(""))
                .map_err(CheckpointError::io(format!("create {CHECKPOINT_DIR}")))?;
        }
        let store = Self {
            disk,
            paths,
            mode,
            cache_bytes,
            first_error: Arc::default(),
            writer: Mutex::new(()),
            // An earlier run may have removed any amount.
            freed_bytes: AtomicU64::new(u64::MAX / 2),
            measured: Mutex::default(),
            may_rewrite: AtomicBool::new(false),
            needs_reserve: AtomicBool::new(false),
            pins: Pins::default(),
            has_held_pages: AtomicBool::new(current.latest.is_some()),
            stages: Arc::default(),
            current: Mutex::new(current),
        };
        store.measure_new_file(false);
        Ok(store)
    }

    /// Returns the metadata of the newest checkpoint, if there is one.
    pub fn latest(&self) -> Option<CheckpointMeta> {
        self.current.lock().latest.as_ref().map(|(meta, _)| meta.clone())
    }

    /// Returns the size of a group's file.
    ///
    /// # Errors
    ///
    /// The file is missing, or the disk fails.
    pub fn file_bytes(disk: &dyn Disk, group: GroupId) -> io::Result<u64> {
        disk.open(&Paths::new(group).file, OpenMode::Read)?.len()
    }

    /// Returns the free space on the disk, if known.
    pub fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    /// Returns the pair counts and digests of the newest checkpoint.
    pub fn summary(&self) -> Summary {
        self.current.lock().latest.as_ref().map(|&(_, summary)| summary).unwrap_or_default()
    }

    /// Writes a checkpoint atomically and durably.
    ///
    /// # Errors
    ///
    /// - [`CheckpointError::Older`] if its index is below that of the newest checkpoint.
    /// - [`CheckpointError::NoRoom`] if the disk is full. The write can be retried.
    /// - [`CheckpointError::Faulted`] if the disk failed, now or before.
    pub fn write(&self, write: impl Borrow<CheckpointWrite>) -> Result<(), CheckpointError> {
        self.write_unless(write.borrow(), &|| false).map(drop)
    }

    /// Like [`write`](Self::write), but keeps the previous checkpoint and returns `false` as soon
    /// as `is_abandoned` returns `true`. It must not return `false` after that.
    ///
    /// # Errors
    ///
    /// As [`write`](Self::write).
    pub fn write_unless(
        &self,
        write: &CheckpointWrite,
        is_abandoned: &dyn Fn() -> bool,
    ) -> Result<bool, CheckpointError> {
        let _writer = self.writer.lock();
        self.first_error.check()?;
        let Current { database, latest } = self.current.lock().clone();
        let mut summary = Summary::default();
        if let Some((newest, known)) = latest {
            if write.meta.index < newest.index {
                let (index, newest) = (write.meta.index, newest.index);
                return Err(CheckpointError::Older { index, newest });
            }
            summary = known;
        }
        let (meta, changes) = (&write.meta, write.sorted());
        self.check_reserve(&changes)?;
        if let Some(is_written) = self.rewrite_if_cheaper(meta, &changes, is_abandoned)? {
            return Ok(is_written);
        }
        let database = match database {
            Some(database) => database,
            None => self.create()?,
        };
        let [(_, machine_pairs), (_, host_pairs)] = &changes;

        let mut resized = Resized::default();
        let written = self.first_error.run("write a checkpoint", || {
            planted!(IndexBeforeData, tables::commit_meta(&database, meta, &summary)?);
            // Only a commit frees held pages, and the write below must be able to reuse them.
            if self.has_held_pages.load(Relaxed) {
                begin_durable(&database)?.commit()?;
            }
            let transaction = begin_durable(&database)?;
            let Summary { machine, host } = &mut summary;
            put_pairs(&transaction, MACHINE, machine_pairs, (machine, &mut resized), is_abandoned)?;
            put_pairs(&transaction, HOST, host_pairs, (host, &mut resized), is_abandoned)?;
            if is_abandoned() {
                transaction.abort()?;
                return Ok(false);
            }
            put_meta(&transaction, meta, &summary)?;
            let was_pinned = self.pins.any();
            transaction.commit()?;
            self.has_held_pages.store(was_pinned || self.pins.any(), Relaxed);
            Ok(true)
        });
        match written {
            Ok(true) => {
                self.first_error.is_disk_full.store(false, Relaxed);
                self.current.lock().latest = Some((meta.clone(), summary));
                self.freed_bytes.fetch_add(resized.freed_bytes, Relaxed);
                self.record_growth(resized.net_bytes);
                match self.first_error.run("write a checkpoint", || database.settle()) {
                    // The checkpoint is durable, and the log that it frees may end the shortage.
                    Err(CheckpointError::NoRoom { .. }) => self.reopen()?,
                    settled => settled?,
                }
            }
            Err(CheckpointError::NoRoom { .. }) => {
                self.reopen()?;
                self.measure_unwritten(&changes);
            }
            Ok(false) | Err(_) => {}
        }
        self.measure_after_write();
        written
    }

    /// Reopens the file after a write hit a full disk, because redb refuses all further operations.
    /// If the disk is too full even for that, the next write tries again.
    fn reopen(&self) -> Result<(), CheckpointError> {
        // Reuse the known checksums of the file's pages.
        let sums = self.current.lock().database.as_ref().map(|it| it.sums()).unwrap_or_default();
        let open =
            || open_checkpoint(&*self.disk, &self.paths.file, self.mode, self.cache_bytes, &sums);
        // Open the file twice. Closing it in between truncates its free pages, which releases the
        // disk space that the failed write used.
        let trim =
            |it: Current| it.database.and_then(Arc::into_inner).map(Database::trim_and_close);
        match open().map(trim).and_then(|_| open()) {
            Ok(opened) => {
                *self.current.lock() = opened;
                Ok(())
            }
            Err(error) => match self.open_failed("reopen a checkpoint", error) {
                CheckpointError::NoRoom { .. } => Ok(()),
                fault => Err(fault),
            },
        }
    }

    /// Pins the newest checkpoint, if any, so that it can be read while newer ones are written.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Faulted`] if the disk failed, now or before.
    pub fn pin(&self) -> Result<Option<Pin>, CheckpointError> {
        Ok(self.read_newest()?.inspect(|pin| self.pins.add(pin)))
    }

    /// Ends the pins of all checkpoints but the newest, so that the next write can reuse their
    /// pages. Their reads then fail with [`CheckpointError::Revoked`].
    pub fn revoke_older_pins(&self) {
        self.pins.revoke_below(self.latest().map_or(0, |it| it.index));
    }

    /// Checks all pages against their checksums, and all pairs against the digests.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Damaged`] if a check fails, [`CheckpointError::Pinned`] if a pin exists.
    pub fn verify(&mut self) -> Result<Summary, CheckpointError> {
        self.first_error.check()?;
        let path = &self.paths.file;
        let damaged =
            |what: &str| CheckpointError::Damaged { path: path.clone(), what: what.to_owned() };
        // The pages come first: reading a corrupt one would look like a failure of the disk.
        let current = self.current.get_mut();
        if let Some(database) = &mut current.database {
            let database = Arc::get_mut(database).ok_or(CheckpointError::Pinned)?;
            match check_pages(database, path) {
                Ok(true) => {}
                Ok(false) => return Err(damaged("its pages failed the integrity check")),
                Err(error @ CheckpointError::Damaged { .. }) => return Err(error),
                Err(error) => return Err(self.open_failed("check a checkpoint", error)),
            }
        }
        let Some(pin) = self.pin()? else { return Ok(Summary::default()) };
        if !reader::matches_summary(&pin)? {
            return Err(damaged(WRONG_PAIRS));
        }
        Ok(pin.summary())
    }

    /// Starts receiving a snapshot into a separate file, replacing any earlier stage.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Faulted`] if the store has already failed, or if the disk fails now. A
    /// new failure affects only this stage.
    pub fn stage(&self) -> Result<Stage, CheckpointError> {
        self.first_error.check()?;
        let (disk, path) = (Arc::clone(&self.disk), self.paths.stage.clone());
        let number = {
            let mut last = self.stages.lock();
            *last += 1;
            *last
        };
        let last = Arc::clone(&self.stages);
        Stage::new(StageFile { disk, path, last, number, is_kept: false }, self.cache_bytes)
    }

    /// Atomically replaces the newest checkpoint with a received snapshot. Pins stay readable.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Older`] if the snapshot is older than the newest checkpoint;
    /// [`CheckpointError::Faulted`] if the disk failed, now or before.
    ///
    /// # Panics
    ///
    /// If a later stage has replaced the file of `staged`.
    pub fn install(&self, staged: Staged) -> Result<CheckpointMeta, CheckpointError> {
        let _writer = self.writer.lock();
        self.first_error.check()?;
        let Staged { database, meta, summary, file } = staged;
        let stages = *self.stages.lock();
        assert_eq!(file.number, stages, "only the latest stage can be installed");
        if let Some(newest) = self.latest()
            && meta.index < newest.index
        {
            return Err(CheckpointError::Older { index: meta.index, newest: newest.index });
        }
        self.activate(&file.path, database, (meta.clone(), summary))?;
        Ok(meta)
    }

    /// Starts a file for a whole checkpoint, for [`replace`](Self::replace).
    ///
    /// It does not disturb a snapshot that is being received. No checkpoint may be written
    /// meanwhile.
    ///
    /// # Errors
    ///
    /// As [`stage`](Self::stage).
    pub fn draft(&self) -> Result<Stage, CheckpointError> {
        self.first_error.check()?;
        let (disk, path) = (Arc::clone(&self.disk), self.paths.new.clone());
        let file = StageFile { disk, path, last: Arc::default(), number: 0, is_kept: false };
        Stage::new(file, self.cache_bytes)
    }

    /// Atomically replaces the newest checkpoint with a [draft](Self::draft), whatever their
    /// indexes. Pins stay readable.
    ///
    /// # Errors
    ///
    /// As [`write`](Self::write).
    pub fn replace(&self, draft: Stage, meta: CheckpointMeta) -> Result<(), CheckpointError> {
        let _writer = self.writer.lock();
        self.first_error.check()?;
        let summary = draft.summary();
        let Staged { database, meta, summary, file } = draft.finish(meta, summary)?;
        self.activate(&file.path, database, (meta, summary))
    }

    /// Makes the complete file at `path` the newest checkpoint.
    fn activate(
        &self,
        path: &str,
        database: Arc<Database>,
        latest: (CheckpointMeta, Summary),
    ) -> Result<(), CheckpointError> {
        // The old file has lost its name before the sync, so that error must not look retryable.
        self.disk
            .rename(path, &self.paths.file)
            .and_then(|()| self.disk.sync_dir(CHECKPOINT_DIR).map_err(io::Error::other))
            .map_err(|error| self.first_error.fault("replace a checkpoint", error))?;
        let current = Current { database: Some(database), latest: Some(latest) };
        // Closing a large file is slow, so it happens outside of the lock.
        let replaced = std::mem::replace(&mut *self.current.lock(), current);
        drop(replaced);
        self.first_error.is_disk_full.store(false, Relaxed);
        self.freed_bytes.store(0, Relaxed);
        self.measure_new_file(true);
        Ok(())
    }

    /// Completes a snapshot installation that a crash interrupted.
    ///
    /// Call this once, after opening the log and before any other use of the store. `reset` is the
    /// index of the log's last reset, if any. If it is above the newest checkpoint, this installs
    /// the snapshot staged for it and returns `true`. Otherwise it removes any staged file. It also
    /// removes the file of an interrupted rewrite.
    ///
    /// A read-only store reads the staged snapshot in place.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::NoSnapshot`] if the snapshot is missing or incomplete; otherwise as
    /// [`open`](Self::open).
    pub fn recover(&mut self, reset: Option<Index>) -> Result<bool, CheckpointError> {
        self.first_error.check()?;
        let current = self.current.get_mut();
        let newest = current.latest.as_ref().map_or(0, |(meta, _)| meta.index);
        let remove = |path: &str| match self.mode {
            CheckpointMode::Create => remove_if_exists(&*self.disk, path)
                .map_err(CheckpointError::io(format!("remove {path}"))),
            CheckpointMode::ReadOnly => Ok(()),
        };
        remove(&self.paths.new)?;
        let path = &self.paths.stage;
        let Some(reset) = reset.filter(|reset| *reset > newest) else {
            return remove(path).map(|()| false);
        };
        let lost = |found: String| CheckpointError::NoSnapshot {
            reset,
            path: path.clone(),
            found,
            newest,
        };
        let staged = match open_checked(&*self.disk, path, self.mode, self.cache_bytes) {
            Ok(staged) => staged,
            Err(CheckpointError::Missing { .. }) => return Err(lost("missing".to_owned())),
            Err(CheckpointError::Damaged { what, .. }) => {
                return Err(lost(format!("corrupt: {what}")));
            }
            Err(error) => return Err(error),
        };
        // The last transaction writes the metadata, so a file without it is incomplete.
        match &staged.latest {
            Some((meta, _)) if meta.index == reset => {}
            Some((meta, _)) => {
                return Err(lost(format!("a different one at index {}", meta.index)));
            }
            None => return Err(lost("incomplete".to_owned())),
        }
        if self.mode == CheckpointMode::Create {
            self.disk
                .rename(path, &self.paths.file)
                .and_then(|()| self.disk.sync_dir(CHECKPOINT_DIR))
                .map_err(CheckpointError::io(format!("install {path}")))?;
        }
        *current = staged;
        self.measure_new_file(false);
        Ok(true)
    }

    /// Like [`recover`](Self::recover), and also installs a snapshot for which `log` was trimmed
    /// instead of reset.
    ///
    /// # Errors
    ///
    /// As `recover`.
    pub fn recover_for(&mut self, log: &Recovered) -> Result<bool, CheckpointError> {
        match self.recover(log.reset.max(log.first.checked_sub(1))) {
            // A trim does not prove that a snapshot was staged.
            Err(CheckpointError::NoSnapshot { .. }) => self.recover(log.reset),
            recovered => recovered,
        }
    }

    /// Releases unused space to the file system, and returns whether the file was compacted.
    ///
    /// Does nothing unless the file has at least 1 MiB, and at least half of it is unused.
    ///
    /// The file retains the space of replaced pairs for reuse. It grows to about three times the
    /// size of its pairs, and does not shrink when pairs are deleted.
    ///
    /// Call this when the node is idle or closing. It rewrites all pairs, which takes about as long
    /// as a first checkpoint and blocks all other calls. The newest checkpoint survives a crash
    /// during compaction.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Pinned`] if a pin exists, in which case nothing changes;
    /// [`CheckpointError::Faulted`] if the disk failed, now or before.
    pub fn compact(&self) -> Result<bool, CheckpointError> {
        let _writer = self.writer.lock();
        self.first_error.check()?;
        if self.mode == CheckpointMode::ReadOnly {
            return Ok(false);
        }
        // Held throughout, so that no reader pins pages while they move.
        let mut current = self.current.lock();
        let Some(database) = &mut current.database else { return Ok(false) };
        let Some(database) = Arc::get_mut(database) else {
            return Err(CheckpointError::Pinned);
        };
        let mut compacted = false;
        for _ in 0..COMPACT_ROUNDS {
            let file = self.disk.open(&self.paths.file, OpenMode::Read).and_then(|it| it.len());
            let all =
                file.map_err(|error| self.first_error.fault("measure a checkpoint", error))?;
            let live = self.first_error.run("measure a checkpoint", || database.live_bytes())?;
            if all < COMPACT_BYTES_MIN || live > all / 2 {
                break;
            }
            let compact = || Ok(database.compact(redb::CompactionMode::Balanced)?);
            if !self.first_error.run("compact a checkpoint", compact)? {
                break;
            }
            compacted = true;
        }
        Ok(compacted)
    }

    /// Creates the file for the first checkpoint.
    fn create(&self) -> Result<Arc<Database>, CheckpointError> {
        let made = prepare(&*self.disk, &self.paths, self.cache_bytes).and_then(|sums| {
            open_database(&*self.disk, &self.paths.file, self.mode, self.cache_bytes, &sums)
        });
        let database =
            Arc::new(made.map_err(|error| self.open_failed("create a checkpoint", error))?);
        self.current.lock().database = Some(Arc::clone(&database));
        Ok(database)
    }

    /// Handles a failure to open the file. The store stops, unless the disk is merely full.
    fn open_failed(&self, what: &str, error: CheckpointError) -> CheckpointError {
        let error = match error {
            CheckpointError::Io { source, .. } if lacks_descriptors(&source) => {
                return CheckpointError::NoRoom { what: what.to_owned() };
            }
            CheckpointError::Io { source, .. } if is_exhausted(&source) => {
                io::ErrorKind::StorageFull.into()
            }
            error => io::Error::other(error.to_string()),
        };
        self.first_error.fault(what, redb::Error::Io(error))
    }
}
