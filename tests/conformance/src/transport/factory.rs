//! The traits that create and control the networks under test.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use quorate_replicator::{NodeId, Transport};

/// Creates the networks under test.
#[async_trait]
pub trait TransportFactory: fmt::Debug + Send + Sync {
    /// Opens a network of `nodes` transports that can reach each other and list each other as
    /// peers. The network must be independent of all earlier ones.
    async fn open(&self, nodes: usize) -> Box<dyn Network>;
}

/// Connected transports, with hooks for partitioning them.
#[async_trait]
pub trait Network: fmt::Debug + Send + Sync {
    /// Returns the transports. [`Transport::receive`] must not have been called on them.
    fn transports(&self) -> Vec<Arc<dyn Transport>>;

    /// Blocks the link between two nodes in both directions. No data may pass after this returns.
    async fn cut(&self, a: NodeId, b: NodeId);

    /// Restores the link. The transports must reconnect on their own.
    async fn heal(&self, a: NodeId, b: NodeId);

    /// Opens a transport of another cluster, which has the id `id`, and takes this network's node
    /// `to` for its peer, as after a mistake in an address.
    ///
    /// The default returns `None`. That is right only if no setting can lead a stranger here.
    async fn stranger(&self, id: NodeId, to: NodeId) -> Option<Arc<dyn Transport>> {
        let _ = (id, to);
        None
    }

    /// Releases the network's remaining resources. Called after the transports have been closed.
    async fn shutdown(&self);
}
