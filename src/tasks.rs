//! The background tasks of a node.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use futures_util::FutureExt as _;
use quorate_replicator::Backend;
use quorate_replicator::support::panic_message;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::problems::Reports;

/// Tasks that end when their node is closed or dropped.
#[derive(Debug)]
pub(crate) struct Tasks {
    stop: DropGuard,
    backend: Weak<dyn Backend>,
    reports: Arc<Reports>,
}

impl Tasks {
    pub(crate) fn new(backend: &Arc<dyn Backend>, reports: &Arc<Reports>) -> Self {
        let (backend, reports) = (Arc::downgrade(backend), Arc::clone(reports));
        Self { stop: CancellationToken::new().drop_guard(), backend, reports }
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.stop.token().clone().run_until_cancelled_owned(self.guard(task)));
    }

    /// Makes a panic of `task` stop the node, which would otherwise seem alive without it. tokio
    /// also panics if it cannot start a thread for blocking work.
    pub(crate) fn guard<T: Future<Output = ()>>(
        &self,
        task: T,
    ) -> impl Future<Output = ()> + use<T> {
        let (backend, reports) = (Weak::clone(&self.backend), Arc::clone(&self.reports));
        async move {
            let Err(panic) = AssertUnwindSafe(task).catch_unwind().await else { return };
            let cause = format!("a background task has panicked: {}", panic_message(&*panic));
            tracing::error!(target: "quorate::fault", "the node stops, because {cause}");
            reports.fault.get_or_init(|| cause);
            if let Some(backend) = backend.upgrade() {
                // `Node::close` reports the outcome.
                let _ = backend.close().await;
            }
        }
    }

    pub(crate) fn stop(&self) {
        self.stop.token().cancel();
    }
}

#[cfg(all(test, feature = "hosted"))]
mod tests {
    use quorate_replicator::{Durability, Health};

    use super::*;
    use crate::{Config, Node};

    #[tokio::test]
    async fn panic_of_a_task_stops_the_node() {
        let mut config = Config::default();
        config.node.durability = Durability::Memory;
        let (node, reports) = (Node::open(config).await.unwrap(), Arc::default());
        let tasks = Tasks::new(node.backend(), &reports);
        tasks.guard(async {}).await;
        assert_eq!(node.status().health, Health::Ready);

        tasks.guard(async { panic!("no thread") }).await;
        assert_eq!(node.status().health, Health::Closed);
        assert!(reports.fault.get().unwrap().ends_with("no thread"));
    }
}
