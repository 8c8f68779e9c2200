//! The replicator conformance suite for the local driver, on disk and in memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use quorate_conformance::replicator::{Cluster, replicator};
use quorate_driver_local::LocalConfig;
use quorate_replicator::{Backend, Durability};

use crate::cluster::Nodes;
use crate::stallable::Stallable;
use crate::suite::Factory;

fn factory(durability: Durability) -> Factory {
    Factory::new(1, move |nodes, machine| async move {
        let driver = (Stallable::default(), LocalConfig::default());
        let mut cluster = Nodes::with_driver(driver, nodes as u64, durability, machine);
        cluster.network = Some(Box::new(|_| None));
        Alone(cluster.open().await)
    })
}

/// A node that stalls in its driver, because it has no network that could be cut.
#[derive(Debug)]
struct Alone(Nodes<Stallable>);

#[async_trait]
impl Cluster for Alone {
    fn nodes(&self) -> Vec<Arc<dyn Backend>> {
        self.0.nodes()
    }

    async fn restart(&self, node: usize) -> bool {
        self.0.restart(node).await
    }

    async fn stall(&self, _: usize, stalled: bool) -> bool {
        self.0.driver.0.store(stalled, Ordering::SeqCst);
        true
    }

    async fn close(&self) {
        Cluster::close(&self.0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_local_driver_on_disk() {
    replicator(factory(Durability::Disk)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_local_driver_in_memory() {
    replicator(factory(Durability::Memory)).await;
}
