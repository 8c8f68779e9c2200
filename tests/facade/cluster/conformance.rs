//! The conformance suite of locks and events on each driver, with a client on every node.

use quorate::testing::Cluster;
use quorate_conformance::services::services;

use super::start;

async fn run_suite(driver: &str, size: u64) {
    let cluster = start(Cluster::builder(driver, size)).await;
    let clients: Vec<_> = cluster.nodes().map(|node| node.kv().clone()).collect();
    services(&clients).await;
}

#[tokio::test(start_paused = true)]
async fn locks_and_events_conform_on_one_node() {
    run_suite("local", 1).await;
}

#[tokio::test(start_paused = true)]
async fn locks_and_events_conform_with_raft() {
    run_suite("raft", 3).await;
}

#[tokio::test(start_paused = true)]
async fn locks_and_events_conform_with_validators() {
    run_suite("quorum", 2).await;
}
