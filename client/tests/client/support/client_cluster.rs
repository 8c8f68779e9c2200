//! Adapts clients of remote nodes to the replicator conformance suite.

use std::sync::Arc;

use async_trait::async_trait;
use quorate_client::{Client, ClientConfig};
use quorate_conformance::replicator::Cluster;
use quorate_driver_api::EngineDriver;
use quorate_host::Hosted;
use quorate_replicator::{Backend, Driver};

use crate::served::Served;

/// One client per node. Each client knows only its own node.
#[derive(Debug)]
pub(crate) struct ClientCluster<D: EngineDriver> {
    served: Served<D>,
    clients: Vec<Client>,
}

impl<D: EngineDriver + Clone> ClientCluster<D>
where
    Hosted<D>: Driver<Config = D::Config>,
{
    /// Connects the clients with this configuration.
    pub(crate) async fn open(served: Served<D>, config: ClientConfig) -> Self {
        let mut clients = Vec::new();
        for node in 0..served.cluster.nodes().len() {
            clients.push(served.client_with(config.clone(), &[node]).await);
        }
        Self { served, clients }
    }
}

#[async_trait]
impl<D: EngineDriver + Clone + std::fmt::Debug> Cluster for ClientCluster<D>
where
    Hosted<D>: Driver<Config = D::Config>,
{
    fn nodes(&self) -> Vec<Arc<dyn Backend>> {
        self.clients.iter().map(Client::backend).collect()
    }

    async fn restart(&self, node: usize) -> bool {
        self.served.stop(node).await;
        self.served.start(node).await;
        true
    }

    async fn stall(&self, _: usize, stalled: bool) -> bool {
        if self.clients.len() == 1 {
            return false;
        }
        self.served.cluster.cut_all(stalled);
        true
    }

    async fn close(&self) {
        for client in &self.clients {
            client.close().await;
        }
        self.served.close().await;
    }
}
