//! The files of the log and the checkpoints: finding, copying and removing them.

use std::collections::BTreeSet;
use std::io;

use crate::disk::{list_if_exists, read_sectors};
use crate::inventory::{GUARD_DIR, GUARD_SUBDIR, INVENTORY_DIR, is_small_file};
use crate::layout::{CHECKPOINT_SUFFIX, SEGMENT_PREFIX, SWITCHED};
use crate::{CHECKPOINT_DIR, Disk, LOG_DIR, OpenMode, set_aside};

/// The chunk size for copying. All-zero chunks of a checkpoint become holes in the copy.
const COPY_BYTES: usize = 1 << 20;

/// Returns the path of the data after `switched` driver switches.
pub(super) fn data_path(switched: u32) -> String {
    if switched == 0 { String::new() } else { format!("{SWITCHED}{switched}") }
}

/// Copies the checkpoints in `data` to `to`, and syncs their directory.
pub(super) fn copy_checkpoints(data: &dyn Disk, to: &dyn Disk) -> io::Result<()> {
    to.create_dir_all(CHECKPOINT_DIR)?;
    for name in list_if_exists(data, CHECKPOINT_DIR)? {
        if name.ends_with(CHECKPOINT_SUFFIX) && holds_data(&name) {
            let path = format!("{CHECKPOINT_DIR}/{name}");
            copy_file(data, &path, to, &path)?;
        }
    }
    to.sync_dir(CHECKPOINT_DIR)
}

pub(super) fn copy_checkpoint(data: &dyn Disk, group: u32, to: &dyn Disk) -> io::Result<()> {
    let name = format!("g{group}{CHECKPOINT_SUFFIX}");
    if list_if_exists(data, CHECKPOINT_DIR)?.contains(&name) {
        copy_file(data, &format!("{CHECKPOINT_DIR}/{name}"), to, &name)?;
    }
    Ok(())
}

/// Durably copies the files in `data` to the directory `root` of `to`. Returns the bytes read.
pub(super) fn copy_data(data: &dyn Disk, to: &dyn Disk, root: &str) -> io::Result<u64> {
    to.create_dir_all(root)?;
    let mut copied = 0;
    for (dir, name) in list_data(data)? {
        to.create_dir_all(&in_data(root, dir))?;
        let path = format!("{dir}/{name}");
        copied += copy_file(data, &path, to, &in_data(root, &path))?;
    }
    for dir in [LOG_DIR, CHECKPOINT_DIR] {
        to.create_dir_all(&in_data(root, dir))?;
        to.sync_dir(&in_data(root, dir))?;
    }
    to.sync_dir(root)?;
    to.sync_dir("")?;
    Ok(copied)
}

/// Returns the total size of the files that [`copy_data`] copies.
pub(super) fn measure_data(data: &dyn Disk) -> io::Result<u64> {
    let len = |(dir, name)| data.open(&format!("{dir}/{name}"), OpenMode::Read)?.len();
    list_data(data)?.into_iter().map(len).sum()
}

/// Durably copies the small files of a directory and its inventory. Returns the bytes read.
pub(super) fn copy_inventory(disk: &dyn Disk, to: &dyn Disk) -> io::Result<u64> {
    let mut copied = 0;
    for dir in ["", INVENTORY_DIR, GUARD_SUBDIR] {
        let mut names = list_if_exists(disk, dir)?;
        names.retain(|name| !dir.is_empty() || is_small_file(name));
        for name in &names {
            let path = in_data(dir, name);
            to.create_dir_all(dir)?;
            copied += copy_file(disk, &path, to, &path)?;
        }
        if !names.is_empty() {
            to.sync_dir(dir)?;
            to.sync_dir(set_aside::parent(dir))?;
        }
    }
    to.sync_dir("")?;
    Ok(copied)
}

/// Returns the number of driver switches before each set of data on `disk`.
pub(super) fn data_numbers(disk: &dyn Disk) -> io::Result<BTreeSet<u32>> {
    let number = |name: String| match &*name {
        GUARD_DIR => None,
        LOG_DIR | CHECKPOINT_DIR => Some(0),
        name => name.strip_prefix(SWITCHED)?.parse().ok(),
    };
    Ok(disk.list("")?.into_iter().filter_map(number).collect())
}

/// Removes all data from `disk`, except that after `active` driver switches.
pub(super) fn remove_inactive(disk: &dyn Disk, active: u32) -> io::Result<()> {
    let mut inactive = data_numbers(disk)?.into_iter().filter(|number| *number != active);
    inactive.try_for_each(|number| remove_data(disk, number))
}

/// Returns whether a file in the directory of the log is a spare segment.
pub(super) fn is_spare(name: &str) -> bool {
    name.starts_with("spare-")
}

fn holds_data(name: &str) -> bool {
    !is_spare(name) && !name.starts_with(set_aside::PREFIX)
}

/// Lists the files in `data` as directory and name, except those that are spare or set aside.
fn list_data(data: &dyn Disk) -> io::Result<Vec<(&'static str, String)>> {
    let mut files = Vec::new();
    for dir in [LOG_DIR, CHECKPOINT_DIR] {
        let names = list_if_exists(data, dir)?.into_iter();
        files.extend(names.filter(|name| holds_data(name)).map(|name| (dir, name)));
    }
    Ok(files)
}

/// A path in the directory that holds the data, which may be the root.
pub(super) fn in_data(data: &str, path: &str) -> String {
    if data.is_empty() { path.to_owned() } else { format!("{data}/{path}") }
}

/// Removes the data after `switched` driver switches.
pub(super) fn remove_data(disk: &dyn Disk, switched: u32) -> io::Result<()> {
    let data = data_path(switched);
    for dir in [LOG_DIR, CHECKPOINT_DIR] {
        let dir = in_data(&data, dir);
        for name in list_if_exists(disk, &dir)? {
            // Leave unrelated files alone.
            if [SEGMENT_PREFIX, "spare-", "g"].iter().any(|ours| name.starts_with(ours)) {
                disk.remove(&format!("{dir}/{name}"))?;
            }
        }
        remove_dir_if_empty(disk, &dir)?;
    }
    if !data.is_empty() {
        remove_dir_if_empty(disk, &data)?;
    }
    Ok(())
}

fn remove_dir_if_empty(disk: &dyn Disk, dir: &str) -> io::Result<()> {
    match disk.remove_dir(dir).map_err(|error| (error.kind(), error)) {
        Err((io::ErrorKind::NotFound | io::ErrorKind::DirectoryNotEmpty, _)) | Ok(()) => Ok(()),
        Err((_, error)) => Err(error),
    }
}

pub(super) fn copy_file(from: &dyn Disk, path: &str, to: &dyn Disk, copy: &str) -> io::Result<u64> {
    let file = from.open(path, OpenMode::Read)?;
    let copy = to.open(copy, OpenMode::CreateNew)?;
    let len = file.len()?;
    copy.set_len(len)?;
    let mut bytes = vec![0; COPY_BYTES];
    let mut at = 0;
    while at < len {
        let now = usize::try_from(len - at).map_or(COPY_BYTES, |left| left.min(COPY_BYTES));
        let bytes = &mut bytes[..now];
        // A recovery must be able to copy a corrupt directory. Checksums show the zeros as
        // corruption.
        match path.starts_with(LOG_DIR) || path.starts_with(INVENTORY_DIR) {
            true => drop(read_sectors(&*file, at, bytes)?),
            false => file.read_at(at, bytes)?,
        }
        // The log relies on preallocated space, so its copy must have no holes.
        if path.starts_with(LOG_DIR) || bytes.iter().any(|byte| *byte != 0) {
            copy.write_at(at, bytes)?;
        }
        at += now as u64;
    }
    copy.sync()?;
    Ok(len)
}
