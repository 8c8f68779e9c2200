//! The pair counts and digests that detect a corrupt or incomplete checkpoint.

use serde::{Deserialize, Serialize};

use super::digest::Digest;

/// The pair counts and digests of a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The tally of the state machine's pairs.
    pub machine: Tally,
    /// The tally of the host's pairs.
    pub host: Tally,
}

/// The count and digest of a set of key-value pairs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// The number of pairs.
    pub pairs: u64,
    /// The sum of BLAKE3(key length, key, value) over all pairs, modulo 2^256.
    pub digest: [u8; 32],
}

impl Tally {
    /// Adds a pair.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut digest = Digest::from_bytes(self.digest);
        digest.add(key, value);
        self.pairs += 1;
        self.digest = digest.to_bytes();
    }

    /// Removes a pair. A corrupt file can have more of them than its tally.
    pub(super) fn remove(&mut self, key: &[u8], value: &[u8]) {
        let mut digest = Digest::from_bytes(self.digest);
        digest.subtract(key, value);
        self.pairs = self.pairs.saturating_sub(1);
        self.digest = digest.to_bytes();
    }
}
