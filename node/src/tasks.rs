//! The tasks of an application that run beside `serve`.

use std::pin::Pin;

use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::nodes::open::Opened;

/// Starts a task on a node. The task must end soon after its [`Stop`] future completes.
pub(crate) type Task =
    Box<dyn FnOnce(&Opened, Stop) -> Pin<Box<dyn Future<Output = Result<(), TaskError>> + Send>>>;

/// Completes when the node begins to shut down.
pub(crate) type Stop = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The failure of a task, which ends `serve`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TaskError {
    /// The task has returned an error. That error need not be `Send`, so only its message is kept.
    #[error("{message}")]
    Failed { message: String },
    #[error(transparent)]
    Panicked(JoinError),
}

/// The tasks of one node.
pub(crate) struct Tasks {
    waiting: Vec<Task>,
    running: JoinSet<Result<(), TaskError>>,
    /// Dropped to stop the tasks.
    wanted: DropGuard,
}

impl Tasks {
    pub(crate) fn new(waiting: Vec<Task>) -> Self {
        Self { waiting, running: JoinSet::new(), wanted: CancellationToken::new().drop_guard() }
    }

    /// Starts the tasks. Later calls have no effect.
    pub(crate) fn start(&mut self, node: &Opened) {
        for task in self.waiting.drain(..) {
            self.running.spawn(task(node, Box::pin(self.wanted.token().clone().cancelled_owned())));
        }
    }

    /// Waits until a task fails or panics, and returns the cause. It is cancel safe.
    pub(crate) async fn failure(&mut self) -> TaskError {
        while let Some(ended) = self.running.join_next().await {
            if let Err(cause) = ended.unwrap_or_else(|panic| Err(TaskError::Panicked(panic))) {
                return cause;
            }
        }
        std::future::pending().await
    }

    /// Stops the tasks, and waits until they have ended.
    pub(crate) async fn stop(mut self) {
        drop(self.wanted);
        while self.running.join_next().await.is_some() {}
    }
}
