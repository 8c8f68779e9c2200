//! Requests that a transport delivers to another cluster, or very late.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use quorate::kv::{PutOptions, ReadOptions};
use quorate::testing::Cluster;
use quorate::{Bytes, MemberChange, Node, NodeId};
use quorate_replicator::{
    BulkError, BulkOffer, BulkSource, Channel, Inbound, PeerState, SendError, Transport,
};
use tokio::time::sleep;

use super::{GROUP, MINUTE, has_key, id, nodes, put, raft_with, shard};

/// The requests that the nodes of a cluster have sent.
type Requests = Arc<Mutex<Vec<Bytes>>>;

#[derive(Debug)]
struct Recording(Arc<dyn Transport>, Requests);

#[async_trait]
impl Transport for Recording {
    fn local_id(&self) -> NodeId {
        self.0.local_id()
    }

    fn peers(&self) -> Vec<(NodeId, PeerState)> {
        self.0.peers()
    }

    fn receive(&self, inbound: Arc<dyn Inbound>) {
        self.0.receive(inbound);
    }

    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> Result<(), SendError> {
        if channel == Channel::Requests && self.local_id() == NodeId::new(2) {
            self.1.lock().unwrap().push(message.clone());
        }
        self.0.send(to, channel, message)
    }

    async fn send_bulk(
        &self,
        to: NodeId,
        offer: BulkOffer,
        source: Arc<dyn BulkSource>,
    ) -> Result<(), BulkError> {
        self.0.send_bulk(to, offer, source).await
    }

    async fn close(&self) {
        self.0.close().await;
    }
}

/// Returns a cluster with a first write that n1 leads, and the requests that n2 sends.
async fn recorded(seed: u64) -> (Cluster, Requests) {
    let requests = Requests::default();
    let shared = Arc::clone(&requests);
    let builder = Cluster::builder("raft", 4).seed(seed);
    let builder = builder.transport(move |inner| Arc::new(Recording(inner, Arc::clone(&shared))));
    let cluster = raft_with(builder, "").await;
    let [_, second] = nodes(&cluster);
    second.kv().put(&shard(), b"first", b"", PutOptions::default()).await.unwrap();
    (cluster, requests)
}

/// Sends `requests` from `sender` to `leader`, and gives them time to take effect.
async fn deliver(requests: &Requests, sender: &Node, leader: &Node) {
    let requests = std::mem::take(&mut *requests.lock().unwrap());
    assert!(!requests.is_empty());
    for request in requests {
        sender.transport().unwrap().send(id(leader), Channel::Requests, request).unwrap();
    }
    sleep(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn requests_of_another_cluster_change_nothing() {
    let ((ours, _), (theirs, requests)) = (recorded(1).await, recorded(2).await);
    let ([leader, sender], [_, stranger]) = (nodes(&ours), nodes(&theirs));
    // A new leader makes the stranger open a new stream of forwards.
    leader.backend().admin().transfer(GROUP, NodeId::new(3), MINUTE).await.unwrap();
    stranger.backend().admin().transfer(GROUP, NodeId::new(3), MINUTE).await.unwrap();
    requests.lock().unwrap().clear();
    put(stranger, PutOptions::default()).await;
    let removal = MemberChange::Remove { node: NodeId::new(4) };
    stranger.backend().admin().change_members(removal, MINUTE).await.unwrap();

    deliver(&requests, sender, ours.node(NodeId::new(3))).await;
    assert!(!has_key(sender, ReadOptions::default()).await);
    assert_eq!(sender.status().groups[0].members.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn late_request_does_not_run_again_at_a_later_leader() {
    let (cluster, requests) = recorded(1).await;
    let [_, sender, third, fourth] = nodes(&cluster);
    requests.lock().unwrap().clear();
    sender.backend().admin().transfer(GROUP, id(fourth), MINUTE).await.unwrap();
    fourth.backend().admin().transfer(GROUP, id(third), MINUTE).await.unwrap();

    deliver(&requests, sender, third).await;
    assert_eq!(sender.status().groups[0].leader, Some(id(third)));
}
