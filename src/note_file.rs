//! A small text file in the data directory, with what a node must know before it has its state.

use std::io::{self, Write as _};
use std::path::PathBuf;

use quorate_replicator::Durability;

use crate::Config;

/// A file that the node can do without. A node in memory has none.
#[derive(Clone, Debug)]
pub(crate) struct NoteFile(Option<PathBuf>);

impl NoteFile {
    pub(crate) fn new(config: &Config, name: &str) -> Self {
        Self((config.node.durability == Durability::Disk).then(|| config.node.data_dir.join(name)))
    }

    /// Returns the text, which is empty if the file is missing or unreadable.
    pub(crate) fn read(&self) -> String {
        self.0.as_ref().and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default()
    }

    /// Replaces the text atomically. The node must have the directory open.
    pub(crate) async fn write(&self, text: String) -> Result<(), String> {
        let Some(path) = self.0.clone() else { return Ok(()) };
        let failed = format!("cannot write {}", path.display());
        let write = move || {
            let next = path.with_extension("next");
            let mut file = std::fs::File::create(&next)?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            std::fs::rename(next, path)
        };
        let written = tokio::task::spawn_blocking(write).await.map_err(io::Error::other);
        written.flatten().map_err(|error| format!("{failed}: {error}"))
    }
}
