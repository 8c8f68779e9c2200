//! The background tasks of a node.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::task::Poll;

use parking_lot::Mutex;
use quorate_replicator::Backend;
use tokio::task::JoinSet;

use crate::problems::Reports;

/// Tasks that end when their node is closed or dropped.
#[derive(Debug)]
pub(crate) struct Tasks {
    running: Mutex<JoinSet<()>>,
    backend: Weak<dyn Backend>,
    reports: Arc<Reports>,
}

impl Tasks {
    pub(crate) fn new(backend: &Arc<dyn Backend>, reports: &Arc<Reports>) -> Self {
        let (backend, reports) = (Arc::downgrade(backend), Arc::clone(reports));
        Self { running: Mutex::default(), backend, reports }
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.running.lock().spawn(self.guard(task));
    }

    /// Makes a panic of `task` stop the node, which would otherwise seem alive without it. tokio
    /// also panics if it cannot start a thread for blocking work.
    pub(crate) fn guard<T: Future<Output = ()>>(
        &self,
        task: T,
    ) -> impl Future<Output = ()> + use<T> {
        let (backend, reports) = (Weak::clone(&self.backend), Arc::clone(&self.reports));
        let mut task = Box::pin(task);
        let outcome = poll_fn(move |context| {
            match catch_unwind(AssertUnwindSafe(|| task.as_mut().poll(context))) {
                Ok(poll) => poll.map(|()| None),
                Err(panic) => {
                    let text = panic.downcast_ref::<String>().map(String::as_str);
                    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
                    Poll::Ready(Some(text.unwrap_or("no message").to_owned()))
                }
            }
        });
        async move {
            let Some(message) = outcome.await else { return };
            let cause = format!("a background task has panicked: {message}");
            tracing::error!(target: "quorate::fault", "the node stops, because {cause}");
            reports.fault.get_or_init(|| cause);
            if let Some(backend) = backend.upgrade() {
                // `Node::close` reports the outcome.
                let _ = backend.close().await;
            }
        }
    }

    pub(crate) fn stop(&self) {
        self.running.lock().abort_all();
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
