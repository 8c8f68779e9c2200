//! The network that a case runs against, with helpers to send and await messages.

use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{Channel, NodeId, PeerState, SendError, Transport};

use super::factory::{Network, TransportFactory};
use super::recorder::Recorder;
use crate::eventually::{eventually, within};

/// One network with a recorder behind each transport.
pub(super) struct Fixture {
    pub(super) case: &'static str,
    pub(super) network: Box<dyn Network>,
    pub(super) transports: Vec<Arc<dyn Transport>>,
    pub(super) recorders: Vec<Arc<Recorder>>,
}

impl Fixture {
    /// Opens a network and waits until it is fully connected.
    pub(super) async fn open<F: TransportFactory>(
        case: &'static str,
        factory: &F,
        nodes: usize,
    ) -> Self {
        let network = factory.open(nodes).await;
        let transports = network.transports();
        assert_eq!(
            transports.len(),
            nodes,
            "{case}: the factory opened the wrong number of transports"
        );
        let recorders: Vec<_> = transports.iter().map(|_| Arc::new(Recorder::default())).collect();
        for (transport, recorder) in transports.iter().zip(&recorders) {
            transport.receive(Arc::clone(recorder) as _);
        }
        let fixture = Self { case, network, transports, recorders };
        for node in 0..nodes {
            for peer in (0..nodes).filter(|peer| *peer != node) {
                fixture.connected(node, peer).await;
            }
        }
        fixture
    }

    pub(super) fn id(&self, node: usize) -> NodeId {
        self.transports[node].local_id()
    }

    /// Returns the connection state that `node` reports for `peer`.
    pub(super) fn state(&self, node: usize, peer: usize) -> Option<PeerState> {
        let peer = self.id(peer);
        let peers = self.transports[node].peers();
        peers.into_iter().find(|(id, _)| *id == peer).map(|(_, state)| state)
    }

    pub(super) async fn connected(&self, node: usize, peer: usize) {
        let clause = self.clause("nodes that can reach one another become Connected");
        eventually(&clause, || self.state(node, peer) == Some(PeerState::Connected)).await;
    }

    /// Queues a message, waiting while the queue is full.
    pub(super) async fn send(&self, from: usize, to: usize, channel: Channel, message: Bytes) {
        let clause = self.clause("a full queue empties when the receiver takes messages");
        let to = self.id(to);
        eventually(&clause, || match self.transports[from].send(to, channel, message.clone()) {
            Ok(()) => true,
            Err(SendError::QueueFull) => false,
            Err(error) => panic!("{}: a message to a peer was refused: {error}", self.case),
        })
        .await;
    }

    /// Waits until `node` has received `count` messages from `from` on `channel`.
    pub(super) async fn arrived(
        &self,
        node: usize,
        from: usize,
        channel: Channel,
        count: usize,
    ) -> Vec<Bytes> {
        let (recorder, from) = (&self.recorders[node], self.id(from));
        let clause = self.clause("a message sent on a healthy link arrives");
        eventually(&clause, || recorder.count(from, channel) >= count).await;
        recorder.messages(from, channel)
    }

    /// Sends markers until a message arrives, proving that the link works. Returns the number of
    /// messages received before the call.
    pub(super) async fn carries(&self, from: usize, to: usize, channel: Channel) -> usize {
        let before = self.recorders[to].count(self.id(from), channel);
        let clause = self.clause("a link that was healed carries messages again");
        eventually(&clause, || {
            // Treat a refusal like a lost message: another marker follows.
            let _ = self.transports[from].send(self.id(to), channel, Bytes::from_static(b"marker"));
            self.recorders[to].count(self.id(from), channel) > before
        })
        .await;
        before
    }

    pub(super) fn clause(&self, clause: &str) -> String {
        format!("{}: {clause}", self.case)
    }

    /// Closes all transports and the network, and checks that each call returns.
    pub(super) async fn close(self) {
        self.recorders.iter().for_each(|recorder| recorder.release());
        for transport in &self.transports {
            within(&self.clause("close returns"), transport.close()).await;
        }
        within(&self.clause("the factory's shutdown returns"), self.network.shutdown()).await;
    }
}
