//! The transport of a node. Beside the faults of its hub, it can stall single groups.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_host_core::Packet;
use quorate_replicator::{
    BulkError, BulkOffer, BulkSource, Channel, Inbound, Member, NodeId, PeerState, SendError,
    Transport,
};
use quorate_transport_memory::MemoryTransport;

use super::world::{Shared, lock};

#[derive(Debug)]
pub(super) struct StallingTransport {
    pub(super) world: Shared,
    pub(super) inner: Arc<MemoryTransport>,
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Transport for StallingTransport {
    fn local_id(&self) -> NodeId {
        self.inner.local_id()
    }

    fn peers(&self) -> Vec<(NodeId, PeerState)> {
        self.inner.peers()
    }

    fn members(&self, members: &[Member]) {
        self.inner.members(members);
    }

    fn revoked(&self, revocations: &[String]) {
        self.inner.revoked(revocations);
    }

    fn seed(&self) -> Option<u64> {
        self.inner.seed()
    }

    fn receive(&self, inbound: Arc<dyn Inbound>) {
        self.inner.receive(inbound);
    }

    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> Result<(), SendError> {
        let is_lost = lock(&self.world).stalled.as_ref().is_some_and(|(node, stalled)| {
            *node == to && Packet::decode(&message).is_ok_and(|(group, _)| stalled.contains(&group))
        });
        if is_lost { Ok(()) } else { self.inner.send(to, channel, message) }
    }

    async fn send_bulk(
        &self,
        to: NodeId,
        offer: BulkOffer,
        source: Arc<dyn BulkSource>,
    ) -> Result<(), BulkError> {
        self.inner.send_bulk(to, offer, source).await
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}
