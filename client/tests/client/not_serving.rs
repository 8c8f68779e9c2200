//! Clients whose only node leads, but admits no calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use quorate_client::{LifeCycle, Service, Stage};
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_conformance::until;
use quorate_driver_raft::RaftDriver;
use quorate_replicator::{
    Backend, BackupRequest, Consistency, Decision, EventStream, Frame, NodeId, ProposeError,
};
use tokio::time::timeout;

use crate::raft_cluster::RaftCluster;
use crate::served::Served;

const WITHIN: Duration = Duration::from_secs(60);

/// Counts connections, each of which asks for the events once.
#[derive(Debug)]
struct Counting {
    inner: Arc<dyn Backend>,
    connections: AtomicU64,
}

#[async_trait]
impl Script for Counting {
    fn inner(&self) -> Option<&dyn Backend> {
        Some(&*self.inner)
    }

    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        self.inner.propose(frame, within).await
    }

    fn events(&self) -> EventStream {
        self.connections.fetch_add(1, SeqCst);
        self.inner.admin().events()
    }
}

async fn open(life: &LifeCycle) -> (Served<RaftDriver>, Arc<FakeReplicator<Counting>>) {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    served.cluster.leader().await;
    served.close_endpoint(0).await;
    let inner = served.cluster.node(NodeId::new(1));
    let node = FakeReplicator::new(Counting { inner, connections: AtomicU64::new(0) });
    let service = Service::new(Arc::clone(&node) as _, &served.shards(0));
    served.open_endpoint(0, Arc::new(service.life_cycle(life.clone())));
    (served, node)
}

#[tokio::test]
async fn backup_learns_the_stage_within_its_timeout() {
    let life = LifeCycle::new(Stage::Waiting);
    let (served, _) = open(&life).await;
    let client = served.client(&[0]).await;
    let backup = async |within| {
        let request = BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
        timeout(WITHIN, client.backend().admin().backup(request, within)).await.expect("an answer")
    };
    for stage in [Stage::Waiting, Stage::CatchingUp, Stage::Removed] {
        life.enter(stage);
        let within = if stage.has_ended() { WITHIN } else { Duration::from_secs(1) };
        let refusal = backup(within).await.unwrap_err();
        assert!(refusal.problem.contains(stage.reason().unwrap()), "{refusal}");
    }
    life.enter(Stage::Serving { awaits_vote: false });
    backup(WITHIN).await.unwrap();
    client.close().await;
    served.close().await;
}

#[tokio::test]
async fn client_looks_for_another_node_once_a_second() {
    let (served, node) = open(&LifeCycle::new(Stage::CatchingUp)).await;
    let began = Instant::now();
    let client = served.client(&[0]).await;
    let connections = || node.connections.load(SeqCst);
    until("further attempts", WITHIN, connections, |count| *count >= 4).await;
    let (count, seconds) = (connections(), began.elapsed().as_secs());
    assert!(count <= 2 + seconds, "{count} connections in {seconds} s");
    client.close().await;
    served.close().await;
}
