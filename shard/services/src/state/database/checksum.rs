//! The checksum of all records in a database.
//!
//! The application cannot check these opaque pairs, and many databases verify nothing that they
//! read. One flipped bit could make the node skip commands, or change its access rules.

use std::collections::HashMap;

use quorate_replicator::support::own_disk::DatabaseError;
use quorate_replicator::{Bytes, Pair};

use crate::state::legacy;

/// The key of the record with the checksum. It is stored, and must not change.
const KEY: &[u8] = b"c";

/// The sum of the CRC-32s of all records, so that a commit hashes only those that it changes.
#[derive(Debug, Default)]
pub(super) struct Checksum {
    by_key: HashMap<Box<[u8]>, u32>,
    sum: u32,
    is_stored: bool,
}

impl Checksum {
    /// Checks all records of a database, and removes the one with the checksum.
    pub(super) fn verify(records: &mut Vec<(Bytes, Bytes)>) -> Result<Self, DatabaseError> {
        let stored = records.extract_if(.., |(key, _)| key == KEY).last();
        let mut found = Self { is_stored: stored.is_some(), ..Self::default() };
        records.iter().for_each(|(key, value)| found.set(key, Some(value)));
        if stored.is_some_and(|(_, sum)| *sum != found.sum.to_le_bytes()) {
            return Err(DatabaseError::ChecksumMismatch);
        }
        Ok(found)
    }

    pub(super) const fn follow(&mut self, protocol: u8) {
        self.is_stored |= !legacy::lacks_checksum(protocol);
    }

    /// Forgets all records, because a snapshot replaces them.
    pub(super) fn clear(&mut self) {
        (self.by_key, self.sum) = Default::default();
    }

    /// Returns the changes of a commit, followed by the new checksum.
    pub(super) fn seal(&mut self, mut changes: Vec<Pair>) -> Vec<Pair> {
        // The records of a snapshot have an empty checksum if its protocol version allows one.
        self.is_stored |= changes.extract_if(.., |pair| pair.key == KEY).count() > 0;
        changes.iter().for_each(|pair| self.set(&pair.key, pair.value.as_ref()));
        if self.is_stored && !changes.is_empty() {
            changes.push(Pair::put(KEY, self.sum.to_le_bytes().to_vec()));
        }
        changes
    }

    fn set(&mut self, key: &[u8], value: Option<&Bytes>) {
        self.sum = self.sum.wrapping_sub(self.by_key.remove(key).unwrap_or(0));
        let Some(value) = value else { return };
        let mut hasher = crc32fast::Hasher::new_with_initial(crc32fast::hash(key));
        hasher.update(value);
        let crc = hasher.finalize();
        self.sum = self.sum.wrapping_add(crc);
        self.by_key.insert(key.into(), crc);
    }
}
