//! Objects as files in a directory. All functions block.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
#[cfg(unix)]
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use quorate_storage::files::flush_if_supported;

use crate::objects::error::Failure;
use crate::objects::object::Object;

/// The folder of unfinished files. It is not a valid name, so no listing shows it.
const UNFINISHED: &str = ".unfinished";

/// An unfinished file of this age was left by a process that crashed.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) fn put(root: &Path, name: &str, bytes: &[u8]) -> Result<(), Failure> {
    let (path, unfinished) = (root.join(name), root.join(UNFINISHED));
    let folder = path.parent().expect("a name has a segment");
    create_durably(root, folder)?;
    create_durably(root, &unfinished)?;
    remove_abandoned(&unfinished);
    // Only the owner can read a temporary file.
    let mut file = tempfile::NamedTempFile::new_in(&unfinished)?;
    inherit_owner(file.as_file(), folder)?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(&path).map_err(|error| error.error)?;
    Ok(flush_if_supported(folder)?)
}

pub(crate) fn get(root: &Path, name: &str, bytes_max: u64) -> Result<Option<Bytes>, Failure> {
    let Some(file) = if_exists(File::open(root.join(name)))? else { return Ok(None) };
    let length = file.metadata()?.len();
    if length > bytes_max {
        return Err(Failure::TooLarge(bytes_max));
    }
    let mut bytes = Vec::with_capacity(length as usize);
    file.take(length).read_to_end(&mut bytes)?;
    Ok(Some(bytes.into()))
}

pub(crate) fn list(root: &Path, folder: &str) -> Result<Vec<Object>, Failure> {
    let mut objects = Vec::new();
    for entry in if_exists(fs::read_dir(root.join(folder)))?.into_iter().flatten() {
        let entry = entry?;
        // Another process may delete the file meanwhile.
        let Some(metadata) = if_exists(fs::metadata(entry.path()))? else { continue };
        if let Ok(name) = entry.file_name().into_string()
            && metadata.is_file()
        {
            objects.push(Object { name, bytes: metadata.len(), modified: metadata.modified()? });
        }
    }
    Ok(objects)
}

pub(crate) fn delete(root: &Path, name: &str) -> Result<(), Failure> {
    let path = root.join(name);
    if if_exists(fs::remove_file(&path))?.is_some() {
        flush_if_supported(path.parent().expect("a name has a segment"))?;
    }
    Ok(())
}

/// Creates a directory and its missing parents, for their owner only.
fn create_durably(root: &Path, directory: &Path) -> io::Result<()> {
    let Some(parent) = directory.parent().filter(|_| !directory.is_dir()) else { return Ok(()) };
    create_durably(root, parent)?;
    let mut builder = DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    // With `recursive`, a directory that another process has just created is no error.
    builder.recursive(true).create(directory)?;
    // The owner of a directory above the store has no claim to the data.
    if parent.starts_with(root) {
        let created = File::open(directory)?;
        #[cfg(unix)]
        if created.metadata()?.ino() != fs::symlink_metadata(directory)?.ino() {
            return Err(io::Error::other("a new folder was replaced by a link"));
        }
        inherit_owner(&created, parent)?;
    }
    flush_if_supported(parent)
}

/// Gives a new file of root to the owner of its folder. A service that shares the store with a
/// command of root could otherwise not read it.
fn inherit_owner(file: &File, folder: &Path) -> io::Result<()> {
    #[cfg(unix)]
    if file.metadata()?.uid() == 0 {
        let folder = fs::metadata(folder)?;
        if folder.uid() != 0 {
            fchown(file, Some(folder.uid()), Some(folder.gid()))?;
        }
    }
    Ok(())
}

/// Ignores errors, since leftovers only waste space.
fn remove_abandoned(unfinished: &Path) {
    for entry in fs::read_dir(unfinished).into_iter().flatten().flatten() {
        let modified = entry.metadata().and_then(|metadata| metadata.modified());
        if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
