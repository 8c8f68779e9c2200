//! The file `VOTERS`, which has the power of each validator, as one line with id and power.
//!
//! A node whose log is corrupt runs no engine, and still has to weigh the answers of its peers.

use std::io;

use quorate_replicator::NodeId;
use quorate_storage::Inventory;

/// Stored; must not change.
const NAME: &str = "VOTERS";

pub(super) type Powers = Vec<(NodeId, u64)>;

/// Returns `None` if the file was never written.
pub(super) fn read(inventory: &Inventory) -> io::Result<Option<Powers>> {
    let voter = |line: &str| {
        let (node, power) = line.split_once(' ')?;
        Some((NodeId::new(node.parse().ok()?), power.parse().ok()?))
    };
    let parse = |bytes: Vec<u8>| {
        let powers: Option<_> = String::from_utf8_lossy(&bytes).lines().map(voter).collect();
        powers
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("{NAME} is corrupt")))
    };
    inventory.read(NAME)?.map(parse).transpose()
}

/// A failed write of the file `VOTERS`.
#[derive(Debug, thiserror::Error)]
#[error("cannot write {NAME}: {0}")]
pub(super) struct VotersNotStored(#[source] io::Error);

/// Keeps the file up to date.
#[derive(Debug)]
pub(super) struct VotersFile {
    inventory: Inventory,
    /// The content of the file, if it is known.
    stored: Option<Powers>,
}

impl VotersFile {
    pub(super) fn new(inventory: Inventory) -> Self {
        Self { stored: read(&inventory).ok().flatten(), inventory }
    }

    pub(super) fn store(&mut self, powers: &[(NodeId, u64)]) -> Result<(), VotersNotStored> {
        if self.stored.take().is_none_or(|stored| stored != powers) {
            let lines = powers.iter().map(|(node, power)| format!("{} {power}\n", node.number()));
            let written = self.inventory.write(NAME, lines.collect::<String>().as_bytes());
            written.map_err(VotersNotStored)?;
        }
        self.stored = Some(powers.into());
        Ok(())
    }
}
