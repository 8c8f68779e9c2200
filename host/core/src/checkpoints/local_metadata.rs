//! Node-local checkpoint metadata.

use std::collections::BTreeMap;

use quorate_driver_api::msgpack;
use quorate_replicator::RestoreError;
use quorate_storage::Index;
use serde::{Deserialize, Serialize};

use crate::checkpoints::compaction::Piece;

/// Node-local checkpoint metadata. It describes the local log, which differs between nodes.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LocalMetadata {
    /// Node-local metadata of the group state.
    #[serde(with = "serde_bytes")]
    pub(crate) state: Vec<u8>,
    /// The size of the log up to the checkpoint; empty if unknown.
    pub(crate) log: Vec<Piece>,
}

impl LocalMetadata {
    pub(crate) fn encode(&self) -> Vec<u8> {
        msgpack::encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RestoreError> {
        match bytes {
            // The checkpoint came from another node.
            [] => Ok(Self::default()),
            // Older checkpoints contain only the state metadata, encoded as a map.
            [0x80..=0x8f | 0xde | 0xdf, ..] => Ok(Self { state: bytes.to_vec(), log: Vec::new() }),
            _ => msgpack::decode_all(bytes).map_err(|error| RestoreError::new(error.to_string())),
        }
    }
}

/// Decodes [`LocalMetadata::state`]: the slots of each batch whose frames were not accepted.
pub(crate) fn decode_omissions(state: &[u8]) -> Result<BTreeMap<Index, Vec<u32>>, RestoreError> {
    match state {
        // The checkpoint came from another node, so it has no data about the local log.
        [] => Ok(BTreeMap::new()),
        state => msgpack::decode_all(state).map_err(|error| RestoreError::new(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_format_with_only_state_metadata_is_decoded() {
        for count in [0, 1, 100, 70_000] {
            let omissions: BTreeMap<u64, Vec<u32>> =
                (0..count).map(|index| (index, vec![1])).collect();
            let metadata = LocalMetadata { state: msgpack::encode(&omissions), log: Vec::new() };
            assert_eq!(LocalMetadata::decode(&metadata.state).unwrap(), metadata);
            assert_eq!(LocalMetadata::decode(&metadata.encode()).unwrap(), metadata);
        }
    }
}
