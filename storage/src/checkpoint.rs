//! Checkpoints: the state of a group at an index, in one incrementally updated file.
//!
//! ```text
//!   write(meta, changed pairs) --transaction--> checkpoint/g0.redb <-- pin(): a fixed version
//!                                                      ^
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
mod pin;
mod seal;
mod stage;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use redb::{Builder, Durability, ReadableDatabase, TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};

pub use error::CheckpointError;
pub use pin::Pin;
pub use seal::Seal;
pub use stage::Stage;

use crate::data_dir::CHECKPOINT_DIR;
use crate::disk::is_exhausted;
use crate::{Disk, Group, Index, OpenMode};
use backend::{FileBackend, OverlayBackend};
use database::Database;
use digest::Digest;
use stage::StageFile;

type Pairs = TableDefinition<'static, &'static [u8], &'static [u8]>;

// The table names and the key are stored and must not change.
const MACHINE: Pairs = TableDefinition::new("machine");
const HOST: Pairs = TableDefinition::new("host");
const META: TableDefinition<'static, &'static str, &'static [u8]> = TableDefinition::new("meta");
const META_KEY: &str = "checkpoint";
const FORMAT: u32 = 2;
/// The first format, which has no node-local metadata.
const FORMAT_1: u32 = 1;

/// The metadata of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointMeta {
    /// The last index that the checkpoint includes.
    pub index: Index,
    /// The host's metadata about replicated state, such as position and log time.
    pub position: Bytes,
    /// The host's node-local metadata, for example about its log. Never sent to other nodes.
    pub own: Bytes,
    /// The engine's mark that was delivered with that index.
    pub mark: Bytes,
    /// The history hash up to `index`.
    pub state: [u8; 32],
    /// A log block that was durable at the time, from
    /// [`LogReader::durable_lsn`](crate::LogReader::durable_lsn).
    pub log_watermark: u64,
}

/// Changed keys with their new values, or `None` for a deletion. The last change of a key wins.
pub type Changes = Vec<(Bytes, Option<Bytes>)>;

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

/// The count and digest of a set of key-value pairs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// How many pairs there are.
    pub pairs: u64,
    /// The sum of BLAKE3(key length, key, value) over all pairs, modulo 2^256.
    pub digest: [u8; 32],
}

impl Tally {
    /// Adds a pair.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut digest = Digest::from_bytes(self.digest);
        digest.add(key, value);
        self.pairs += 1;
        self.digest = digest.to_bytes();
    }
}

/// The pair counts and digests of a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The tally of the state machine's pairs.
    pub machine: Tally,
    /// The tally of the host's pairs.
    pub host: Tally,
}

/// How a checkpoint file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointMode {
    /// For reading and writing. The first write creates the file if it is missing.
    Create,
    /// For reading only. Nothing is written to the disk.
    ReadOnly,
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
    /// The number of stages started.
    stages: Arc<Mutex<u64>>,
    // Held briefly, to access the newest checkpoint.
    current: Mutex<Current>,
}

#[derive(Clone, Debug)]
struct Current {
    /// `None` until the first write, so that an empty group needs no file.
    database: Option<Arc<Database>>,
    latest: Option<(CheckpointMeta, Summary)>,
}

/// Where the files of a group are.
#[derive(Clone, Debug)]
struct Paths {
    file: String,
    new: String,
    stage: String,
}

impl Paths {
    fn new(group: Group) -> Self {
        let path = |suffix: &str| format!("{CHECKPOINT_DIR}/g{}.{suffix}", group.number());
        Self { file: path("redb"), new: path("new"), stage: path("stage") }
    }
}

/// The error detail for a file that makes redb panic.
const INVALID_PAGES: &str = "its pages are invalid";

/// Records the first failure, which makes all later operations fail.
#[derive(Debug, Default)]
struct FirstError {
    cause: OnceLock<Arc<str>>,
}

impl FirstError {
    fn check(&self) -> Result<(), CheckpointError> {
        match self.cause.get() {
            None => Ok(()),
            Some(cause) => Err(CheckpointError::Faulted { cause: Arc::clone(cause) }),
        }
    }

    fn fault(&self, what: &str, error: impl Into<redb::Error>) -> CheckpointError {
        let error = error.into();
        let is_retryable = match &error {
            redb::Error::Io(error) => is_exhausted(error),
            // redb fails with this after any I/O error. No recorded cause means a full disk.
            redb::Error::PreviousIo => self.cause.get().is_none(),
            _ => false,
        };
        if is_retryable {
            return CheckpointError::NoRoom { what: what.to_owned() };
        }
        let cause = || Arc::from(format!("{what}: {error}"));
        CheckpointError::Faulted { cause: Arc::clone(self.cause.get_or_init(cause)) }
    }
}

/// The on-disk form of a checkpoint's metadata.
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    format: u32,
    index: u64,
    position: Bytes,
    mark: Bytes,
    state: [u8; 32],
    log_watermark: u64,
    summary: Summary,
    /// Since format 2.
    #[serde(default)]
    own: Bytes,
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
        group: Group,
        mode: CheckpointMode,
        cache_bytes: usize,
    ) -> Result<Self, CheckpointError> {
        let paths = Paths::new(group);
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
            current = open_checkpoint(&*disk, &paths.file, mode, cache_bytes)?;
        } else if mode == CheckpointMode::Create {
            disk.create_dir_all(CHECKPOINT_DIR)
                .and_then(|()| disk.sync_dir(""))
                .map_err(CheckpointError::io(format!("create {CHECKPOINT_DIR}")))?;
        }
        Ok(Self {
            disk,
            paths,
            mode,
            cache_bytes,
            first_error: Arc::default(),
            writer: Mutex::new(()),
            stages: Arc::default(),
            current: Mutex::new(current),
        })
    }

    /// Returns the metadata of the newest checkpoint, if there is one.
    pub fn latest(&self) -> Option<CheckpointMeta> {
        self.current().latest.as_ref().map(|(meta, _)| meta.clone())
    }

    /// Returns the free space on the disk, if known.
    pub fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    /// Returns the pair counts and digests of the newest checkpoint.
    pub fn summary(&self) -> Summary {
        self.current().latest.as_ref().map(|&(_, summary)| summary).unwrap_or_default()
    }

    /// Writes a checkpoint atomically, in one durable transaction.
    ///
    /// # Errors
    ///
    /// - [`CheckpointError::Older`] if its index is below that of the newest checkpoint.
    /// - [`CheckpointError::NoRoom`] if the disk is full. The write can be retried.
    /// - [`CheckpointError::Faulted`] if the disk failed, now or before.
    pub fn write(&self, write: impl Borrow<CheckpointWrite>) -> Result<(), CheckpointError> {
        let write = write.borrow();
        let _writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        self.first_error.check()?;
        let Current { database, latest } = self.current().clone();
        let mut summary = Summary::default();
        if let Some((newest, known)) = latest {
            if write.meta.index < newest.index {
                let (index, newest) = (write.meta.index, newest.index);
                return Err(CheckpointError::Older { index, newest });
            }
            summary = known;
        }
        let database = match database {
            Some(database) => database,
            None => self.create()?,
        };
        let CheckpointWrite { meta, machine_pairs, host_pairs } = write;

        let written = self.first_error.run("write a checkpoint", || {
            planted!(IndexBeforeData, {
                let early = durable(&database)?;
                put_meta(&early, meta, &summary)?;
                early.commit()?
            });
            let transaction = durable(&database)?;
            put_pairs(&transaction, MACHINE, machine_pairs, &mut summary.machine)?;
            put_pairs(&transaction, HOST, host_pairs, &mut summary.host)?;
            put_meta(&transaction, meta, &summary)?;
            transaction.commit()?;
            Ok(())
        });
        match written {
            Ok(()) => self.current().latest = Some((meta.clone(), summary)),
            Err(CheckpointError::NoRoom { .. }) => self.reopen()?,
            Err(_) => {}
        }
        written
    }

    /// Reopens the file after a write hit a full disk, because redb refuses all further operations.
    /// If the disk is too full even for that, the next write tries again.
    fn reopen(&self) -> Result<(), CheckpointError> {
        let open = || open_checkpoint(&*self.disk, &self.paths.file, self.mode, self.cache_bytes);
        // A clean close releases the disk space that the failed write used.
        match open().map(drop).and_then(|()| open()) {
            Ok(opened) => {
                *self.current() = opened;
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
        self.first_error.check()?;
        let current = self.current();
        let Some(latest) = current.latest.clone() else { return Ok(None) };
        let database = Arc::clone(current.database.as_ref().expect("a checkpoint has a file"));
        // The lock keeps `database` and `latest` together while a concurrent write commits.
        Pin::new(database, latest, &self.paths.file, Arc::clone(&self.first_error)).map(Some)
    }

    /// Checks all pairs against the digests, and runs redb's integrity check.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Damaged`] if a check fails, [`CheckpointError::Pinned`] if a pin exists.
    pub fn verify(&mut self) -> Result<Summary, CheckpointError> {
        self.first_error.check()?;
        let damaged = |what: &str| CheckpointError::Damaged {
            path: self.paths.file.clone(),
            what: what.to_owned(),
        };
        let Some(pin) = self.pin()? else { return Ok(Summary::default()) };
        let found = catch_corruption(&self.paths.file, || {
            Ok(Summary {
                machine: add_up(|from| pin.read_machine(from, VERIFY_PAIRS, VERIFY_BYTES))?,
                host: add_up(|from| pin.read_host(from, VERIFY_PAIRS, VERIFY_BYTES))?,
            })
        })?;
        if found != pin.summary() {
            return Err(damaged("its pairs do not match its digests"));
        }
        drop(pin);
        let current = self.current.get_mut().unwrap_or_else(PoisonError::into_inner);
        let Some(database) = current.database.as_mut().and_then(Arc::get_mut) else {
            return Err(CheckpointError::Pinned);
        };
        match catch_corruption(&self.paths.file, || Ok(database.check_integrity()))? {
            Ok(true) => Ok(found),
            Ok(false) => Err(damaged("its pages failed the integrity check")),
            Err(error) => Err(self.first_error.fault("check a checkpoint", error)),
        }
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
            let mut last = self.stages.lock().unwrap_or_else(PoisonError::into_inner);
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
        let _writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        self.first_error.check()?;
        let Staged { database, meta, summary, file } = staged;
        let stages = *self.stages.lock().unwrap_or_else(PoisonError::into_inner);
        assert_eq!(file.number, stages, "only the latest stage can be installed");
        if let Some(newest) = self.latest()
            && meta.index < newest.index
        {
            return Err(CheckpointError::Older { index: meta.index, newest: newest.index });
        }
        self.disk
            .rename(&self.paths.stage, &self.paths.file)
            .and_then(|()| self.disk.sync_dir(CHECKPOINT_DIR))
            .map_err(|error| self.first_error.fault("install a snapshot", error))?;
        let latest = Some((meta.clone(), summary));
        *self.current() = Current { database: Some(database), latest };
        Ok(meta)
    }

    /// Completes a snapshot installation that a crash interrupted.
    ///
    /// Call this once, after opening the log and before any other use of the store. `reset` is the
    /// index of the log's last reset, if any. If it is above the newest checkpoint, this installs
    /// the snapshot staged for it and returns `true`. Otherwise it removes any staged file.
    ///
    /// A read-only store reads the staged snapshot in place.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::NoSnapshot`] if the snapshot is missing or incomplete; otherwise as
    /// [`open`](Self::open).
    pub fn recover(&mut self, reset: Option<Index>) -> Result<bool, CheckpointError> {
        self.first_error.check()?;
        let current = self.current.get_mut().unwrap_or_else(PoisonError::into_inner);
        let newest = current.latest.as_ref().map_or(0, |(meta, _)| meta.index);
        let path = &self.paths.stage;
        let Some(reset) = reset.filter(|reset| *reset > newest) else {
            if self.mode == CheckpointMode::Create {
                remove_if_exists(&*self.disk, path)
                    .map_err(CheckpointError::io(format!("remove {path}")))?;
            }
            return Ok(false);
        };
        let lost = |found: String| CheckpointError::NoSnapshot {
            reset,
            path: path.clone(),
            found,
            newest,
        };
        let staged = match open_checkpoint(&*self.disk, path, self.mode, self.cache_bytes) {
            Ok(staged) => staged,
            Err(CheckpointError::Missing { .. }) => return Err(lost("missing".to_owned())),
            Err(CheckpointError::Damaged { what, .. }) => {
                return Err(lost(format!("damaged: {what}")));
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
        Ok(true)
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
        let _writer = self.writer.lock().unwrap_or_else(PoisonError::into_inner);
        self.first_error.check()?;
        if self.mode == CheckpointMode::ReadOnly {
            return Ok(false);
        }
        // Held throughout, so that no reader pins pages while they move.
        let mut current = self.current();
        let Some(database) = &mut current.database else { return Ok(false) };
        let Some(database) = Arc::get_mut(database) else {
            return Err(CheckpointError::Pinned);
        };
        let mut compacted = false;
        for _ in 0..COMPACT_ROUNDS {
            let file = self.disk.open(&self.paths.file, OpenMode::Read).and_then(|it| it.len());
            let all =
                file.map_err(|error| self.first_error.fault("measure a checkpoint", error))?;
            let live = self.first_error.run("measure a checkpoint", || live_bytes(database))?;
            if all < COMPACT_BYTES_MIN || live > all / 2 {
                break;
            }
            if !self.first_error.run("compact a checkpoint", || Ok(database.compact()?))? {
                break;
            }
            compacted = true;
        }
        Ok(compacted)
    }

    /// Creates the file for the first checkpoint.
    fn create(&self) -> Result<Arc<Database>, CheckpointError> {
        let made = prepare(&*self.disk, &self.paths, self.cache_bytes).and_then(|()| {
            open_database(&*self.disk, &self.paths.file, self.mode, self.cache_bytes)
        });
        let database =
            Arc::new(made.map_err(|error| self.open_failed("create a checkpoint", error))?);
        self.current().database = Some(Arc::clone(&database));
        Ok(database)
    }

    /// Handles a failure to open the file. The store stops, unless the disk is merely full.
    fn open_failed(&self, what: &str, error: CheckpointError) -> CheckpointError {
        let error = match error {
            CheckpointError::Io { source, .. } if is_exhausted(&source) => {
                io::ErrorKind::StorageFull.into()
            }
            error => io::Error::other(error.to_string()),
        };
        self.first_error.fault(what, redb::Error::Io(error))
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A received snapshot that is durable but not yet installed.
///
/// Dropping it leaves the file on disk for [`CheckpointStore::recover`].
pub struct Staged {
    database: Arc<Database>,
    file: StageFile,
    meta: CheckpointMeta,
    summary: Summary,
}

impl Debug for Staged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Staged").field("meta", &self.meta).finish_non_exhaustive()
    }
}

impl Staged {
    /// Returns the metadata of the snapshot.
    pub fn meta(&self) -> &CheckpointMeta {
        &self.meta
    }

    /// Computes the seal by scanning all stored pairs.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Faulted`] if they cannot be read.
    pub fn seal(&self) -> Result<Seal, CheckpointError> {
        let latest = (self.meta.clone(), self.summary);
        Pin::new(Arc::clone(&self.database), latest, &self.file.path, Arc::default())?.seal()
    }

    /// Deletes the snapshot.
    ///
    /// Must not be called once the log has been reset to this snapshot: its state would be lost.
    pub fn discard(self) {
        let Self { database, mut file, .. } = self;
        drop(database);
        file.is_kept = false;
    }
}

/// Smaller files are not worth compacting.
const COMPACT_BYTES_MIN: u64 = 1 << 20;

/// The maximum number of passes in one compaction.
const COMPACT_ROUNDS: usize = 4;

/// Returns the size of the pairs and their B-tree.
fn live_bytes(database: &redb::Database) -> Result<u64, redb::Error> {
    let transaction = database.begin_write()?;
    let stats = transaction.stats()?;
    transaction.abort()?;
    Ok(stats.stored_bytes() + stats.metadata_bytes())
}

const VERIFY_PAIRS: usize = 10_000;
const VERIFY_BYTES: usize = 4 << 20;

fn add_up(
    read: impl Fn(Bound<&[u8]>) -> Result<Vec<(Bytes, Bytes)>, CheckpointError>,
) -> Result<Tally, CheckpointError> {
    let mut tally = Tally::default();
    let mut last: Option<Bytes> = None;
    loop {
        let pairs = read(last.as_deref().map_or(Bound::Unbounded, Bound::Excluded))?;
        let Some((key, _)) = pairs.last() else { return Ok(tally) };
        last = Some(key.clone());
        pairs.iter().for_each(|(key, value)| tally.add(key, value));
    }
}

impl FirstError {
    /// Runs an operation and records its failure. Also catches redb's panics on corrupt pages.
    fn run<T>(
        &self,
        what: &str,
        act: impl FnOnce() -> Result<T, redb::Error>,
    ) -> Result<T, CheckpointError> {
        match catch_unwind(AssertUnwindSafe(act)) {
            Ok(done) => done.map_err(|error| self.fault(what, error)),
            Err(_) => Err(self.fault(what, redb::Error::Corrupted(INVALID_PAGES.to_owned()))),
        }
    }
}

fn durable(database: &redb::Database) -> Result<WriteTransaction, redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_durability(Durability::Immediate)?;
    transaction.set_two_phase_commit(true);
    transaction.set_quick_repair(true);
    Ok(transaction)
}

/// Applies changes in key order, which is fastest for a B-tree, and updates the tally.
fn put_pairs(
    transaction: &WriteTransaction,
    table: Pairs,
    changes: &Changes,
    tally: &mut Tally,
) -> Result<(), redb::Error> {
    let sorted: BTreeMap<&Bytes, &Option<Bytes>> =
        changes.iter().map(|(key, value)| (key, value)).collect();
    let mut digest = Digest::from_bytes(tally.digest);
    let mut table = transaction.open_table(table)?;
    for (key, value) in &sorted {
        let old = match value {
            Some(value) => {
                digest.add(key, value);
                tally.pairs += 1;
                table.insert(&key[..], &value[..])?
            }
            None => table.remove(&key[..])?,
        };
        if let Some(old) = old {
            digest.subtract(key, old.value());
            tally.pairs -= 1;
        }
    }
    tally.digest = digest.to_bytes();
    Ok(())
}

fn put_meta(
    transaction: &WriteTransaction,
    meta: &CheckpointMeta,
    summary: &Summary,
) -> Result<(), redb::Error> {
    let CheckpointMeta { index, position, own, mark, state, log_watermark } = meta.clone();
    let (format, summary) = (FORMAT, *summary);
    let stored = Stored { format, index, position, mark, state, log_watermark, summary, own };
    let bytes = rmp_serde::to_vec(&stored).expect("plain fields can be encoded");
    transaction.open_table(META)?.insert(META_KEY, &bytes[..])?;
    Ok(())
}

fn decode_meta(bytes: &[u8], path: &str) -> Result<(CheckpointMeta, Summary), CheckpointError> {
    let damaged = |what: String| CheckpointError::Damaged { path: path.to_owned(), what };
    // The format number comes first, so that it is readable in every later format.
    let format: u32 = match bytes {
        [first, second, ..] if first & 0xf0 == 0x90 && *second < 0x80 => u32::from(*second),
        _ => return Err(damaged("its metadata is invalid".to_owned())),
    };
    if !(FORMAT_1..=FORMAT).contains(&format) {
        return Err(CheckpointError::Newer { path: path.to_owned(), format, known: FORMAT });
    }
    let stored: Stored = rmp_serde::from_slice(bytes)
        .map_err(|error| damaged(format!("its metadata is invalid: {error}")))?;
    let Stored { format: _, index, position, mark, state, log_watermark, summary, own } = stored;
    Ok((CheckpointMeta { index, position, own, mark, state, log_watermark }, summary))
}

/// Runs an operation, and turns redb's panics on corrupt pages into errors.
fn catch_corruption<T>(
    path: &str,
    act: impl FnOnce() -> Result<T, CheckpointError>,
) -> Result<T, CheckpointError> {
    catch_unwind(AssertUnwindSafe(act)).unwrap_or_else(|_| {
        Err(CheckpointError::Damaged { path: path.to_owned(), what: INVALID_PAGES.to_owned() })
    })
}

fn exists(disk: &dyn Disk, path: &str) -> Result<bool, CheckpointError> {
    match disk.open(path, OpenMode::Read) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(CheckpointError::io(format!("open {path}"))(error)),
    }
}

/// Creates a file with empty tables, under a temporary name until it is complete.
fn prepare(disk: &dyn Disk, paths: &Paths, cache_bytes: usize) -> Result<(), CheckpointError> {
    let failed = || CheckpointError::io(format!("create {}", paths.file));
    remove_if_exists(disk, &paths.new).map_err(failed())?;
    let file = disk.open(&paths.new, OpenMode::CreateNew).map_err(failed())?;
    let make = || {
        let database = builder(cache_bytes).create_with_backend(FileBackend::new(file))?;
        let transaction = durable(&database)?;
        transaction.open_table(MACHINE)?;
        transaction.open_table(HOST)?;
        transaction.open_table(META)?;
        transaction.commit()?;
        Ok(())
    };
    make().map_err(|error| redb_error(error, &paths.new))?;
    disk.rename(&paths.new, &paths.file)
        .and_then(|()| disk.sync_dir(CHECKPOINT_DIR))
        .map_err(failed())
}

fn remove_if_exists(disk: &dyn Disk, path: &str) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn builder(cache_bytes: usize) -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(cache_bytes);
    builder
}

/// Opens a checkpoint file and reads its metadata.
fn open_checkpoint(
    disk: &dyn Disk,
    path: &str,
    mode: CheckpointMode,
    cache_bytes: usize,
) -> Result<Current, CheckpointError> {
    catch_corruption(path, || {
        let database = open_database(disk, path, mode, cache_bytes)?;
        let latest = read_meta(&database, path)?;
        Ok(Current { database: Some(Arc::new(database)), latest })
    })
}

fn open_database(
    disk: &dyn Disk,
    path: &str,
    mode: CheckpointMode,
    cache_bytes: usize,
) -> Result<Database, CheckpointError> {
    let open_mode = match mode {
        CheckpointMode::Create => OpenMode::Write,
        CheckpointMode::ReadOnly => OpenMode::Read,
    };
    let file = disk.open(path, open_mode).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => CheckpointError::Missing { path: path.to_owned() },
        _ => CheckpointError::io(format!("open {path}"))(error),
    })?;
    let opened = match mode {
        CheckpointMode::Create => builder(cache_bytes).create_with_backend(FileBackend::new(file)),
        CheckpointMode::ReadOnly => {
            let overlay =
                OverlayBackend::new(file).map_err(CheckpointError::io(format!("open {path}")))?;
            builder(cache_bytes).create_with_backend(overlay)
        }
    };
    opened.map(Database::from).map_err(|error| redb_error(error.into(), path))
}

fn redb_error(error: redb::Error, path: &str) -> CheckpointError {
    match error {
        // The read succeeded, but the content is not a redb database.
        redb::Error::Io(error) if error.kind() == io::ErrorKind::InvalidData => {
            CheckpointError::Damaged { path: path.to_owned(), what: error.to_string() }
        }
        redb::Error::Io(error) => CheckpointError::io(format!("open {path}"))(error),
        other => CheckpointError::Damaged { path: path.to_owned(), what: other.to_string() },
    }
}

fn read_meta(
    database: &redb::Database,
    path: &str,
) -> Result<Option<(CheckpointMeta, Summary)>, CheckpointError> {
    let read = || {
        let table = database.begin_read()?.open_table(META)?;
        let found = table.get(META_KEY)?;
        Ok(found.map(|found| found.value().to_vec()))
    };
    let found: Option<Vec<u8>> = read().map_err(|error| redb_error(error, path))?;
    found.map(|bytes| decode_meta(&bytes, path)).transpose()
}
