//! Sets all data of a directory aside, so that its node can start over empty.
//!
//! The MANIFEST is renamed first, so that no node can start on partial data, and is moved last. The
//! directory `damaged-N` is then a complete data directory itself. Spare segments hold no data,
//! and are removed to free space for the new log.

use std::io;

use super::error::{DataDirError, disk_error};
use super::files::is_spare;
use super::manifest::{MANIFEST, read_manifest};
use super::{DATABASE_DIR, DataDir, lock, room};
use crate::inventory::{INVENTORY_DIR, is_small_file};
use crate::layout::SWITCHED;
use crate::{CHECKPOINT_DIR, Disk, LOG_DIR, set_aside};

/// Stored; must not change.
const LEAVING: &str = "MANIFEST.leaving";

/// The file that stays in place, because revocations apply to the whole cluster.
const KEPT: &str = "REVOKED";

/// How often a directory may set its data aside. After that, an operator must look at the disk.
const DATA_SETS_MAX: usize = 3;

impl DataDir {
    /// Moves all data to `damaged-N`, if the directory's id is `store`. With `None`, this only
    /// finishes an interrupted move.
    ///
    /// # Errors
    ///
    /// The directory is in use, has set its data aside three times before, or the disk fails.
    /// Nothing moves if a part is on another file system, or too few files can be created.
    pub fn set_all_aside(disk: &dyn Disk, store: Option<[u8; 16]>) -> Result<(), DataDirError> {
        let (_lock, failed) = (lock(disk)?, || disk_error("set its data aside"));
        if let Some(manifest) = read_manifest(disk)? {
            if store != Some(manifest.store) {
                return Ok(());
            }
            begin(disk, manifest.identity.groups).map_err(failed())?;
        }
        finish(disk).map_err(failed())
    }
}

fn begin(disk: &dyn Disk, groups: u32) -> io::Result<()> {
    let mut earlier = set_aside::list(disk)?;
    earlier.retain(|dir| disk.list(dir).is_ok_and(|it| it.iter().any(|name| name == MANIFEST)));
    if earlier.len() >= DATA_SETS_MAX {
        let earlier = earlier.join(", ");
        return Err(io::Error::other(format!(
            "{earlier} hold earlier data sets; replace the disk, or delete these directories"
        )));
    }
    room::check_files(disk, "", room::FILES_FOR_NODE + groups).map_err(|error| {
        io::Error::other(format!("{error}; free some space and inodes, and start the node again"))
    })?;
    disk.list("")?.iter().filter(|it| is_data(it)).try_for_each(|it| check_tree(disk, it))?;
    set_aside::create(disk)?;
    disk.rename(MANIFEST, LEAVING)
}

fn is_data(name: &str) -> bool {
    [LOG_DIR, CHECKPOINT_DIR, DATABASE_DIR, INVENTORY_DIR].contains(&name)
        || name.starts_with(SWITCHED)
        || name.ends_with(".approval")
        || is_small_file(name) && name != KEPT
}

/// Returns the paths in a directory, or `None` if `path` is a file.
fn children(disk: &dyn Disk, path: &str) -> io::Result<Option<Vec<String>>> {
    match disk.list(path) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotADirectory | io::ErrorKind::NotFound) =>
        {
            Ok(None)
        }
        names => Ok(Some(names?.iter().map(|name| format!("{path}/{name}")).collect())),
    }
}

fn check_tree(disk: &dyn Disk, path: &str) -> io::Result<()> {
    let Some(paths) = children(disk, path)?.filter(|it| !it.is_empty()) else { return Ok(()) };
    room::check_move(disk, path).map_err(|error| {
        io::Error::other(format!(
            "the files in `{path}` cannot move: {error}; move them out of the data directory, and \
             start the node again"
        ))
    })?;
    paths.iter().try_for_each(|path| check_tree(disk, path))
}

fn finish(disk: &dyn Disk) -> io::Result<()> {
    let names = disk.list("")?;
    if !names.iter().any(|name| name == LEAVING) {
        return Ok(());
    }
    disk.sync_dir("")?;
    let target = set_aside::list(disk)?.pop().map_or_else(|| set_aside::create(disk), Ok)?;
    names.iter().filter(|it| is_data(it)).try_for_each(|name| move_tree(disk, name, &target))?;
    disk.rename(LEAVING, &format!("{target}/{MANIFEST}"))?;
    disk.sync_dir(&target)?;
    disk.sync_dir("")
}

fn move_tree(disk: &dyn Disk, path: &str, target: &str) -> io::Result<()> {
    let Some(paths) = children(disk, path)? else {
        let is_spare =
            !path.starts_with(DATABASE_DIR) && path.rsplit('/').next().is_some_and(is_spare);
        return if is_spare { disk.remove(path) } else { set_aside::move_file(disk, path, target) };
    };
    paths.iter().try_for_each(|path| move_tree(disk, path, target))?;
    disk.sync_dir(path)?;
    match disk.remove_dir(path).map_err(|error| (error.kind(), error)) {
        // A symbolic link or a mount point stays, for the new files.
        Err((io::ErrorKind::NotADirectory | io::ErrorKind::ResourceBusy, _)) | Ok(()) => {}
        Err((_, error)) => return Err(error),
    }
    disk.sync_dir(set_aside::parent(path))
}
