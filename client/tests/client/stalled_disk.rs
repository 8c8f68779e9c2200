//! Clients of a follower whose disk stalls.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use quorate_conformance::until;
use quorate_replicator::{Durability, GroupId, Health, NodeId, ShardKey};
use quorate_shard::kv::PutOptions;

use crate::cluster::Maker;
use crate::raft_cluster::RaftCluster;
use crate::served::Served;
use crate::volume::Volume;

const WITHIN: Duration = Duration::from_secs(60);
const FOLLOWER: NodeId = NodeId::new(1);
const LEADER: NodeId = NodeId::new(3);

static VOLUME: LazyLock<Arc<Volume>> = LazyLock::new(|| Volume::new(1 << 30));

fn cluster(count: u64, durability: Durability, machine: Maker) -> RaftCluster {
    let mut cluster = RaftCluster::new(count, durability, machine);
    cluster.config.log.segment_bytes = 8 << 20;
    cluster.config.log.block_bytes_max = 1 << 20;
    cluster.config.log.stall_timeout = Duration::from_secs(1);
    cluster.set_disk(FOLLOWER, Arc::<Volume>::clone(&VOLUME));
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_write_moves_away_from_a_follower_with_a_stalled_disk() {
    let served = Served::open_kv(cluster, 3).await;
    let follower = served.cluster.node(FOLLOWER);
    while served.cluster.leader().await != LEADER {
        // An election may interrupt the transfer.
        let _ = follower.admin().transfer(GroupId::new(0), LEADER, WITHIN).await;
    }
    // The client does not know the leader, and reaches only one follower at first.
    served.close_endpoint(1).await;
    let client = served.client(&[0, 1]).await;
    let shard = ShardKey::new("acme", "orders").unwrap();
    let put = async || {
        let options = PutOptions::default().within(WITHIN);
        client.kv().put(&shard, b"key", b"value", options).await.unwrap().revision
    };
    assert_eq!(put().await, 1);
    served.serve(1);

    VOLUME.stall(true);
    assert_eq!(put().await, 2, "the write is applied once");
    let health = || follower.status().health;
    until("a stall", WITHIN, health, |it| it.to_string().contains("the disk is stalled")).await;

    VOLUME.stall(false);
    assert_eq!(put().await, 3);
    until("recovery", WITHIN, health, |it| *it == Health::Ready).await;
    client.close().await;
    served.close().await;
}
