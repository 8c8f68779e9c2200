//! Seals, which nodes compare to verify that they have the same checkpoint.

use super::meta::CheckpointMeta;
use crate::Seal;

/// Pairs are buffered up to this size, because a call per pair would cost more than the hashing.
const BUFFER_BYTES: usize = 64 << 10;

/// A hash of pairs in the order of their keys.
pub(super) struct PairsHash {
    hasher: blake3::Hasher,
    buffer: Vec<u8>,
}

impl Default for PairsHash {
    fn default() -> Self {
        let buffer = Vec::with_capacity(2 * BUFFER_BYTES);
        // This label is hashed and must not change.
        Self { hasher: blake3::Hasher::new_derive_key("quorate 1 pairs"), buffer }
    }
}

impl PairsHash {
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        // The lengths come first, so that no other pairs give the same bytes.
        self.buffer.extend_from_slice(&(key.len() as u64).to_le_bytes());
        self.buffer.extend_from_slice(&(value.len() as u64).to_le_bytes());
        self.buffer.extend_from_slice(key);
        self.buffer.extend_from_slice(value);
        if self.buffer.len() >= BUFFER_BYTES {
            self.hasher.update(&self.buffer);
            self.buffer.clear();
        }
    }

    fn finish(mut self) -> [u8; 32] {
        *self.hasher.update(&self.buffer).finalize().as_bytes()
    }
}

/// The seal of a checkpoint with these pairs.
pub(super) fn seal(meta: &CheckpointMeta, machine: PairsHash, host: PairsHash) -> Seal {
    // This label is hashed and must not change.
    let mut hasher = blake3::Hasher::new_derive_key("quorate 1 checkpoint");
    hasher.update(&meta.index.to_le_bytes()).update(&meta.state);
    hasher.update(&(meta.position.len() as u64).to_le_bytes()).update(&meta.position);
    hasher.update(&machine.finish()).update(&host.finish());
    *hasher.finalize().as_bytes()
}
