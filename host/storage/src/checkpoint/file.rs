//! Creating and opening the checkpoint file of a group.

use std::io;
use std::sync::Arc;

use quorate_replicator::GroupId;
use redb::{Builder, ReadableDatabase, ReadableTable as _};

use super::backend::{FileBackend, OverlayBackend};
use super::database::Database;
use super::error::{CheckpointError, catch_corruption};
use super::meta::{CheckpointMeta, decode_meta};
use super::page_sums::PageSums;
use super::summary::Summary;
use super::tables::{META, META_KEY, create_tables};
use crate::disk::{Fence, open_if_exists, remove_if_exists};
use crate::layout::{CHECKPOINT_DIR, CHECKPOINT_SUFFIX};
use crate::{Disk, DiskFile, OpenMode};

/// The progress that a repair by redb reports once all checksums have matched.
const PROGRESS_AFTER_CHECKSUMS: f64 = 0.6;

/// How a checkpoint file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointMode {
    /// For reading and writing. The first write creates the file if it is missing.
    Create,
    /// For reading only. Nothing is written to the disk.
    ReadOnly,
}

/// Where the files of a group are.
#[derive(Clone, Debug)]
pub(super) struct Paths {
    pub(super) file: String,
    pub(super) new: String,
    pub(super) stage: String,
}

impl Paths {
    pub(super) fn new(group: GroupId) -> Self {
        let path = |suffix: &str| format!("{CHECKPOINT_DIR}/g{}{suffix}", group.number());
        Self { file: path(CHECKPOINT_SUFFIX), new: path(".new"), stage: path(".stage") }
    }
}

/// An open file and the checkpoint that it holds.
#[derive(Clone, Debug)]
pub(super) struct Current {
    /// `None` until the first write, so that an empty group needs no file.
    pub(super) database: Option<Arc<Database>>,
    pub(super) latest: Option<(CheckpointMeta, Summary)>,
}

pub(super) fn exists(disk: &dyn Disk, path: &str) -> Result<bool, CheckpointError> {
    let file = open_if_exists(disk, path, OpenMode::Read);
    Ok(file.map_err(CheckpointError::io(format!("open {path}")))?.is_some())
}

/// Creates a file with empty tables, under a temporary name until it is complete.
pub(super) fn prepare(
    disk: &dyn Disk,
    paths: &Paths,
    cache_bytes: usize,
) -> Result<PageSums, CheckpointError> {
    let failed = || CheckpointError::io(format!("create {}", paths.file));
    remove_if_exists(disk, &paths.new).map_err(failed())?;
    let file = disk.open(&paths.new, OpenMode::CreateNew).map_err(failed())?;
    // Closed at once, because the caller opens it under its final name.
    let sums =
        create_database(file, cache_bytes).map_err(|error| redb_error(error, &paths.new))?.sums();
    disk.rename(&paths.new, &paths.file)
        .and_then(|()| disk.sync_dir(CHECKPOINT_DIR))
        .map_err(failed())?;
    Ok(sums)
}

/// Creates a database with empty tables in an empty file.
pub(super) fn create_database(
    file: Box<dyn DiskFile>,
    cache_bytes: usize,
) -> Result<Database, redb::Error> {
    let sums = PageSums::default();
    let (file, fence) = Fence::around(sums.guard(file));
    let database = builder(cache_bytes).create_with_backend(FileBackend::new(file))?;
    create_tables(&database)?;
    Ok(Database::new(database, sums, fence))
}

/// Like [`open_checkpoint`], but checks all pages first if the file is opened for writing.
///
/// The digests cover only the pairs. redb trusts its own pages, such as the list of free ones, and
/// would carry their corruption into every later commit under a valid checksum. A reader does not
/// need those pages, so it can still rescue the pairs.
pub(super) fn open_checked(
    disk: &dyn Disk,
    path: &str,
    mode: CheckpointMode,
    cache_bytes: usize,
) -> Result<Current, CheckpointError> {
    // The check reads every page that is in use, and so learns their checksums.
    let sums = &PageSums::default();
    let check = || check_file(disk, path, cache_bytes, sums);
    if mode == CheckpointMode::Create {
        check()?;
    }
    match open_checkpoint(disk, path, mode, cache_bytes, sums) {
        // A corrupt format number must not pass for a later version.
        Err(error @ CheckpointError::Newer { .. }) => check().and(Err(error)),
        opened => opened,
    }
}

/// Checks all pages against their checksums, in one pass, and leaves a corrupt file as it is.
pub(super) fn check_file(
    disk: &dyn Disk,
    path: &str,
    cache_bytes: usize,
    sums: &PageSums,
) -> Result<(), CheckpointError> {
    let (file, fence) = Fence::around(sums.guard(open_file(disk, path, OpenMode::Read)?));
    let overlay = OverlayBackend::new(file).map_err(CheckpointError::io(format!("open {path}")))?;
    let mut builder = builder(cache_bytes);
    // After the checksums, redb would read all pages again, only to rebuild its list of free ones.
    builder.set_check_integrity_on_open(true).set_repair_callback(|session| {
        if session.progress() >= PROGRESS_AFTER_CHECKSUMS {
            session.abort();
        }
    });
    match catch_corruption(path, || Ok(builder.create_with_backend(overlay)))? {
        Ok(empty) => drop(Database::new(empty, sums.clone(), fence)),
        Err(redb::DatabaseError::RepairAborted) => {}
        Err(error) => return Err(redb_error(error.into(), path)),
    }
    Ok(())
}

/// Checks all pages against their checksums. Returns `false` if redb had to repair the file.
pub(super) fn check_pages(database: &mut Database, path: &str) -> Result<bool, CheckpointError> {
    let checked = catch_corruption(path, || Ok(database.check_integrity()))?;
    checked.map_err(|error| redb_error(error.into(), path))
}

/// Opens a checkpoint file and reads its metadata.
pub(super) fn open_checkpoint(
    disk: &dyn Disk,
    path: &str,
    mode: CheckpointMode,
    cache_bytes: usize,
    sums: &PageSums,
) -> Result<Current, CheckpointError> {
    catch_corruption(path, || {
        let database = open_database(disk, path, mode, cache_bytes, sums)?;
        let latest = read_meta(&database, path)?;
        Ok(Current { database: Some(Arc::new(database)), latest })
    })
}

pub(super) fn open_database(
    disk: &dyn Disk,
    path: &str,
    mode: CheckpointMode,
    cache_bytes: usize,
    sums: &PageSums,
) -> Result<Database, CheckpointError> {
    let open_mode = match mode {
        CheckpointMode::Create => OpenMode::Write,
        CheckpointMode::ReadOnly => OpenMode::Read,
    };
    let (file, fence) = Fence::around(sums.guard(open_file(disk, path, open_mode)?));
    let opened = match mode {
        CheckpointMode::Create => builder(cache_bytes).create_with_backend(FileBackend::new(file)),
        CheckpointMode::ReadOnly => {
            let overlay =
                OverlayBackend::new(file).map_err(CheckpointError::io(format!("open {path}")))?;
            builder(cache_bytes).create_with_backend(overlay)
        }
    };
    opened
        .map(|it| Database::new(it, sums.clone(), fence))
        .map_err(|error| redb_error(error.into(), path))
}

fn open_file(
    disk: &dyn Disk,
    path: &str,
    mode: OpenMode,
) -> Result<Box<dyn DiskFile>, CheckpointError> {
    disk.open(path, mode).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => CheckpointError::Missing { path: path.to_owned() },
        _ => CheckpointError::io(format!("open {path}"))(error),
    })
}

fn builder(cache_bytes: usize) -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(cache_bytes);
    builder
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
