//! Linearizable gets share read barriers, but never one that began before they arrived.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use quorate_client::Client;
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_driver_raft::RaftDriver;
use quorate_replicator::{
    Backend, Consistency, Decision, Frame, NodeId, Position, ProposeError, ReadError, ShardKey,
};
use quorate_shard::kv::{Got, KvReadError, PutOptions, ReadOptions};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::raft_cluster::RaftCluster;
use crate::served::Served;

const WITHIN: Duration = Duration::from_secs(60);

/// Decides whether a barrier proceeds or fails.
type Gate = oneshot::Sender<Result<(), ReadError>>;

/// A node whose barriers wait for the test.
#[derive(Debug)]
struct Gated {
    inner: Arc<dyn Backend>,
    barriers: mpsc::UnboundedSender<Gate>,
}

#[async_trait]
impl Script for Gated {
    fn inner(&self) -> Option<&dyn Backend> {
        Some(&*self.inner)
    }

    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        self.inner.propose(frame, within).await
    }

    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        let (gate, opened) = oneshot::channel();
        self.barriers.send(gate).unwrap();
        opened.await.unwrap()?;
        self.inner.read_barrier(shard, level, within).await
    }
}

fn shard() -> ShardKey {
    ShardKey::new("acme", "orders").unwrap()
}

async fn serve() -> (Served<RaftDriver>, Client, mpsc::UnboundedReceiver<Gate>) {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let (barriers, gates) = mpsc::unbounded_channel();
    served.close_endpoint(0).await;
    let inner = served.cluster.node(NodeId::new(1));
    served.serve_through(0, FakeReplicator::new(Gated { inner, barriers }));
    let client = served.client(&[0]).await;
    (served, client, gates)
}

/// Gets the keys at once. On a runtime with one thread, the requests share a frame.
fn get(client: &Client, keys: &'static [u8]) -> JoinHandle<Vec<Result<Got, KvReadError>>> {
    let kv = client.kv().clone();
    // The node limits timeouts to one day, so these are equal however long the calls take to start.
    let options = ReadOptions::default().within(Duration::from_secs(48 * 60 * 60));
    tokio::spawn(async move {
        let shard = shard();
        join_all(keys.chunks(1).map(|key| kv.get(&shard, key, options))).await
    })
}

#[tokio::test]
async fn gets_that_arrive_together_share_one_barrier() {
    let (served, client, mut gates) = serve().await;
    // The answers need several writes.
    let value = |key: u8| vec![key; 600_000];
    let put = async {
        for key in *b"abc" {
            let options = PutOptions::default().within(WITHIN);
            client.kv().put(&shard(), &[key], &value(key), options).await.unwrap();
        }
    };
    // Some writes pass a barrier, too.
    let open_gates = async {
        while let Some(gate) = gates.recv().await {
            gate.send(Ok(())).unwrap();
        }
    };
    tokio::select! {
        () = put => {}
        () = open_gates => panic!("the node has ended"),
    }
    let mut getting = get(&client, b"abcz");
    gates.recv().await.unwrap().send(Ok(())).unwrap();
    let got = tokio::select! {
        got = &mut getting => got.unwrap(),
        _ = gates.recv() => panic!("a second barrier began"),
    };
    let values = got.into_iter().map(|got| got.unwrap().entry.map(|entry| entry.value.to_vec()));
    assert!(values.eq([Some(value(b'a')), Some(value(b'b')), Some(value(b'c')), None]));
    client.close().await;
    served.close().await;
}

#[tokio::test]
async fn later_gets_wait_for_their_own_barrier_and_share_its_error() {
    let (served, client, mut gates) = serve().await;
    let early = get(&client, b"a");
    let first = gates.recv().await.unwrap();
    let late = get(&client, b"bc");
    let second = tokio::time::timeout(WITHIN, gates.recv()).await.unwrap().unwrap();
    first.send(Ok(())).unwrap();
    assert!(early.await.unwrap()[0].is_ok());
    second.send(Err(ReadError::Timeout)).unwrap();
    let failed = Err(KvReadError::Read(ReadError::Timeout));
    assert_eq!(late.await.unwrap(), [failed.clone(), failed]);
    client.close().await;
    served.close().await;
}
