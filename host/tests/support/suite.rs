//! The replicator suite for further cluster sizes.

use quorate_conformance::budget;
use quorate_conformance::replicator::{
    ReplicatorFactory, a_restart_keeps_everything, concurrent_proposers_share_one_order,
    replicator, retried_frame_is_applied_once,
};

/// Runs the whole suite, or with the quick budget only the [`core_cases`].
pub(crate) async fn budgeted(factory: impl ReplicatorFactory) {
    if budget(true, false, false) {
        core_cases(factory).await;
    } else {
        replicator(factory).await;
    }
}

/// Runs the cases that depend most on the number of nodes.
pub(crate) async fn core_cases(factory: impl ReplicatorFactory) {
    if budget(factory.nodes() <= 3, true, true) {
        concurrent_proposers_share_one_order(&factory).await;
    }
    retried_frame_is_applied_once(&factory).await;
    a_restart_keeps_everything(&factory).await;
}
