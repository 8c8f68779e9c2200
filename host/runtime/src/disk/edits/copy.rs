//! Copies a data directory into itself, before an override.

use std::path::Path;
use std::{fs, io};

use quorate_storage::{DataDir, Disk as _, RealDisk, replace_file};

use super::files::is_record;
use crate::disk::generated_key;

/// Makes the `copy`, and leaves `kept_free` bytes. An existing copy stays, because a later start
/// with the same override finds data that has already lost something.
pub(super) fn make(
    (directory, data_dir): (&DataDir, &Path),
    copy: &Path,
    kept_free: u64,
) -> io::Result<()> {
    if matches!(DataDir::peek(&RealDisk::new(copy)), Ok(Some(_))) {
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
