//! A small text file in the data directory, with what a node must know before it has its state.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_replicator::{Durability, OpenError};
use quorate_storage::{DataDir, DataDirError, Inventory, RealDisk};

use crate::Config;

/// Returns the text of a file, or `None` if it was never written.
pub(crate) fn read(config: &Config, name: &str) -> Result<Option<String>, OpenError> {
    let Some(directory) = directory(config).filter(|it| it.is_dir()) else { return Ok(None) };
    let failed =
        |problem| OpenError::Directory { directory: directory.display().to_string(), problem };
    let inventory = inventory(&directory).map_err(|error| failed(error.to_string()))?;
    let bytes = inventory.read(name).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => corrupt(name),
        _ => failed(format!("cannot read {name}: {error}")),
    })?;
    bytes.map(String::from_utf8).transpose().map_err(|_| corrupt(name))
}

pub(crate) fn corrupt(name: &str) -> OpenError {
    let problem = format!(
        "{name} is corrupt, and has no intact copy; in a cluster, let this node join with an empty \
         directory; otherwise restore a backup"
    );
    OpenError::Corrupt { problem }
}

fn directory(config: &Config) -> Option<PathBuf> {
    (config.node.durability == Durability::Disk).then(|| config.node.data_dir.clone())
}

/// Opens the inventory of a data directory, which records the files that must exist and holds
/// copies of the small ones.
fn inventory(directory: &Path) -> io::Result<Inventory> {
    let disk = RealDisk::pinned(directory);
    // The inventory is bound to the directory's random id, which is in the file MANIFEST.
    let store = match DataDir::peek_store(&disk) {
        // A driver with its own storage writes no MANIFEST, so use zeros in place of the id.
        Err(DataDirError::NotSetUp) => [0; 16],
        store => store.map_err(io::Error::other)?,
    };
    Ok(Inventory::new(Arc::new(disk), store))
}

/// A failed write of a [`StartFile`].
#[derive(Debug, thiserror::Error)]
#[error("cannot write {}: {cause}", .path.display())]
pub(crate) struct WriteError {
    path: PathBuf,
    cause: io::Error,
}

/// The writer of a file. A node in memory writes nothing.
#[derive(Debug)]
pub(crate) struct StartFile {
    directory: Option<PathBuf>,
    /// Kept in memory, so that later corruption of the MANIFEST does not affect the writes.
    inventory: Option<Inventory>,
    name: &'static str,
    /// The stored text, if it is known.
    text: Option<String>,
}

impl StartFile {
    /// The node must have the directory open.
    pub(crate) fn new(config: &Config, name: &'static str) -> Self {
        let (directory, text) = (directory(config), read(config, name).ok());
        let inventory = directory.as_deref().and_then(|it| inventory(it).ok());
        Self { directory, inventory, name, text: text.map(Option::unwrap_or_default) }
    }

    /// Replaces the text atomically and durably, if it differs.
    pub(crate) async fn write(&mut self, text: String) -> Result<(), WriteError> {
        let Some(directory) = self.directory.clone().filter(|_| self.text.as_ref() != Some(&text))
        else {
            return Ok(());
        };
        let (name, known) = (self.name, self.inventory.clone());
        let path = directory.join(name);
        let write = move || {
            known
                .map_or_else(|| inventory(&directory), Ok)?
                .write(name, text.as_bytes())
                .map(|()| text)
        };
        self.text = None;
        let written = tokio::task::spawn_blocking(write).await.map_err(io::Error::other);
        self.text = Some(written.flatten().map_err(|cause| WriteError { path, cause })?);
        Ok(())
    }
}

/// A small file that is valid only for the current data. A restore or a recovery gives the data a
/// new id, which invalidates the file.
#[cfg(feature = "quic")]
#[derive(Debug)]
pub(crate) struct BoundFile {
    file: StartFile,
    /// The id of the data, with which the text begins.
    store: u128,
}

#[cfg(feature = "quic")]
impl BoundFile {
    pub(crate) fn new(config: &Config, name: &'static str) -> Self {
        Self { file: StartFile::new(config, name), store: Self::store(config) }
    }

    fn store(config: &Config) -> u128 {
        let store = DataDir::peek_store(&RealDisk::new(&config.node.data_dir));
        u128::from_be_bytes(store.unwrap_or_default())
    }

    /// Returns the text, unless there is none for the present data.
    pub(crate) fn read(config: &Config, name: &str) -> Result<Option<String>, OpenError> {
        let Some(text) = read(config, name)? else { return Ok(None) };
        let (store, text) = text.trim_end().split_once(' ').ok_or_else(|| corrupt(name))?;
        let store = u128::from_str_radix(store, 16).map_err(|_| corrupt(name))?;
        Ok((store == Self::store(config)).then(|| text.into()))
    }

    pub(crate) async fn write(&mut self, text: &str) -> Result<(), WriteError> {
        self.file.write(format!("{:032x} {text}\n", self.store)).await
    }
}
