//! A transport that needs tokio to send, and that delivers outside of it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use quorate::kv::PutOptions;
use quorate::{Bytes, NodeId, ShardKey};
use quorate_replicator::{
    BulkError, BulkOffer, BulkSink, BulkSource, Channel, Inbound, PeerState, SendError, Transport,
};

#[derive(Debug)]
struct Threaded<T: ?Sized>(Arc<T>);

#[async_trait]
impl Transport for Threaded<dyn Transport> {
    fn local_id(&self) -> NodeId {
        self.0.local_id()
    }

    fn peers(&self) -> Vec<(NodeId, PeerState)> {
        self.0.peers()
    }

    fn receive(&self, inbound: Arc<dyn Inbound>) {
        self.0.receive(Arc::new(Threaded(inbound)));
    }

    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> Result<(), SendError> {
        tokio::spawn(async {});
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

#[async_trait]
impl Inbound for Threaded<dyn Inbound> {
    async fn message(&self, from: NodeId, channel: Channel, message: Bytes) {
        let (inbound, (done, delivered)) = (Arc::clone(&self.0), tokio::sync::oneshot::channel());
        std::thread::spawn(move || {
            crate::runtime::block_on(inbound.message(from, channel, message));
            done.send(())
        });
        delivered.await.unwrap();
    }

    fn peer(&self, peer: NodeId, state: PeerState) {
        self.0.peer(peer, state);
    }

    fn bulk(&self, from: NodeId, offer: BulkOffer) -> Result<Box<dyn BulkSink>, String> {
        self.0.bulk(from, offer)
    }
}

#[tokio::test]
async fn validators_decide_a_large_frame() {
    let builder = quorate::testing::Cluster::builder("quorum", 4)
        .transport(|inner| Arc::new(Threaded(inner)));
    let cluster = builder.start().await.unwrap();
    let (node, shard) = (cluster.node(NodeId::new(1)), ShardKey::new("acme", "files").unwrap());
    let options = PutOptions::default().within(Duration::from_secs(60));
    assert_eq!(node.kv().put(&shard, b"large", &[7; 20_000], options).await.unwrap().revision, 1);
}
