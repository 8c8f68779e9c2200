//! The replicator conformance suite for the quorum driver over QUIC on the loopback interface.

use quorate_certificate::FaultModel;
use quorate_conformance::replicator::concurrent_proposers_share_one_order;
use quorate_replicator::Durability;

use crate::over_quic::over_quic;
use crate::quorum_cluster::QuorumCluster;
use crate::suite::{Factory, budgeted};

fn factory(nodes: usize) -> Factory {
    Factory::new(nodes, |nodes, machine| {
        let mut cluster =
            QuorumCluster::new(nodes as u64, FaultModel::Byzantine, Durability::Disk, machine);
        cluster.network = Some(over_quic(nodes as u64).0);
        cluster.open()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_validators_over_quic() {
    budgeted(factory(4)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_sizes_have_one_order_over_quic() {
    for validators in [1, 2, 3, 5, 7].into_iter().take(quorate_conformance::budget(1, 5, 5)) {
        concurrent_proposers_share_one_order(&factory(validators)).await;
    }
}
