//! A small text file in the data directory, with what a node must know before it has its state.

use std::io;
use std::path::PathBuf;

use quorate_replicator::Durability;
use quorate_storage::{RealDisk, replace_file};

use crate::Config;

/// A file that the node can do without. A node in memory has none.
#[derive(Clone, Debug)]
pub(crate) struct NoteFile {
    directory: Option<PathBuf>,
    name: &'static str,
}

impl NoteFile {
    pub(crate) fn new(config: &Config, name: &'static str) -> Self {
        let has_disk = config.node.durability == Durability::Disk;
        Self { directory: has_disk.then(|| config.node.data_dir.clone()), name }
    }

    /// Returns the text, which is empty if the file is missing or unreadable.
    pub(crate) fn read(&self) -> String {
        let read = |directory: &PathBuf| std::fs::read_to_string(directory.join(self.name)).ok();
        self.directory.as_ref().and_then(read).unwrap_or_default()
    }

    /// Replaces the text atomically and durably. The node must have the directory open.
    pub(crate) async fn write(&self, text: String) -> Result<(), String> {
        let Self { directory: Some(directory), name } = self.clone() else { return Ok(()) };
        let failed = format!("cannot write {}", directory.join(name).display());
        let write = move || replace_file(&RealDisk::new(directory), name, text.as_bytes());
        let written = tokio::task::spawn_blocking(write).await.map_err(io::Error::other);
        written.flatten().map_err(|error| format!("{failed}: {error}"))
    }
}
