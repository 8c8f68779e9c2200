//! The measurements of a node.

use std::sync::Arc;
use std::time::Duration;

use quorate_conformance::until;
use quorate_driver_local::Local;
use quorate_replicator::{Backend, Consistency, Durability, Frame, Histogram, NodeId, SessionId};
use quorate_storage::{Keep, SimDisk};

use crate::cluster::host_config;
use crate::counter::{Counter, frame, shard};
use crate::raft_cluster::RaftCluster;
use crate::single::{Storage, open_single};

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(600);

const SESSION: SessionId = SessionId::new([1; 16]);

async fn open_local(disk: &SimDisk) -> Arc<dyn Backend> {
    let mut config = host_config();
    config.checkpoint.log_bytes = 1000;
    open_single(Local, Storage::Simulated(disk), config, Counter::default()).await
}

#[tokio::test]
async fn each_batch_is_timed_once_in_every_stage() {
    let disk = SimDisk::new(1);
    let node = open_local(&disk).await;
    let _ = node.propose(Frame::open_session(SESSION, shard()), LONG).await.unwrap();
    let frames = (1..=10).map(|serial| frame(SESSION, serial, 0, vec![1; 100])).collect();
    node.propose_many(frames, LONG).await.unwrap();
    node.read_barrier(&shard(), Consistency::Linearizable, LONG).await.unwrap();
    node.propose(frame(SESSION, 11, 0, vec![0; 2 << 20]), LONG).await.unwrap_err();

    let metrics = node.admin().metrics();
    let (stages, group) = (&metrics.stages, &metrics.groups[0]);
    assert_eq!((group.batches, group.frames, group.leader_changes), (2, 11, 1));
    let timed = [&metrics.proposals, &stages.batch, &stages.commit, &stages.apply];
    assert_eq!(timed.map(Histogram::count), [2; 4]);
    assert_eq!((stages.inbox.count(), stages.forward.count()), (3, 0));
    assert_eq!((metrics.reads.count(), metrics.proposals_failed), (1, 1));
    assert!(metrics.log_flushes.count() >= 2);
    assert!(metrics.log_written_bytes > group.bytes && group.bytes > 1000, "{metrics:?}");
    assert_eq!(metrics.log_bytes, host_config().log.segment_bytes);
    until("a checkpoint", LONG, || node.admin().metrics().checkpoints.count(), |it| *it > 0).await;
    node.close().await.unwrap();
}

#[tokio::test]
async fn only_a_start_after_a_crash_reports_a_recovery() {
    let disk = SimDisk::new(1);
    let node = open_local(&disk).await;
    assert!(!node.admin().metrics().recovered_from_crash);
    let crashed = disk.fork(Keep::All);
    node.close().await.unwrap();
    for (disk, expected) in [(disk, false), (crashed, true)] {
        let node = open_local(&disk).await;
        assert_eq!(node.admin().metrics().recovered_from_crash, expected);
        node.close().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_time_their_forwards_and_notice_a_silent_peer() {
    let machine = Box::new(|| Box::<Counter>::default() as _);
    let cluster = RaftCluster::new(3, Durability::Memory, machine).open().await;
    // The leader may change at any time, so write until some node has forwarded.
    while cluster.nodes().iter().all(|node| node.admin().metrics().stages.forward.count() == 0) {
        for node in cluster.nodes() {
            let _ = node.propose(Frame::open_session(SESSION, shard()), LONG).await.unwrap();
        }
    }

    let (node, peer) = (cluster.node(NodeId::new(1)), NodeId::new(2));
    let view = || node.admin().metrics().peers.get(&peer).copied().unwrap_or_default();
    let before = until("a live peer", LONG, &view, |it| it.is_alive).await;
    cluster.stop(peer).await;
    until("an outage", LONG, &view, |it| !it.is_alive && it.outages > before.outages).await;
    cluster.close().await;
}
