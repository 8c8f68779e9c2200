//! A backup waits for a node that is starting.

use quorate::kv::PutOptions;
use quorate::plugin::BackupRequest;
use quorate::testing::Cluster;
use quorate::{Consistency, NodeId};

use super::{MINUTE, put, start};

const FIRST: NodeId = NodeId::new(1);

#[tokio::test(start_paused = true)]
async fn backup_may_be_the_first_call_after_a_start() {
    for (driver, size) in [("raft", 1), ("raft", 3), ("quorum", 1), ("quorum", 4)] {
        for consistency in [Consistency::Local, Consistency::Linearizable] {
            let mut cluster = start(Cluster::builder(driver, size)).await;
            put(cluster.node(FIRST), PutOptions::default()).await;
            cluster.node(FIRST).checkpoint(MINUTE).await.unwrap();
            let stored = cluster.node(FIRST).status().groups[0].checkpoint;
            cluster.restart(FIRST).await.unwrap();

            let request = BackupRequest { consistency, previous: Vec::new() };
            let source = cluster.node(FIRST).backend().admin().backup(request, MINUTE).await;
            let case = format!("{size} of {driver}, {consistency:?}");
            let mut source = source.expect(&case);
            assert!(source.head().groups[0].position.index >= stored);
            while source.next().await.unwrap().is_some() {}
        }
    }
}
