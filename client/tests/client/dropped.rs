//! Sessions and runtimes that a program drops.

use std::time::Duration;

use quorate_conformance::until;
use quorate_replicator::{NodeId, ShardKey};
use quorate_shard::kv::{Op, PutOptions};
use tokio::runtime::Builder;

use crate::raft_cluster::RaftCluster;
use crate::served::Served;

/// Long enough for a busy machine.
const WITHIN: Duration = Duration::from_secs(60);

fn shard() -> ShardKey {
    ShardKey::new("acme", "orders").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_session_ends() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let client = served.client(&[0]).await;
    let sessions = || served.cluster.node(NodeId::new(1)).status().groups[0].sessions;
    let session = client.session().unwrap();
    session.propose(&shard(), Op::put(b"key", b"value").encode(), WITHIN).await.unwrap();
    assert_eq!(sessions(), 1);
    drop(session);
    until("the session has ended", WITHIN, sessions, |open| *open == 0).await;
    client.close().await;
    served.close().await;
}

#[test]
fn client_reports_the_end_of_its_runtime() {
    let runtime = || Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let lasting = runtime();
    let served = lasting.block_on(Served::open_kv(RaftCluster::patient, 1));
    let client = runtime().block_on(served.client(&[0]));
    lasting.block_on(async {
        let options = PutOptions::default().within(WITHIN);
        let error = client.kv().put(&shard(), b"key", b"value", options).await.unwrap_err();
        let replicator = client.backend();
        let health = [replicator.health(), replicator.status().health].map(|it| it.to_string());
        for message in health.into_iter().chain([error.to_string()]) {
            assert!(message.contains("the client was connected has shut down"), "{message}");
        }
        tokio::time::timeout(WITHIN, client.close()).await.unwrap();
        served.close().await;
    });
}
