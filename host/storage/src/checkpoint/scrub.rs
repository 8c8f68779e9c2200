//! Checks the file of a checkpoint while its store is in use.

use std::sync::{Arc, Weak};

use quorate_replicator::GroupId;

use super::database::Database;
use super::error::WRONG_PAIRS;
use super::file::{Paths, check_file, exists, open_checkpoint};
use super::first_error::FirstError;
use super::page_sums::PageSums;
use super::{CheckpointError, CheckpointMode, CheckpointStore, PairReader, Pin};
use crate::{Disk, OpenMode};

/// The largest file whose redb pages a scrub checks. That check blocks new checkpoints, so the
/// pages of a larger file are checked only when the node starts.
const PAGE_CHECK_BYTES_MAX: u64 = 16 << 20;

const CACHE_BYTES: usize = 256 << 10;

pub(crate) fn checkpoint_path(group: GroupId) -> String {
    Paths::new(group).file
}

/// Identifies the open file of a store, in order to detect that another file has replaced it.
#[derive(Debug)]
pub(crate) struct FileId(Weak<Database>);

/// Reads the pairs of a checkpoint through a second handle, which has none of them in its cache.
#[derive(Debug)]
pub(crate) struct CheckpointScan {
    tables: Vec<PairReader>,
    first_error: Arc<FirstError>,
    path: String,
    /// Keeps the store from reusing the pages of the pairs, unless it has stopped writing.
    pin: Option<Pin>,
}

impl CheckpointStore {
    /// Opens the checkpoint of a stopped node for reading, and checks all of it.
    pub(crate) fn examine(disk: Arc<dyn Disk>, group: GroupId) -> Result<Self, CheckpointError> {
        Self::examine_file(disk, group, &checkpoint_path(group))
    }

    /// Like [`examine`](Self::examine), for a file at another path.
    pub(crate) fn examine_file(
        disk: Arc<dyn Disk>,
        group: GroupId,
        path: &str,
    ) -> Result<Self, CheckpointError> {
        if exists(&*disk, path)? {
            check_file(&*disk, path, CACHE_BYTES, &PageSums::default())?;
        }
        let paths = Paths { file: path.into(), ..Paths::new(group) };
        let store = Self::open_at(disk, paths, CheckpointMode::ReadOnly, CACHE_BYTES)?;
        let scan = store.scan().map_err(|error| store.damage().unwrap_or(error))?;
        if let Some(mut scan) = scan {
            while scan.step()? {}
        }
        Ok(store)
    }

    pub(crate) fn file_id(&self) -> FileId {
        FileId(self.current.lock().database.as_ref().map(Arc::downgrade).unwrap_or_default())
    }

    pub(crate) fn has_file(&self, file: &FileId) -> bool {
        self.file_id().0.ptr_eq(&file.0)
    }

    /// Returns the corruption that a reader or a writer has hit, such as a backup.
    pub fn damage(&self) -> Option<CheckpointError> {
        damage(&self.first_error, &self.paths.file)
    }

    /// Begins a check, if there is a checkpoint. Fails with `Pinned` while one is being written.
    pub(crate) fn scan(&self) -> Result<Option<CheckpointScan>, CheckpointError> {
        let writer = self.writer.try_lock();
        if writer.is_none() {
            return Err(CheckpointError::Pinned);
        }
        if self.current.lock().database.is_none() {
            return Ok(None);
        }
        let (disk, path) = (&*self.disk, &self.paths.file);
        let file = disk.open(path, OpenMode::Read).inspect(|file| file.evict_cache());
        let has_stopped = self.first_error.check().is_err();
        if has_stopped || file.and_then(|it| it.len()).is_ok_and(|len| len <= PAGE_CHECK_BYTES_MAX)
        {
            check_file(disk, path, CACHE_BYTES, &PageSums::default())?;
        }
        let stored = open_checkpoint(
            disk,
            path,
            CheckpointMode::ReadOnly,
            CACHE_BYTES,
            &PageSums::default(),
        )?;
        let database = stored.database.expect("the file is open");
        if stored.latest != self.current.lock().latest {
            let what = "it does not hold the last checkpoint".into();
            return Err(CheckpointError::Damaged { path: path.clone(), what });
        }
        let Some(latest) = stored.latest else { return Ok(None) };
        let pin = if has_stopped { None } else { self.pin()? };
        let first_error = Arc::<FirstError>::default();
        let second = Pin::new(database, latest, path, Arc::clone(&first_error))
            .map_err(|error| damage(&first_error, path).unwrap_or(error))?;
        let tables = vec![PairReader::machine(&second), PairReader::host(&second)];
        Ok(Some(CheckpointScan { tables, first_error, path: path.clone(), pin }))
    }
}

impl CheckpointScan {
    /// Returns whether the store had stopped when this scan began, which then checks all pages.
    pub(crate) const fn is_after_stop(&self) -> bool {
        self.pin.is_none()
    }

    /// Reads some pairs, and returns whether more remain.
    pub(crate) fn step(&mut self) -> Result<bool, CheckpointError> {
        for table in &mut self.tables {
            let read = table.read_chunk();
            // Without the pin, a write may have reused the pages, which is not corruption.
            self.pin.iter().try_for_each(Pin::check_not_revoked)?;
            if read.map_err(|error| damage(&self.first_error, &self.path).unwrap_or(error))? {
                return Ok(true);
            }
            if !table.is_intact() {
                let what = WRONG_PAIRS.into();
                return Err(CheckpointError::Damaged { path: self.path.clone(), what });
            }
        }
        Ok(false)
    }
}

fn damage(first_error: &FirstError, path: &str) -> Option<CheckpointError> {
    Some(CheckpointError::Damaged { path: path.into(), what: first_error.damage.get()?.clone() })
}
