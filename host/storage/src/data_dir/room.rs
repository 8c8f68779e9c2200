//! Checks that a repair can finish, before it moves any file.

use std::io;

use super::files::in_data;
use crate::disk::remove_if_exists;
use crate::{Disk, OpenMode};

/// About how many files and directories the replacement of a checkpoint creates.
pub(super) const FILES_FOR_CHECKPOINT: u32 = 8;

/// About how many files and directories an empty node creates, besides its checkpoints.
pub(super) const FILES_FOR_NODE: u32 = 32;

/// Checks that `count` files can be created in `dir`. The free space says nothing about inodes,
/// quotas and permissions.
pub(super) fn check_files(disk: &dyn Disk, dir: &str, count: u32) -> io::Result<()> {
    let paths = || (0..count).map(|number| in_data(dir, &format!("room-{number}.tmp")));
    disk.create_dir_all(dir)?;
    let created = paths().try_for_each(|path| disk.open(&path, OpenMode::Create).map(drop));
    let removed = paths().try_for_each(|path| remove_if_exists(disk, &path));
    created.and(removed)
}

/// Checks that a file can move from `dir` into the root, which needs a common file system.
pub(super) fn check_move(disk: &dyn Disk, dir: &str) -> io::Result<()> {
    let (from, to) = (in_data(dir, "move.tmp"), "move.tmp");
    let moved = disk.open(&from, OpenMode::Create).and_then(|_| disk.rename(&from, to));
    let removed = [&from, to].into_iter().try_for_each(|path| remove_if_exists(disk, path));
    moved.and(removed)?;
    disk.sync_dir(dir)
}
