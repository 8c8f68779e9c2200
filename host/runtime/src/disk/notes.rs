//! The files through which a node and its operator handle panics and differing states.
//!
//! ```text
//! g0.note       the note of the group; the node writes it, and the operator's commands read it
//! g0.approval   the position of the step that the operator wants skipped
//! set-aside-N/  the states that a repair has replaced
//! ```
//!
//! Files are used because they need neither a quorum nor access rules, and only the node's operator
//! can write them.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_host_core::Note;
use quorate_replicator::{GroupId, OpenError, Position};
use quorate_storage::{DataDir, Disk, Inventory, RealDisk, replace_file};

/// The notes in a data directory.
#[derive(Debug)]
pub struct Notes {
    root: Arc<dyn Disk>,
    /// The id of the data directory. A recovery changes it, which invalidates the notes.
    store: [u8; 16],
    /// The path of the directory, if an operator's command has opened it. The command may run as a
    /// different user than the node, so new files need a change of owner.
    path: Option<PathBuf>,
}

impl Notes {
    pub(crate) fn of(directory: &DataDir) -> Self {
        Self::new(directory.root(), directory.store())
    }

    pub(crate) fn new(root: Arc<dyn Disk>, store: [u8; 16]) -> Self {
        Self { root, store, path: None }
    }

    fn inventory(&self) -> Inventory {
        Inventory::new(Arc::clone(&self.root), self.store)
    }

    /// Opens the notes of a node that may be running.
    ///
    /// # Errors
    ///
    /// `root` is no data directory, or cannot be read.
    pub fn open(root: Arc<dyn Disk>) -> io::Result<Self> {
        Ok(Self { store: DataDir::peek_store(&*root).map_err(io::Error::other)?, root, path: None })
    }

    /// Like [`open`](Self::open), for a directory in the file system.
    ///
    /// # Errors
    ///
    /// As `open`.
    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self { path: Some(path.into()), ..Self::open(Arc::new(RealDisk::new(path)))? })
    }

    /// Returns the notes of the same data in another directory.
    pub(crate) fn copy_in(&self, path: &Path) -> Self {
        Self { root: Arc::new(RealDisk::new(path)), store: self.store, path: None }
    }

    /// Returns whether a process has the directory open.
    pub fn is_node_running(&self) -> bool {
        DataDir::is_in_use(&*self.root)
    }

    /// Returns the note of a group.
    ///
    /// # Errors
    ///
    /// Its file is unreadable or corrupt.
    pub fn read(&self, group: GroupId) -> io::Result<Note> {
        let Some(bytes) = self.inventory().read(&format!("{group}.note"))? else {
            return Ok(Note::default());
        };
        let (store, note) = Note::decode(&bytes).ok_or_else(|| {
            let problem = format!("{group}.note is corrupt; replace the node");
            io::Error::new(io::ErrorKind::InvalidData, problem)
        })?;
        Ok(if store == self.store { note } else { Note::default() })
    }

    /// Returns the notes that the first `groups` groups have.
    pub(crate) fn all(&self, groups: u32) -> Result<BTreeMap<GroupId, Note>, OpenError> {
        let read = (0..groups).map(GroupId::new).map(|group| Ok((group, self.read(group)?)));
        let read: io::Result<_> =
            read.filter(|it| !matches!(it, Ok((_, note)) if *note == Note::default())).collect();
        read.map_err(|error| {
            let problem = format!("cannot read the notes: {error}");
            match error.kind() {
                io::ErrorKind::InvalidData => OpenError::Corrupt { problem },
                _ => OpenError::Directory { directory: "of this node".into(), problem },
            }
        })
    }

    /// Like [`all`](Self::all), but fails if the node must never start again.
    pub(crate) fn for_start(&self, groups: u32) -> Result<BTreeMap<GroupId, Note>, OpenError> {
        let notes = self.all(groups)?;
        match notes.values().find_map(|note| note.lost_entries.clone()) {
            Some(problem) => Err(OpenError::Corrupt { problem }),
            None => Ok(notes),
        }
    }

    /// Stores a note. If it records no panic, this also removes the operator's approval, which
    /// could otherwise apply to another deadline at the same position.
    pub(crate) fn write(&self, group: GroupId, note: &Note) -> io::Result<()> {
        if note.panic.is_none() {
            self.withdraw(group)?;
        }
        let name = format!("{group}.note");
        self.inventory().write(&name, &note.encode(self.store))?;
        let copies = [1, 2].map(|copy| format!("inventory/{name}.{copy}"));
        copies.iter().chain([&name]).try_for_each(|it| self.give_to_node(it))
    }

    /// Asks the node to skip the step at `position`.
    ///
    /// # Errors
    ///
    /// The file cannot be written.
    pub fn approve(&self, position: Position) -> io::Result<()> {
        // Change the owner before the rename, because the node may remove the file as soon as it
        // has its final name.
        let name = format!("{}.approval", position.group);
        let staged = format!("{name}.tmp");
        replace_file(&*self.root, &staged, position.to_string().as_bytes())?;
        self.give_to_node(&staged)?;
        self.root.rename(&staged, &name)?;
        self.root.sync_dir("")
    }

    /// Removes the approval of a group, if it has one.
    ///
    /// # Errors
    ///
    /// The file cannot be removed.
    pub fn withdraw(&self, group: GroupId) -> io::Result<()> {
        match self.root.remove(&format!("{group}.approval")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    pub(crate) fn approval(&self, group: GroupId) -> Option<Position> {
        Position::from_text(
            str::from_utf8(&self.inventory().read(&format!("{group}.approval")).ok()??).ok()?,
        )
    }

    /// Makes the stopped node get the state of a group from its peers.
    ///
    /// # Errors
    ///
    /// The note cannot be read or written.
    pub fn give_up_state(&self, group: GroupId) -> io::Result<()> {
        self.write(group, &self.read(group)?.without_state())
    }

    /// Makes the node's user the owner of a file, if it exists. The node could not read a file that
    /// the operator has created as root.
    fn give_to_node(&self, name: &str) -> io::Result<()> {
        let Some(path) = self.path.as_ref().filter(|it| it.join(name).exists()) else {
            return Ok(());
        };
        lchown(path.join(name), Some(path.join("MANIFEST").metadata()?.uid()), None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn approval_succeeds_although_the_node_takes_it_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let (path, position) = (directory.path(), Position::from_text("g0/1/2.0").unwrap());
        std::fs::write(path.join("MANIFEST"), "").unwrap();
        let root = Arc::new(RealDisk::new(path));
        let notes = Notes { root, store: [0; 16], path: Some(path.into()) };
        std::thread::scope(|scope| {
            let operator = scope.spawn(|| (0..20).try_for_each(|_| notes.approve(position)));
            while !operator.is_finished() {
                notes.withdraw(position.group).unwrap();
            }
            operator.join().unwrap().unwrap();
        });
        notes.approve(position).unwrap();
        assert_eq!(notes.approval(position.group), Some(position));
    }
}
