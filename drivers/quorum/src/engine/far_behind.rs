//! Keeps the current proposals off the link of a validator that is far behind.
//!
//! Such a validator cannot use a batch before it has fetched all earlier heights. By then it has
//! dropped the batch, and fetches that too. So it asks its peers to leave out the batches of round
//! 0. It gets those of later rounds, because the peers may then need its vote.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::NodeId;

/// How long a report holds. A validator repeats it after each response with heights.
const REPORT_LIFETIME: Duration = Duration::from_secs(20);

/// The validators that have reported that they are far behind, each with the time of its report.
#[derive(Debug, Default)]
pub(super) struct FarBehind(BTreeMap<NodeId, Now>);

impl FarBehind {
    pub(super) fn insert(&mut self, node: NodeId, now: Now) {
        self.0.insert(node, now);
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    pub(super) fn contains(&self, node: NodeId, now: Now) -> bool {
        self.0.get(&node).is_some_and(|at| now < *at + REPORT_LIFETIME)
    }
}
