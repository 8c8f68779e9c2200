//! The directories `damaged-N`, which keep the files that a node no longer uses because of damage.

use std::io;
use std::sync::Arc;

use crate::disk::open_if_exists;
use crate::{Disk, OpenMode};

/// Stored; must not change.
const PREFIX: &str = "damaged-";

/// Sets files of the log and of the checkpoints aside.
#[derive(Clone, Debug)]
pub(crate) struct SetAside {
    pub(crate) root: Arc<dyn Disk>,
    /// The path of the active data in `root`: empty, or with a final slash.
    pub(crate) data: String,
}

impl SetAside {
    /// Moves those of the files that exist into a new directory, durably and one after the other.
    pub(crate) fn take(&self, paths: impl IntoIterator<Item = String>) -> io::Result<()> {
        let (root, mut target) = (&*self.root, None);
        for path in paths.into_iter().map(|path| format!("{}{path}", self.data)) {
            if open_if_exists(root, &path, OpenMode::Read)?.is_some() {
                let dir = target.take().map_or_else(|| create(root), Ok)?;
                move_file(root, &path, target.insert(dir))?;
            }
        }
        Ok(())
    }
}

fn numbers(root: &dyn Disk) -> io::Result<Vec<u32>> {
    let number = |name: &String| name.strip_prefix(PREFIX)?.parse().ok();
    let mut numbers: Vec<_> = root.list("")?.iter().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the existing directories, the newest last.
pub(crate) fn list(root: &dyn Disk) -> io::Result<Vec<String>> {
    Ok(numbers(root)?.iter().map(|number| format!("{PREFIX}{number}")).collect())
}

/// Creates the next directory, and returns its name.
pub(crate) fn create(root: &dyn Disk) -> io::Result<String> {
    let name = format!("{PREFIX}{}", u64::from(numbers(root)?.pop().unwrap_or(0)) + 1);
    root.create_dir_all(&name)?;
    root.sync_dir("").map(|()| name)
}

/// Moves a file to the same path inside `target`.
pub(crate) fn move_file(root: &dyn Disk, path: &str, target: &str) -> io::Result<()> {
    let to = format!("{target}/{path}");
    root.create_dir_all(parent(&to))?;
    parent(&to).match_indices('/').try_for_each(|(at, _)| root.sync_dir(&to[..at]))?;
    root.rename(path, &to)?;
    root.sync_dir(parent(&to))?;
    root.sync_dir(parent(path))
}

pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}
