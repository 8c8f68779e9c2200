//! Runs the replicator conformance suite against clients.

use quorate_client::ClientConfig;
use quorate_replicator::Durability;

use crate::client_cluster::ClientCluster;
use crate::raft_cluster::RaftCluster;
use crate::served::Served;
use crate::suite::{Factory, budgeted};

fn factory(nodes: usize) -> Factory {
    Factory::new(nodes, async |nodes, machine| {
        let served = Served::open(RaftCluster::new, nodes, Durability::Disk, machine).await;
        ClientCluster::open(served, ClientConfig::default()).await
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_one_node_keeps_the_contract() {
    budgeted(factory(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_three_nodes_keep_the_contract() {
    budgeted(factory(3)).await;
}
