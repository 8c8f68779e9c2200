//! The background tasks of an endpoint, which stop when its node or client closes.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;

/// How long closing waits for the close to reach the remote ends. An end that misses it times out.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_millis(200);

/// The tasks that drive the sockets of a node or client.
#[derive(Debug, Default)]
pub struct TaskSet(Mutex<JoinSet<()>>);

impl TaskSet {
    /// Runs `task` until it ends, or until the node or client has closed.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.reaped().spawn(task);
    }

    /// Returns the number of running tasks.
    pub(crate) fn running(&self) -> usize {
        self.reaped().len()
    }

    /// Stops all tasks once the remote ends are `notified` of the close, or after a grace period.
    pub(crate) async fn end(&self, notified: impl Future<Output = ()>) {
        let _ = tokio::time::timeout(CLOSE_GRACE_PERIOD, notified).await;
        let mut tasks = std::mem::take(&mut *self.reaped());
        tasks.shutdown().await;
    }

    /// Returns the tasks without those that have finished, which would otherwise accumulate.
    fn reaped(&self) -> MutexGuard<'_, JoinSet<()>> {
        let mut tasks = self.0.lock();
        while tasks.try_join_next().is_some() {}
        tasks
    }
}
