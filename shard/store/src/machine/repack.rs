//! Copies the rows of a state that has shrunk, so that the allocator can give memory back.
//!
//! A page of the allocator holds about a hundred rows. If one row in a hundred is left, most pages
//! therefore stay in use. The copies fill few pages. They are made when a checkpoint begins, on the
//! thread of a job, and cost far less than the removals that came before.

use std::sync::PoisonError;

use super::ShardMachine;
use crate::rows::row::Row;

/// A state that was never larger wastes too little.
const PEAK_BYTES_MIN: u64 = 16 << 20;

/// By how much the state must have shrunk.
const SHRINK_FACTOR: u64 = 8;

impl ShardMachine {
    pub(super) const fn needs_repack(&self) -> bool {
        self.core.peak_bytes >= PEAK_BYTES_MIN
            && self.core.bytes <= self.core.peak_bytes / SHRINK_FACTOR
    }

    pub(super) fn repack(&mut self) {
        // An original that was freed at once would offer its place to the next copy.
        let mut originals = Vec::new();
        for shard in self.world.all() {
            // This lock neither loads a cold shard nor counts as a use.
            let mut state = shard.state.write().unwrap_or_else(PoisonError::into_inner);
            state.for_each_row(&mut |row| {
                originals.push(std::mem::replace(row, Row::new(row.key(), row.stored())));
            });
        }
        self.core.peak_bytes = self.core.bytes;
    }
}
