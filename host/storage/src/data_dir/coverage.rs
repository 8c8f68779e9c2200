//! The inventory's record of the checkpoints, and of the log that they do not cover.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::inventory::{COVERAGE, Inventory};
use crate::log::LogCoverage;
use crate::{CheckpointMeta, Index};

/// What the checkpoints and the log contained when the inventory was last written. The files may
/// have advanced since. The order of the fields is stored, and must not change.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Coverage {
    /// By the number of the group.
    pub(super) checkpoints: BTreeMap<u32, Outline>,
    pub(super) log: LogCoverage,
}

/// The part of a checkpoint that an engine needs to vote.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Outline {
    pub(super) index: Index,
    mark: Bytes,
    state: [u8; 32],
}

impl Coverage {
    /// Reads the stored coverage. If no copy is intact, returns an empty one, which proves nothing.
    pub(super) fn read(inventory: &Inventory) -> io::Result<Self> {
        match inventory.item(COVERAGE) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Self::default()),
            bytes => Ok(bytes?.and_then(|it| rmp_serde::from_slice(&it).ok()).unwrap_or_default()),
        }
    }

    pub(super) fn write(&self, inventory: &Inventory) -> io::Result<()> {
        inventory
            .write_item(COVERAGE, &rmp_serde::to_vec(self).expect("plain fields can be encoded"))
    }
}

impl Outline {
    pub(super) fn of(CheckpointMeta { index, mark, state, .. }: CheckpointMeta) -> Self {
        Self { index, mark, state }
    }

    /// Returns metadata without a position, which signals to a host that the state is lost.
    pub(super) fn without_state(self) -> CheckpointMeta {
        let (Self { index, mark, state }, (position, own)) = (self, Default::default());
        CheckpointMeta { index, position, own, mark, state, log_watermark: 0 }
    }
}
