//! The history hashes that a log and its checkpoint record.

use std::collections::BTreeMap;

use quorate_driver_api::{HistoryHash, StateHash};
use quorate_storage::Index;

use crate::state::history::RECENT_MAX;

/// History hashes by index. A proposer records the hash of the last batch that it has applied, so
/// indexes are missing where several batches were in flight, and at the end of the log.
#[derive(Clone, Debug, Default)]
pub struct RecordedHashes(BTreeMap<Index, StateHash>);

impl RecordedHashes {
    /// Adds the hash that the batch at `index` carries.
    pub fn add_batch(&mut self, index: Index, carried: &HistoryHash) {
        // No node has compared any other hash, so a Byzantine proposer may have made it up.
        if carried.index < index && index - carried.index <= RECENT_MAX as u64 {
            self.0.insert(carried.index, carried.history);
        }
    }

    /// Adds the hash of a checkpoint.
    pub fn add_checkpoint(&mut self, index: Index, history: StateHash) {
        self.0.insert(index, history);
    }

    pub(super) fn at(&self, index: Index) -> Option<StateHash> {
        self.0.get(&index).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hashes_that_nodes_compare_are_recorded() {
        let mut recorded = RecordedHashes::default();
        let indexes = [43, 44, 299, 300, 301];
        for index in indexes {
            recorded.add_batch(300, &HistoryHash { index, history: [1; 32] });
        }
        let is_recorded = indexes.map(|index| recorded.at(index).is_some());
        assert_eq!(is_recorded, [false, true, true, false, false]);
    }
}
