//! Comparison of this node's history with the one that a quorum has signed.
//!
//! The *history hash* is a running hash of all replies and changes of the state machine. If this
//! node's hash differs, it has computed another state from the same log.

use std::collections::BTreeMap;

use quorate_certificate::Header;
use quorate_driver_api::{HISTORY_ADVICE, Index, StateHash};

/// The history hashes in decided headers, for indexes that this node has not compared yet.
#[derive(Debug, Default)]
pub(super) struct HistoryCheck {
    signed: BTreeMap<Index, StateHash>,
    has_failed: bool,
}

/// This node's history hash at `index` differs from the hash that a quorum has signed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node's history at index {index} differs from the one that a quorum of validators has \
     signed: {HISTORY_ADVICE}"
)]
pub(super) struct Diverged {
    index: Index,
}

impl HistoryCheck {
    /// Records the history hash in a decided header.
    pub(super) fn record_signed(&mut self, header: &Header) {
        self.signed.insert(header.state_index, header.state);
    }

    /// Compares the history hash of the last applied index with the signed one, if that is known.
    /// The engine must stop if they differ.
    pub(super) fn compare(&mut self, (index, state): (Index, StateHash)) -> Result<(), Diverged> {
        let differs = self.signed.get(&index).is_some_and(|signed| *signed != state);
        self.forget_through(index);
        if differs {
            self.has_failed = true;
            return Err(Diverged { index });
        }
        Ok(())
    }

    /// Returns whether any comparison has found a difference.
    pub(super) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Drops the hashes up to and including `index`.
    pub(super) fn forget_through(&mut self, index: Index) {
        self.signed.retain(|at, _| *at > index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::{first_of_four, header_after};

    #[test]
    fn signed_hash_is_compared_when_its_index_is_applied() {
        let header = header_after(&first_of_four().mark);
        for (applied, is_ok) in [([2; 32], true), ([3; 32], false)] {
            let mut check = HistoryCheck::default();
            check.record_signed(&Header { state_index: 2, state: [2; 32], ..header });
            assert_eq!(check.compare((1, [1; 32])), Ok(()));
            let names_version =
                check.compare((2, applied)).map_err(|error| error.to_string().contains("version"));
            assert_eq!(names_version, if is_ok { Ok(()) } else { Err(true) });
            assert_eq!(check.has_failed(), !is_ok);
        }
    }
}
