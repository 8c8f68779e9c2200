//! Gives back the space of a checkpoint whose state has shrunk, while its store is in use.

use std::ops::Bound;
use std::sync::atomic::Ordering::Relaxed;

use super::pin::Table;
use super::{CheckpointError, CheckpointStore, Pin};
use crate::OpenMode;

/// Smaller files stay as they are.
const FILE_BYTES_MIN: u64 = 3 << 20;

/// A file is rewritten if it is this many times as large as its pairs. Ordinary use stays below it.
const WASTE_FACTOR: u64 = 8;

/// What the B-tree adds to a pair.
const PAIR_OVERHEAD_BYTES: usize = 8;

impl CheckpointStore {
    /// Copies the pairs into a new file if they fill less than an eighth of the present one.
    /// Returns whether it did. It stops as soon as `is_abandoned` returns `true`.
    ///
    /// Unlike [`compact`](Self::compact), this blocks only writes, and pins stay readable.
    ///
    /// # Errors
    ///
    /// As [`write`](Self::write). The store goes on if only the new file has failed.
    pub fn shrink(&self, is_abandoned: &dyn Fn() -> bool) -> Result<bool, CheckpointError> {
        let _writer = self.writer.lock();
        let Some(pin) = self.read_newest()? else { return Ok(false) };
        let file = self.disk.open(&self.paths.file, OpenMode::Read).and_then(|it| it.len());
        let bytes = file.map_err(CheckpointError::io(format!("measure {}", self.paths.file)))?;
        // Measuring reads pairs, so it waits until enough of them have gone.
        if bytes < FILE_BYTES_MIN || self.freed_bytes.load(Relaxed) < bytes / WASTE_FACTOR / 4 {
            return Ok(false);
        }
        if !is_smaller_than(&pin, bytes / WASTE_FACTOR)? {
            self.freed_bytes.store(0, Relaxed);
            return Ok(false);
        }
        let unchanged = [Table::Machine, Table::Host].map(|table| (table, Vec::new()));
        self.rewrite(&pin, pin.meta(), &unchanged, is_abandoned)
    }
}

fn is_smaller_than(pin: &Pin, limit: u64) -> Result<bool, CheckpointError> {
    let mut bytes = 0;
    for table in [Table::Machine, Table::Host] {
        pin.visit(table, Bound::Unbounded, |key, value| {
            bytes += (key.len() + value.len() + PAIR_OVERHEAD_BYTES) as u64;
            bytes < limit
        })?;
    }
    Ok(bytes < limit)
}
