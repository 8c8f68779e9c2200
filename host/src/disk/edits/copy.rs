//! Copies a data directory into itself, once for each deployment of a program.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_storage::{DataDir, Disk as _, RealDisk, replace_file};

use super::builds::Builds;
use super::files::is_record;
use crate::disk::generated_key;

/// Returns the place of the copy for the newest build.
pub(super) fn place(data_dir: &Path, builds: &Builds) -> PathBuf {
    data_dir.join(format!("kept-log-{}", builds.entries_at_start()))
}

pub(super) fn is_complete(copy: &Path) -> bool {
    matches!(DataDir::peek(&RealDisk::new(copy)), Ok(Some(_)))
}

/// Makes the `copy` unless it exists, and leaves `kept_free` bytes. Earlier copies stay, because
/// each may be the only one that its program can open.
pub(super) fn make(
    (directory, data_dir): (&DataDir, &Path),
    copy: &Path,
    kept_free: u64,
) -> io::Result<()> {
    if is_complete(copy) {
        return Ok(());
    }
    if copy.try_exists()? {
        fs::remove_dir_all(copy)?;
    }
    let root = directory.root();
    let needed = directory.bytes().map_err(io::Error::other)?.saturating_add(kept_free);
    if let Some(free) = root.free_bytes().filter(|free| *free < needed) {
        let problem = format!("the disk needs {} MiB more", (needed - free).div_ceil(1 << 20));
        return Err(io::Error::new(io::ErrorKind::StorageFull, problem));
    }
    fill((directory, data_dir), copy).inspect_err(|_| drop(fs::remove_dir_all(copy)))?;
    root.sync_dir("")
}

/// Copies all that a node needs to start. With the records about edits, the `copy` is guarded too,
/// once it has taken the place of the directory.
pub(crate) fn fill((directory, data_dir): (&DataDir, &Path), copy: &Path) -> io::Result<()> {
    let disk = RealDisk::new(copy);
    disk.create_dir_all("")?;
    for name in directory.root().list("")?.iter().filter(|name| is_record(name)) {
        replace_file(&disk, name, &fs::read(data_dir.join(name))?)?;
    }
    generated_key::copy(data_dir, directory.store(), copy)?;
    directory.copy_to(&disk).map(drop).map_err(io::Error::other)
}

/// Renames the copy of an earlier deployment. A directory that was put back can reach the same
/// index again, with other data.
pub(super) fn vacate(place: &Path) -> io::Result<()> {
    let mut names = (1..).map(|number: u64| place.with_extension(number.to_string()));
    match names.find(|name| !name.exists()).filter(|_| is_complete(place)) {
        Some(name) => fs::rename(place, name),
        None => Ok(()),
    }
}
