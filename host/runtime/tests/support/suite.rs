//! Runs the replicator suite on a cluster.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use async_trait::async_trait;
use quorate_conformance::budget;
use quorate_conformance::replicator::{
    Cluster, MachineMaker, ReplicatorFactory, a_restart_keeps_everything,
    concurrent_proposers_share_one_order, replicator, retried_frame_is_applied_once,
};
use quorate_driver_api::EngineDriver;
use quorate_host::Hosted;
use quorate_replicator::{Backend, Driver, Durability, NodeId};

use crate::cluster::{Maker, Nodes};

type Opening = Pin<Box<dyn Future<Output = Box<dyn Cluster>> + Send>>;

/// Opens clusters of any kind. The suite is compiled again for each type of factory.
pub(crate) struct Factory {
    nodes: usize,
    open: Box<dyn Fn(usize, Maker) -> Opening + Send + Sync>,
}

impl Factory {
    pub(crate) fn new<F>(
        nodes: usize,
        open: impl Fn(usize, Maker) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output: Cluster + 'static> + Send + 'static,
    {
        let open = move |nodes, machine| -> Opening {
            let opening = open(nodes, machine);
            Box::pin(async { Box::new(opening.await) as _ })
        };
        Self { nodes, open: Box::new(open) }
    }
}

impl fmt::Debug for Factory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} nodes", self.nodes)
    }
}

#[async_trait]
impl ReplicatorFactory for Factory {
    fn nodes(&self) -> usize {
        self.nodes
    }

    async fn open(&self, nodes: usize, machine: MachineMaker) -> Box<dyn Cluster> {
        (self.open)(nodes, Box::new(move || machine())).await
    }
}

/// Runs the whole suite, or with the quick budget only the [`core_cases`].
pub(crate) async fn budgeted(factory: Factory) {
    if budget(true, false, false) {
        core_cases(factory).await;
    } else {
        replicator(factory).await;
    }
}

/// Runs the cases that depend most on the number of nodes.
pub(crate) async fn core_cases(factory: Factory) {
    if budget(factory.nodes() == 1, true, true) {
        concurrent_proposers_share_one_order(&factory).await;
    }
    retried_frame_is_applied_once(&factory).await;
    a_restart_keeps_everything(&factory).await;
}

/// The adapter for the replicator conformance suite.
#[async_trait]
impl<D: EngineDriver + Clone + fmt::Debug> Cluster for Nodes<D>
where
    Hosted<D>: Driver<Config = D::Config>,
{
    fn nodes(&self) -> Vec<Arc<dyn Backend>> {
        self.nodes()
    }

    async fn restart(&self, node: usize) -> bool {
        if self.durability == Durability::Memory {
            return false;
        }
        let node = NodeId::new(node as u64 + 1);
        self.node(node).close().await.unwrap();
        self.forget(node);
        self.start(node).await.unwrap();
        true
    }

    async fn stall(&self, _: usize, stalled: bool) -> bool {
        if self.nodes().len() == 1 || self.network.is_some() {
            return false;
        }
        self.cut_all(stalled);
        true
    }

    async fn close(&self) {
        for node in self.nodes() {
            node.close().await.unwrap();
        }
    }
}
