//! The directories `damaged-N`, which keep the files that a node no longer uses because of
//! corruption.

use std::io;
use std::sync::Arc;

use crate::disk::{list_if_exists, open_if_exists};
use crate::{Disk, OpenMode};

/// Stored; must not change.
pub(crate) const PREFIX: &str = "damaged-";

/// Sets files of the log and of the checkpoints aside.
#[derive(Clone, Debug)]
pub(crate) struct SetAside {
    pub(crate) root: Arc<dyn Disk>,
    /// The path of the active data in `root`: empty, or with a final slash.
    pub(crate) data: String,
}

impl SetAside {
    /// Moves those of the files that exist into a new directory, durably and one after the other.
    ///
    /// A file that cannot move there, because it is on another file system or no inode is left,
    /// stays in its directory as `damaged-N.NAME`.
    pub(crate) fn take(&self, paths: impl IntoIterator<Item = String>) -> io::Result<()> {
        let (root, target) = (&*self.root, next(&*self.root, "")?);
        let exists = |path: &str| open_if_exists(root, path, OpenMode::Read).map(|it| it.is_some());
        for path in paths.into_iter().map(|path| format!("{}{path}", self.data)) {
            if exists(&path)?
                && let Err(error) = move_file(root, &path, &target)
            {
                // The file may have moved before the failure.
                exists(&path)?.then_some(()).ok_or(error)?;
                remove_empty_parents(root, &format!("{target}/{path}"));
                rename_in_place(root, &path)?;
            }
        }
        Ok(())
    }
}

fn rename_in_place(root: &dyn Disk, path: &str) -> io::Result<()> {
    let (dir, name) = path.rsplit_once('/').expect("the log and the checkpoints have directories");
    root.rename(path, &format!("{dir}/{}.{name}", next(root, dir)?))?;
    root.sync_dir(dir)
}

/// Returns the earlier files of `path` that have stayed in its directory.
pub(crate) fn renamed_in_place(root: &dyn Disk, path: &str) -> io::Result<Vec<String>> {
    let (dir, name) = path.rsplit_once('/').expect("the log and the checkpoints have directories");
    let is_earlier = |it: &String| it.starts_with(PREFIX) && it.ends_with(&format!(".{name}"));
    Ok(list_if_exists(root, dir)?
        .into_iter()
        .filter(is_earlier)
        .map(|it| format!("{dir}/{it}"))
        .collect())
}

fn remove_empty_parents(root: &dyn Disk, path: &str) {
    // The call fails for a directory that has files, or was never created.
    path.rmatch_indices('/').for_each(|(at, _)| drop(root.remove_dir(&path[..at])));
}

/// Returns the existing directories, the newest last.
pub(crate) fn list(root: &dyn Disk) -> io::Result<Vec<String>> {
    let number = |name: &String| name.strip_prefix(PREFIX)?.parse().ok();
    let mut numbers: Vec<u32> = root.list("")?.iter().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers.iter().map(|number| format!("{PREFIX}{number}")).collect())
}

/// Returns `damaged-N` with a number that no name in `dir` has.
fn next(root: &dyn Disk, dir: &str) -> io::Result<String> {
    let number = |name: &String| name.strip_prefix(PREFIX)?.split('.').next()?.parse::<u32>().ok();
    let last = root.list(dir)?.iter().filter_map(number).max().unwrap_or(0);
    Ok(format!("{PREFIX}{}", u64::from(last) + 1))
}

/// Returns an empty directory: the newest one if a failed attempt has left it, or else a new one.
pub(crate) fn create(root: &dyn Disk) -> io::Result<String> {
    let unused = list(root)?.pop().filter(|dir| root.list(dir).is_ok_and(|it| it.is_empty()));
    let name = unused.map_or_else(|| next(root, ""), Ok)?;
    root.create_dir_all(&name)?;
    root.sync_dir("").map(|()| name)
}

/// Moves a file to the same path inside `target`.
pub(crate) fn move_file(root: &dyn Disk, path: &str, target: &str) -> io::Result<()> {
    let to = format!("{target}/{path}");
    root.create_dir_all(parent(&to))?;
    root.sync_dir("")?;
    parent(&to).match_indices('/').try_for_each(|(at, _)| root.sync_dir(&to[..at]))?;
    root.rename(path, &to)?;
    root.sync_dir(parent(&to))?;
    root.sync_dir(parent(path))
}

pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}
