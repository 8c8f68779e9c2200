//! A validator accepts snapshots only from peers that it has asked for missing batches.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_certificate::FaultModel;
use quorate_conformance::until;
use quorate_host::Retain;
use quorate_host_core::SnapshotOffer;
use quorate_replicator::{
    BulkError, BulkId, BulkOffer, BulkSink, BulkSource, Channel, Durability, GroupId, Inbound,
    NodeId, PeerState, Session, ShardKey, StateMachine, Transport,
};
use quorate_shard::kv::PutOptions;
use quorate_shard::{Kv, Shards};

use crate::quorum_cluster::QuorumCluster;

/// Longer than anything takes.
const LONG: Duration = Duration::from_secs(120);

/// An endless source of zeros.
#[derive(Debug)]
struct Zeros;

#[async_trait]
impl BulkSource for Zeros {
    async fn read(&self, _: u64, bytes_max: usize) -> Result<Bytes, String> {
        Ok(vec![0; bytes_max].into())
    }
}

/// Drops all inbound messages. The hub connects only nodes that have a receiver.
#[derive(Debug)]
struct DropInbound;

#[async_trait]
impl Inbound for DropInbound {
    async fn message(&self, _: NodeId, _: Channel, _: Bytes) {}

    fn peer(&self, _: NodeId, _: PeerState) {}

    fn bulk(&self, _: NodeId, _: BulkOffer) -> Result<Box<dyn BulkSink>, String> {
        Err("it takes nothing".to_owned())
    }
}

/// Returns four validators that checkpoint often and retain no log, and the shards of the first.
async fn cluster() -> (QuorumCluster, Shards) {
    let made = Arc::new(Mutex::new(Vec::new()));
    let all = Arc::clone(&made);
    let machine = move || -> Box<dyn StateMachine> {
        let (machine, shards) = Shards::builder().build();
        all.lock().unwrap().push(shards);
        Box::new(machine)
    };
    let mut cluster =
        QuorumCluster::new(4, FaultModel::Byzantine, Durability::Disk, Box::new(machine));
    cluster.config.checkpoint.log_bytes = 64 << 10;
    cluster.config.retain = Retain { bytes: 0, age: Duration::ZERO };
    let cluster = cluster.open().await;
    cluster.leader().await;
    let shards = made.lock().unwrap()[0].clone();
    (cluster, shards)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn validator_refuses_an_unsolicited_snapshot() {
    let (cluster, _) = cluster().await;
    let (healthy, liar) = (NodeId::new(1), NodeId::new(4));
    cluster.stop(liar).await;
    let liar = cluster.hub.connect(liar);
    liar.receive(Arc::new(DropInbound));
    let head = SnapshotOffer { group: GroupId::new(0), index: 1 << 40, head: Bytes::new() };
    let offer = BulkOffer { id: BulkId(1), bytes: 1 << 20, head: head.encode().unwrap() };
    let refused = liar.send_bulk(healthy, offer, Arc::new(Zeros)).await;
    let is_at_once = |why: &String| why.contains("has not asked n4");
    assert!(matches!(&refused, Err(BulkError::Refused(why)) if is_at_once(why)), "{refused:?}");
    cluster.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn validator_behind_all_logs_is_sent_a_snapshot() {
    return_after_a_trim(false).await;
}

/// Each peer closes with a checkpoint at an index of its own, which no other one can attest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_attested_after_staggered_restarts() {
    return_after_a_trim(true).await;
}

async fn return_after_a_trim(restarts: bool) {
    let (cluster, shards) = cluster().await;
    let away = NodeId::new(4);
    let group = |node: u64| cluster.node(NodeId::new(node)).status().groups.remove(0);
    let missed = group(4).applied + 1;
    cluster.stop(away).await;
    let kv = Kv::new(Arc::new(Session::new(cluster.node(NodeId::new(1))).unwrap()), &shards);
    let shard = ShardKey::new("org", "ns").unwrap();
    let mut written = 0_u64;
    while (1..=3).any(|node| group(node).log_first <= missed) {
        written += 1;
        let key = written.to_le_bytes();
        let options = PutOptions::default().within(LONG);
        kv.put(&shard, &key, &[7; 4 << 10], options).await.unwrap();
    }
    let mut checkpoints = BTreeSet::new();
    // The writer's own node goes last.
    for id in [3, 2, 1].into_iter().filter(|_| restarts) {
        kv.put(&shard, b"last", &[7], PutOptions::default().within(LONG)).await.unwrap();
        let written = group(1).applied;
        until("the write", LONG, || group(id).applied, |applied| *applied >= written).await;
        cluster.stop(NodeId::new(id)).await;
        cluster.start(NodeId::new(id)).await.unwrap();
        assert!(checkpoints.insert(group(id).checkpoint), "n{id} shares one of {checkpoints:?}");
    }
    let reached = group(2).applied;
    cluster.start(away).await.unwrap();
    until("what it missed", LONG, || group(4).applied, |applied| *applied >= reached).await;
    assert!(group(4).log_first > missed, "its log starts after the snapshot");
    assert!(cluster.node(away).admin().metrics().snapshots_installed > 0);
    cluster.close().await;
}
