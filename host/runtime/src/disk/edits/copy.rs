//! Makes a safety copy of a data directory, in a subdirectory, before an override loses data.

use std::path::Path;
use std::{fs, io};

use quorate_storage::{DataDir, Disk as _, RealDisk, replace_file};

use super::files::is_record;
use crate::disk::generated_key;

/// Copies the data to `copy`, leaving at least `kept_free` bytes free on the disk.
///
/// An existing complete copy is not replaced. It comes from an earlier start with the same
/// override, and has data that may have been lost since.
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

/// Copies all that a node needs to start. This includes the files that guard against code changes,
/// so the same checks apply if the `copy` replaces the directory.
pub(crate) fn fill((directory, data_dir): (&DataDir, &Path), copy: &Path) -> io::Result<()> {
    let disk = RealDisk::new(copy);
    disk.create_dir_all("")?;
    for name in directory.root().list("")?.iter().filter(|name| is_record(name)) {
        replace_file(&disk, name, &fs::read(data_dir.join(name))?)?;
    }
    generated_key::copy(data_dir, directory.store(), copy)?;
    directory.copy_to(&disk).map(drop).map_err(io::Error::other)
}
