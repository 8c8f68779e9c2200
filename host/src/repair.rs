//! Sets the state of a stopped node aside, so that it gets that of its peers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use quorate_replicator::{GroupId, OpenError};
use quorate_storage::{DataDir, DataDirError, DataMode, Disk as _, Group, RealDisk};

use crate::notes::Notes;

/// Repairs `group`, or else all groups that the node has found to differ. Their logs and votes
/// stay. Returns the groups, and the directory with their old states.
///
/// # Errors
///
/// The node is running or has no peers, no group differs, or the disk fails.
pub fn repair(
    data_dir: &Path,
    group: Option<GroupId>,
) -> Result<(Vec<GroupId>, PathBuf), OpenError> {
    let refused = |problem: &dyn std::fmt::Display| OpenError::Directory {
        directory: data_dir.display().to_string(),
        problem: problem.to_string(),
    };
    let disk = Arc::new(RealDisk::new(data_dir));
    let opened = DataDir::peek(&*disk).and_then(|identity| {
        DataDir::open(disk, &identity.ok_or(DataDirError::NotSetUp)?, DataMode::Existing, [0; 16])
    });
    let directory = opened.map_err(|error| refused(&error))?;
    let (notes, identity) =
        (Notes::at(data_dir).map_err(|error| refused(&error))?, directory.identity());
    let groups: Vec<_> = match group {
        _ if identity.driver == "local" => {
            return Err(refused(&"driver local has no peers; restore a backup"));
        }
        Some(group) if group.number() >= identity.groups => {
            return Err(refused(&format!("it has no {group}")));
        }
        Some(group) => vec![group],
        None => notes
            .all(identity.groups)?
            .into_iter()
            .filter(|it| it.1.differs)
            .map(|it| it.0)
            .collect(),
    };
    if groups.is_empty() {
        return Err(refused(
            &"the node has not found its state to be wrong; to replace it anyway, name its \
             group with --group",
        ));
    }
    let mut paths = (1_u64..).map(|number| data_dir.join(format!("set-aside-{number}")));
    let aside = paths.find(|path| !path.exists()).expect("some number is unused");
    let set_aside = |group: &GroupId| {
        let (number, target) = (Group::new(group.number()), RealDisk::new(&aside));
        target.create_dir_all("")?;
        directory.copy_checkpoint(number, &target)?;
        let database = data_dir.join("database").join(group.to_string());
        if database.exists() {
            fs::rename(database, aside.join(group.to_string()))?;
            directory.root().sync_dir("database")?;
        }
        target.sync_dir("")?;
        notes.give_up_state(*group)
    };
    groups.iter().try_for_each(set_aside).map_err(|error: io::Error| refused(&error))?;
    Ok((groups, aside))
}
