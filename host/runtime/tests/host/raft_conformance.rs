//! The replicator conformance suite for 1 to 7 Raft nodes over the memory transport.

use quorate_conformance::replicator::replicator;
use quorate_replicator::Durability;

use crate::raft_cluster::RaftCluster;
use crate::suite::{Factory, budgeted};

fn factory(nodes: usize, durability: Durability) -> Factory {
    Factory::new(nodes, move |nodes, machine| {
        RaftCluster::new(nodes as u64, durability, machine).open()
    })
}

macro_rules! conformance_tests {
    ($($name:ident: $nodes:literal, $durability:ident, $suite:ident;)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            $suite(factory($nodes, Durability::$durability)).await;
        }
    )*};
}

conformance_tests! {
    one_node_on_disk: 1, Disk, budgeted;
    two_nodes_on_disk: 2, Disk, budgeted;
    three_nodes_on_disk: 3, Disk, budgeted;
    three_nodes_in_memory: 3, Memory, replicator;
    four_nodes_in_memory: 4, Memory, budgeted;
    five_nodes_on_disk: 5, Disk, budgeted;
    six_nodes_in_memory: 6, Memory, budgeted;
    seven_nodes_in_memory: 7, Memory, budgeted;
}
