//! The state before the first batch, to which a skip rewinds a group that has no checkpoint.
//!
//! The machine restores the pairs that it wrote while it was empty. With no pairs at all, a machine
//! that overwrites its fields from them would keep its state, and count the replayed frames twice.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_replicator::{CheckpointPairs, Pair};

/// The first checkpoint of an empty machine.
#[derive(Debug, Default)]
pub(super) struct Origin {
    pairs: Vec<Pair>,
    /// Whether the next checkpoint must include the pairs. The machine returns only later changes.
    pub(super) is_unstored: bool,
}

impl Origin {
    pub(super) fn new(pairs: CheckpointPairs) -> Self {
        Self { pairs: pairs.collect(), is_unstored: true }
    }

    /// Returns the pairs as a stored checkpoint would have them.
    pub(super) fn sorted(&self) -> Vec<(Bytes, Bytes)> {
        let newest = BTreeMap::from_iter(self.pairs.iter().map(|it| (&it.key, &it.value)));
        newest.into_iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect()
    }

    /// Adds the pairs to the `changes` of a checkpoint, unless an earlier one has them.
    pub(super) fn complete(&mut self, changes: CheckpointPairs) -> CheckpointPairs {
        match std::mem::take(&mut self.is_unstored) {
            true => Box::new(self.pairs.clone().into_iter().chain(changes)),
            false => changes,
        }
    }
}
