//! `states` lists the namespaces that have a value of a type.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate::access::{Pattern, Right};
use quorate::kv::PutOptions;
use quorate::state::{Context, Replicated, States};
use quorate::testing::Cluster;
use quorate::{Client, ErrorKind, NodeBuilder, NodeId, ShardKey, found_cluster};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{MINUTE, put, runs};

#[derive(Default, Serialize, Deserialize)]
struct Flag<const KIND: usize>;

impl<const KIND: usize> Replicated for Flag<KIND> {
    const NAME: &str = ["listed", "other", "unknown"][KIND];
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): (), _: &Context) {}
}

fn tenant(number: usize) -> ShardKey {
    ShardKey::new(&format!("org{}", number % 3), &number.to_string()).unwrap()
}

async fn sorted<T: Replicated>(mut states: States<T>) -> Vec<ShardKey> {
    let mut all = Vec::new();
    while let Some(state) = states.next().await.unwrap() {
        all.push(state.namespace().clone());
    }
    all.sort();
    all
}

#[tokio::test(start_paused = true)]
async fn every_node_lists_exactly_the_values_of_the_type_also_after_a_restart() {
    for (driver, size, seed) in runs() {
        let builder = Cluster::builder(driver, size).seed(seed).configure(|it| it.shard.groups = 3);
        let mut cluster =
            builder.register::<Flag<0>>().register::<Flag<1>>().start().await.unwrap();
        let (mut random, mut model) = (fastrand::Rng::with_seed(seed), BTreeSet::new());
        for _ in 0..40 {
            let (at, namespace) = (NodeId::new(random.u64(1..=size)), tenant(random.usize(..12)));
            let node = cluster.node(at);
            match random.u8(..8) {
                0 => put(node, PutOptions::default()).await,
                1 => node.state::<Flag<1>>(&namespace).propose(()).await.unwrap(),
                2 | 3 => {
                    let existed = node.state::<Flag<0>>(&namespace).remove().await.unwrap();
                    assert_eq!(existed, model.remove(&namespace));
                }
                4 if driver != "quorum" => {
                    node.checkpoint(MINUTE).await.unwrap();
                    cluster.restart(at).await.unwrap();
                    cluster.node(at).ready(MINUTE).await.unwrap();
                }
                _ => {
                    node.state::<Flag<0>>(&namespace).propose(()).await.unwrap();
                    model.insert(namespace);
                }
            }
            let states = cluster.node(NodeId::new(random.u64(1..=size))).states::<Flag<0>>();
            assert_eq!(sorted(states).await, Vec::from_iter(model.iter().cloned()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn listing_continues_across_pages_after_an_outage_and_a_cancelled_call() {
    let cluster = Cluster::builder("raft", 3).register::<Flag<0>>().start().await.unwrap();
    let (at, expected) = (NodeId::new(1), BTreeSet::from_iter((0..2000).map(tenant)));
    let node = cluster.node(at);
    for chunk in Vec::from_iter(&expected).chunks(250) {
        let create =
            async |namespace: &&ShardKey| node.state::<Flag<0>>(namespace).propose(()).await;
        try_join_all(chunk.iter().map(create)).await.unwrap();
    }
    let (mut states, mut listed) = (node.states::<Flag<0>>(), Vec::new());
    listed.extend(states.next().await.unwrap());
    cluster.partition(&[at]);
    while let Ok(state) = timeout(Duration::from_secs(1), states.next()).await {
        listed.push(state.unwrap().unwrap());
    }
    assert_eq!(states.next().await.unwrap_err().kind(), ErrorKind::Unavailable);
    cluster.heal();
    let listed = listed.iter().map(|state| state.namespace().clone());
    assert!(listed.chain(sorted(states).await).eq(expected));
    assert_eq!(node.states::<Flag<2>>().next().await.unwrap_err().kind(), ErrorKind::Invalid);
}

#[tokio::test]
async fn client_lists_values_only_with_the_right_to_read_all_and_runs_an_election() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = found_cluster(directory.path(), "raft", &["127.0.0.1:0"]).unwrap();
    let mut config = cluster.nodes.remove(0);
    (config.shard.groups, config.log.segment_bytes) = (2, 8 << 20);
    cluster.client.groups = None;
    let node = NodeBuilder::new(config).register::<Flag<0>>().open().await.unwrap();
    node.serve_clients().unwrap();
    let expected = BTreeSet::from_iter((0..8).map(tenant));
    for namespace in &expected {
        node.state::<Flag<0>>(namespace).within(MINUTE).propose(()).await.unwrap();
    }
    let admin = Client::connect(cluster.client.clone()).await.unwrap();
    let election = admin.locks().election(&tenant(9), "scheduler");
    let listed = election.run(async |_| sorted(admin.states::<Flag<0>>()).await).await.unwrap();
    assert_eq!(listed, Vec::from_iter(expected));

    // The iterator addresses each group through a namespace of this organisation.
    let some: Pattern = "quorate/*".parse().unwrap();
    node.access().grant("reader", some, &[Right::Read], MINUTE).await.unwrap();
    let reader = crate::default_rights::connect(directory.path(), &cluster.client, "reader").await;
    assert_eq!(reader.states::<Flag<0>>().next().await.unwrap_err().kind(), ErrorKind::Denied);
    node.close().await.unwrap();
}
