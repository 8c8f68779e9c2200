//! Sets the state of a stopped node aside, so that the node gets a snapshot from its peers.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use quorate_host_core::Note;
use quorate_replicator::{Capability, GroupId, OpenError};
use quorate_storage::{DataDir, DataDirError, DataMode, Disk as _, RealDisk};

use crate::disk::notes::Notes;
use crate::offline::Offline;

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
    let node = StoppedNode::open(data_dir)?;
    // Refuse a node that has recorded lost entries. A snapshot would not let it start, and its
    // state may be the only copy of the lost writes.
    node.notes.for_start(node.directory.identity().groups)?;
    let groups =
        node.groups(group, |note| !note.is_state_lost && (note.differs || group.is_some()))?;
    if groups.is_empty() {
        return Err(refused(
            data_dir,
            match group {
                Some(_) => "that state is already set aside; start the node",
                None => {
                    "the node has not found its state to be wrong; to replace it anyway, name its \
                 group with --group"
                }
            },
        ));
    }
    let aside = node.set_aside(&groups).map_err(|error| refused(data_dir, error))?;
    Ok((groups, aside))
}

impl Offline<'_> {
    /// See [`Hosted::check_repair`](crate::Hosted::check_repair).
    pub(crate) fn check_repair(&self, only: Option<GroupId>) -> Result<(), OpenError> {
        let why = match self.driver.capabilities().offers(Capability::Repair) {
            false => Some("it has no peers that send snapshots on request".into()),
            // Ignore errors, and trust the declared capability: unreadable data may be the very
            // reason for the repair.
            true => self.snapshot_refusal(only).unwrap_or_default(),
        };
        let Some(why) = why else { return Ok(()) };
        let name = self.driver.name();
        let problem = format!(
            "driver {name} cannot repair this node: {why}; nothing was changed, so restore a backup"
        );
        Err(refused(&self.env.data_dir, problem))
    }

    /// Returns why the engine of a group, by default the first, would get no snapshot.
    fn snapshot_refusal(&self, group: Option<GroupId>) -> Result<Option<String>, OpenError> {
        let (stores, group) = (self.open(DataMode::ReadOnly)?, group.unwrap_or_default());
        let Some(stored) = stores.groups.into_iter().nth(group.number() as usize) else {
            return Ok(None);
        };
        let (store, checkpoint) = (stores.directory.store(), stored.checkpoints.latest());
        let engine = self.driver.probe(self.env, group, store, checkpoint, stored.recovered);
        Ok(engine.map_err(|why| refused(&self.env.data_dir, why))?.request_snapshot().err())
    }
}

/// Brings back the states that [`repair`] has set aside, and that no snapshot has replaced yet.
///
/// # Errors
///
/// The node is running, no group waits for a snapshot, its old state is gone, or the disk fails.
pub fn undo_repair(data_dir: &Path, group: Option<GroupId>) -> Result<Vec<GroupId>, OpenError> {
    let node = StoppedNode::open(data_dir)?;
    let groups = node.groups(group, |note| note.is_state_lost)?;
    if groups.is_empty() {
        return Err(refused(data_dir, "no repair waits for its snapshot"));
    }
    groups
        .iter()
        .try_for_each(|it| node.bring_back(*it))
        .map_err(|error| refused(data_dir, error))?;
    Ok(groups)
}

fn refused(path: &Path, problem: impl std::fmt::Display) -> OpenError {
    OpenError::Directory { directory: path.display().to_string(), problem: problem.to_string() }
}

/// The name prefix of the directories with old states. An increasing number follows it.
const ASIDE: &str = "set-aside-";

struct StoppedNode<'a> {
    path: &'a Path,
    directory: DataDir,
    notes: Notes,
}

impl<'a> StoppedNode<'a> {
    fn open(path: &'a Path) -> Result<Self, OpenError> {
        let disk = Arc::new(RealDisk::new(path));
        let opened = DataDir::peek(&*disk).and_then(|identity| {
            DataDir::open(
                disk,
                &identity.ok_or(DataDirError::NotSetUp)?,
                DataMode::Existing,
                [0; 16],
            )
        });
        let directory = opened.map_err(|error| refused(path, error))?;
        if directory.identity().driver == "local" {
            return Err(refused(path, "driver local has no peers; restore a backup"));
        }
        Ok(Self { path, directory, notes: Notes::at(path).map_err(|error| refused(path, error))? })
    }

    /// Returns the groups whose notes match the predicate. `only` limits the search to one group.
    fn groups(
        &self,
        only: Option<GroupId>,
        fits: impl Fn(&Note) -> bool,
    ) -> Result<Vec<GroupId>, OpenError> {
        let count = self.directory.identity().groups;
        let mut notes = self.notes.all(count)?;
        match only {
            Some(group) if group.number() >= count => {
                Err(refused(self.path, format!("it has no {group}")))
            }
            Some(group) => {
                Ok(Vec::from_iter(fits(notes.entry(group).or_default()).then_some(group)))
            }
            None => Ok(notes.into_iter().filter(|it| fits(&it.1)).map(|it| it.0).collect()),
        }
    }

    /// Returns the numbers of the earlier repairs.
    fn repairs(&self) -> io::Result<impl Iterator<Item = u32>> {
        let names = fs::read_dir(self.path)?.flatten().map(|entry| entry.file_name());
        Ok(names.filter_map(|name| name.to_str()?.strip_prefix(ASIDE)?.parse().ok()))
    }

    fn set_aside(&self, groups: &[GroupId]) -> io::Result<PathBuf> {
        let number = u64::from(self.repairs()?.max().unwrap_or(0)) + 1;
        let aside = self.path.join(format!("{ASIDE}{number}"));
        let target = RealDisk::new(&aside);
        target.create_dir_all("")?;
        for group in groups {
            self.directory.copy_checkpoint(*group, &target)?;
            self.notes.copy_in(&aside).write(*group, &self.notes.read(*group)?)?;
            move_database(*group, &self.path.join("database"), &aside)?;
            self.notes.give_up_state(*group)?;
        }
        Ok(aside)
    }

    /// Undoes the last repair of `group`. The checkpoint needs no move, because a repair only
    /// copies it.
    fn bring_back(&self, group: GroupId) -> io::Result<()> {
        let aside = |number: u32| self.path.join(format!("{ASIDE}{number}"));
        let last =
            self.repairs()?.filter(|it| aside(*it).join(format!("{group}.note")).exists()).max();
        let aside =
            aside(last.ok_or_else(|| io::Error::other(format!("no {ASIDE}N has {group}")))?);
        let mut note = self.notes.copy_in(&aside).read(group)?;
        // These concern the log, which has stayed in use.
        let Note { skipped, lost_entries, .. } = self.notes.read(group)?;
        (note.skipped, note.lost_entries) = (skipped, lost_entries);
        move_database(group, &aside, &self.path.join("database"))?;
        self.notes.write(group, &note)
    }
}

/// Moves the database of a group, if it has one. It replaces the empty one that a start has made.
fn move_database(group: GroupId, from: &Path, to: &Path) -> io::Result<()> {
    let [source, target] = [from, to].map(|parent| parent.join(group.to_string()));
    if !source.exists() {
        return Ok(());
    }
    if target.exists() {
        fs::remove_dir_all(&target)?;
    }
    fs::rename(source, target)?;
    [to, from].into_iter().try_for_each(|parent| RealDisk::new(parent).sync_dir(""))
}
