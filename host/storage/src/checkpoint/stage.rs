//! Receiving a snapshot.

use std::sync::Arc;

use parking_lot::Mutex;

use super::database::Database;
use super::error::CheckpointError;
use super::file::create_database;
use super::first_error::FirstError;
use super::meta::CheckpointMeta;
use super::order::{Change, last_by_key};
use super::pin::Pin;
use super::summary::Summary;
use super::tables::{Changes, HOST, MACHINE, Resized, commit_meta, put_pairs};
use crate::disk::remove_if_exists;
use crate::{CHECKPOINT_DIR, Disk, OpenMode, Seal};

/// A snapshot that is being received into its own file. Dropping the stage removes the file.
///
/// A disk failure fails only the stage. The active checkpoint detects failures independently.
pub struct Stage {
    database: Database,
    // After the database, so that the file is closed before it is removed.
    file: StageFile,
    /// Not shared with the active checkpoint.
    first_error: FirstError,
    summary: Summary,
    /// Bytes of pairs added since the last durable commit.
    since_commit: u64,
}

/// What has failed, for an error. The file may also be for an export or a rewrite.
const WRITE: &str = "write a new checkpoint file";

/// Bytes of pairs between durable commits. Bounds redb's in-memory list of non-durable pages.
const COMMIT_INTERVAL_BYTES: u64 = 64 << 20;

impl std::fmt::Debug for Stage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stage").field("summary", &self.summary).finish_non_exhaustive()
    }
}

impl Stage {
    pub(super) fn new(file: StageFile, cache_bytes: usize) -> Result<Self, CheckpointError> {
        let first_error = FirstError::default();
        let opened = remove_if_exists(&*file.disk, &file.path)
            .and_then(|()| file.disk.open(&file.path, OpenMode::CreateNew))
            .map_err(|error| first_error.fault(WRITE, error))?;
        let database = first_error.run(WRITE, || create_database(opened, cache_bytes))?;
        Ok(Self { database, file, first_error, summary: Summary::default(), since_commit: 0 })
    }

    /// Adds pairs from [`Pin::read_machine`] and [`Pin::read_host`]. They are durable only after
    /// [`finish`](Self::finish).
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Faulted`] if the disk failed, now or before.
    pub fn put(&mut self, machine: Changes, host: Changes) -> Result<(), CheckpointError> {
        self.first_error.check()?;
        let (database, summary) = (&self.database, &mut self.summary);
        let bytes = |(key, value): &Change| key.len() + value.as_ref().map_or(0, |it| it.len());
        self.since_commit += machine.iter().chain(&host).map(bytes).sum::<usize>() as u64;
        let is_due = self.since_commit >= COMMIT_INTERVAL_BYTES;
        if is_due {
            self.since_commit = 0;
        }
        self.first_error.run(WRITE, || {
            let mut transaction = database.begin_write()?;
            if !is_due {
                transaction.set_durability(redb::Durability::None)?;
            }
            let [machine, host] = [&machine, &host].map(|it| last_by_key(it));
            let resized = &mut Resized::default();
            put_pairs(&transaction, MACHINE, &machine, (&mut summary.machine, resized), &|| false)?;
            put_pairs(&transaction, HOST, &host, (&mut summary.host, resized), &|| false)?;
            transaction.commit()?;
            Ok(())
        })
    }

    /// Returns the counts and digests of the pairs received so far.
    pub fn summary(&self) -> Summary {
        self.summary
    }

    /// Checks the received pairs against `sent`, and makes the snapshot durable, so that
    /// [`CheckpointStore::recover`](super::CheckpointStore::recover) finds it after a crash.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Mismatch`] if the check fails; [`CheckpointError::Faulted`] if the disk
    /// failed, now or before.
    pub fn finish(self, meta: CheckpointMeta, sent: Summary) -> Result<Staged, CheckpointError> {
        self.first_error.check()?;
        let Self { database, mut file, first_error, summary, .. } = self;
        if summary != sent {
            let what = format!(
                "count or digest mismatch (received {} machine and {} host pairs, expected {} and \
                 {})",
                summary.machine.pairs, summary.host.pairs, sent.machine.pairs, sent.host.pairs
            );
            return Err(CheckpointError::Mismatch { what });
        }
        first_error.run(WRITE, || {
            commit_meta(&database, &meta, &summary)?;
            database.settle()?;
            // The file name must survive a crash, too.
            file.disk.sync_dir(CHECKPOINT_DIR).map_err(redb::Error::Io)
        })?;
        // The log may now be reset to this snapshot, so a plain drop must not delete it.
        file.is_kept = true;
        Ok(Staged { database: Arc::new(database), file, meta, summary })
    }
}

/// A received snapshot that is durable but not yet installed.
///
/// Dropping it leaves the file on disk for
/// [`CheckpointStore::recover`](super::CheckpointStore::recover).
pub struct Staged {
    pub(super) database: Arc<Database>,
    pub(super) file: StageFile,
    pub(super) meta: CheckpointMeta,
    pub(super) summary: Summary,
}

impl std::fmt::Debug for Staged {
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

/// The file of a staged snapshot. Removed on drop unless `is_kept` is set.
#[derive(Debug)]
pub(super) struct StageFile {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: String,
    /// The number of the store's latest stage, which owns the path.
    pub(super) last: Arc<Mutex<u64>>,
    pub(super) number: u64,
    pub(super) is_kept: bool,
}

impl Drop for StageFile {
    fn drop(&mut self) {
        let last = self.last.lock();
        if !self.is_kept && *last == self.number {
            // A leftover file only wastes space, and the next start removes it.
            let _ = remove_if_exists(&*self.disk, &self.path);
        }
    }
}
