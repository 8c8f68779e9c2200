//! Sets all data of a directory aside, so that its node can start over empty.
//!
//! The MANIFEST is renamed first, so that no node can start on partial data, and is moved last. The
//! directory `damaged-N` is then a complete data directory itself.

use std::io;

use super::error::{DataDirError, disk_error};
use super::files::{CHECKPOINT_DIR, SWITCHED};
use super::manifest::{MANIFEST, read_manifest};
use super::{DATABASE_DIR, DataDir, lock};
use crate::inventory::{INVENTORY_DIR, is_small_file};
use crate::{Disk, LOG_DIR, set_aside};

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
    pub fn set_all_aside(disk: &dyn Disk, store: Option<[u8; 16]>) -> Result<(), DataDirError> {
        let (_lock, failed) = (lock(disk)?, || disk_error("set its data aside"));
        if let Some(manifest) = read_manifest(disk)? {
            if store != Some(manifest.store) {
                return Ok(());
            }
            begin(disk).map_err(failed())?;
        }
        finish(disk).map_err(failed())
    }
}

fn begin(disk: &dyn Disk) -> io::Result<()> {
    let mut earlier = set_aside::list(disk)?;
    earlier.retain(|dir| disk.list(dir).is_ok_and(|it| it.iter().any(|name| name == MANIFEST)));
    if earlier.len() >= DATA_SETS_MAX {
        let earlier = earlier.join(", ");
        return Err(io::Error::other(format!(
            "{earlier} hold earlier data sets; replace the disk, or delete these directories"
        )));
    }
    set_aside::create(disk)?;
    disk.rename(MANIFEST, LEAVING)
}

fn finish(disk: &dyn Disk) -> io::Result<()> {
    let names = disk.list("")?;
    if !names.iter().any(|name| name == LEAVING) {
        return Ok(());
    }
    disk.sync_dir("")?;
    let target = set_aside::list(disk)?.pop().map_or_else(|| set_aside::create(disk), Ok)?;
    let is_data = |name: &&String| {
        [LOG_DIR, CHECKPOINT_DIR, DATABASE_DIR, INVENTORY_DIR].contains(&name.as_str())
            || name.starts_with(SWITCHED)
            || name.ends_with(".approval")
            || is_small_file(name) && *name != KEPT
    };
    names.iter().filter(is_data).try_for_each(|name| move_tree(disk, name, &target))?;
    disk.rename(LEAVING, &format!("{target}/{MANIFEST}"))?;
    disk.sync_dir(&target)?;
    disk.sync_dir("")
}

fn move_tree(disk: &dyn Disk, path: &str, target: &str) -> io::Result<()> {
    let names = match disk.list(path) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotADirectory | io::ErrorKind::NotFound) =>
        {
            return set_aside::move_file(disk, path, target);
        }
        names => names?,
    };
    names.iter().try_for_each(|name| move_tree(disk, &format!("{path}/{name}"), target))?;
    disk.remove_dir(path)?;
    disk.sync_dir(set_aside::parent(path))
}
