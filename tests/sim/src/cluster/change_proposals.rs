//! The changes of the validator set that operators are pursuing.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_certificate::ChangeProposal;
use quorate_replicator::NodeId;

/// The change proposals in progress.
#[derive(Debug, Default)]
pub(super) struct ChangeProposals {
    pub(super) pending: Vec<PendingChange>,
    /// The node and change proposal of each unanswered call.
    pub(super) calls: BTreeMap<u64, (NodeId, ChangeProposal)>,
}

#[derive(Debug)]
pub(super) struct PendingChange {
    pub(super) change_proposal: ChangeProposal,
    pub(super) epoch: u64,
    pub(super) until: Duration,
}
