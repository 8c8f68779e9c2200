//! The replicator conformance suite for 1 to 7 validators over the memory transport.

use quorate_certificate::FaultModel;
use quorate_replicator::Durability;

use crate::quorum_cluster::QuorumCluster;
use crate::suite::{Factory, budgeted, core_cases};

fn factory(nodes: usize, model: FaultModel, durability: Durability) -> Factory {
    Factory::new(nodes, move |nodes, machine| {
        QuorumCluster::new(nodes as u64, model, durability, machine).open()
    })
}

macro_rules! conformance_tests {
    ($($name:ident: $nodes:literal, $model:ident, $durability:ident, $suite:ident;)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            $suite(factory($nodes, FaultModel::$model, Durability::$durability)).await;
        }
    )*};
}

conformance_tests! {
    one_node_on_disk: 1, Byzantine, Disk, budgeted;
    two_nodes_on_disk: 2, Byzantine, Disk, budgeted;
    three_nodes_on_disk_with_crash_fault_model: 3, Crash, Disk, budgeted;
    four_nodes_on_disk: 4, Byzantine, Disk, budgeted;
    five_nodes_in_memory: 5, Byzantine, Memory, budgeted;
    three_nodes_on_disk: 3, Byzantine, Disk, core_cases;
    seven_nodes_on_disk: 7, Byzantine, Disk, core_cases;
}
