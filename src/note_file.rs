//! A small text file in the data directory, with what a node must know before it has its state.

use std::io;
use std::path::PathBuf;

use quorate_replicator::Durability;
use quorate_storage::{RealDisk, replace_file};

use crate::Config;

/// A file that the node can do without. A node in memory has none.
#[derive(Debug)]
pub(crate) struct NoteFile {
    directory: Option<PathBuf>,
    name: &'static str,
    text: String,
}

impl NoteFile {
    pub(crate) fn new(config: &Config, name: &'static str) -> Self {
        let has_disk = config.node.durability == Durability::Disk;
        let directory = has_disk.then(|| config.node.data_dir.clone());
        let text = directory.as_ref().and_then(|it| std::fs::read_to_string(it.join(name)).ok());
        Self { directory, name, text: text.unwrap_or_default() }
    }

    /// Returns the text, which is empty if the file is missing or unreadable.
    pub(crate) fn read(&self) -> &str {
        &self.text
    }

    /// Replaces the text atomically and durably, if it differs. The node must have the directory
    /// open.
    pub(crate) async fn write(&mut self, text: String) -> Result<(), String> {
        let Some(directory) = self.directory.clone().filter(|_| text != self.text) else {
            return Ok(());
        };
        let (name, failed) =
            (self.name, format!("cannot write {}", directory.join(self.name).display()));
        let write =
            move || replace_file(&RealDisk::new(directory), name, text.as_bytes()).map(|()| text);
        let written = tokio::task::spawn_blocking(write).await.map_err(io::Error::other);
        self.text = written.flatten().map_err(|error| format!("{failed}: {error}"))?;
        Ok(())
    }
}

/// A note that holds only for the present data. A restore or a recovery gives that a new id.
#[cfg(feature = "quic")]
#[derive(Debug)]
pub(crate) struct DataNote {
    file: NoteFile,
    /// The id of the data, with which the text begins.
    prefix: String,
}

#[cfg(feature = "quic")]
impl DataNote {
    pub(crate) fn new(config: &Config, name: &'static str) -> Self {
        let store = quorate_storage::DataDir::peek_store(&RealDisk::new(&config.node.data_dir))
            .unwrap_or_default();
        Self {
            file: NoteFile::new(config, name),
            prefix: format!("{:032x} ", u128::from_be_bytes(store)),
        }
    }

    pub(crate) fn read(&self) -> Option<&str> {
        self.file.read().trim_end().strip_prefix(&self.prefix)
    }

    pub(crate) async fn write(&mut self, text: &str) -> Result<(), String> {
        self.file.write(format!("{}{text}\n", self.prefix)).await
    }
}
