//! Names, reads and removes the files that guard a data directory against code changes.
//!
//! A *results file* has the values that a single node has computed since its last checkpoint, so
//! that a new build does not recompute them differently.

use std::io;

use quorate_replicator::{GroupId, OpenError};
use quorate_storage::{Disk, Inventory};

use super::drops;

/// The operator writes override ids into this file. A start that needs none of them removes the
/// file, so that it cannot allow a later loss.
pub(super) const CONSENT: &str = "CONSENT";

const RESULTS: &str = "RESULTS";

/// Releases before 0.2.0 write this file when they start. They do not update the results files, so
/// its presence means that those are stale.
pub(super) const OLDER_RELEASE: &str = "BUILD";

/// Returns whether `name` is a results file, or a record of dropped fields.
pub(super) fn is_record(name: &str) -> bool {
    name.starts_with(RESULTS) || name.ends_with(drops::SUFFIX)
}

/// Returns the name of a group's results file. That of the first group has no suffix.
pub(super) fn results_file(group: GroupId) -> String {
    if group.number() == 0 { RESULTS.into() } else { format!("{RESULTS}.{group}") }
}

pub(super) fn drops_file(group: GroupId) -> String {
    format!("{group}{}", drops::SUFFIX)
}

/// Drops all but ASCII, so that a file in UTF-16 or with a byte order mark has the same text.
pub(super) fn read(files: &Inventory, name: &str) -> io::Result<Option<String>> {
    let ascii =
        |bytes: Vec<u8>| bytes.into_iter().filter(|it| (1..128).contains(it)).map(char::from);
    Ok(files.read(name)?.map(|bytes| ascii(bytes).collect()))
}

pub(super) fn remove(root: &dyn Disk, name: &str) -> io::Result<()> {
    match root.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| root.sync_dir("")),
    }
}

pub(super) fn unusable(name: &str, problem: &dyn std::fmt::Display) -> OpenError {
    let problem = format!("cannot use the file {name}: {problem}");
    OpenError::Directory { directory: "of this node".into(), problem }
}
