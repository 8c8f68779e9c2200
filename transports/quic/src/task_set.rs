//! Background tasks that stop together, when their node or client closes.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How long closing waits for the close to reach the remote ends. An end that misses it times out.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_millis(200);

/// The tasks of a node or client. Dropping the set stops them.
#[derive(Debug, Default)]
pub struct TaskSet {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl TaskSet {
    /// Runs `task` until it ends, or until the node or client has closed.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(task, &Handle::current());
    }

    /// Like `spawn`, but on the runtime `on`, so that it also works from a thread outside of it.
    pub(crate) fn spawn_on(&self, task: impl Future<Output = ()> + Send + 'static, on: &Handle) {
        self.tracker.spawn_on(self.stop.clone().run_until_cancelled_owned(task), on);
    }

    /// Returns the number of running tasks.
    pub(crate) fn running(&self) -> usize {
        self.tracker.len()
    }

    /// Stops all tasks, and waits until they have ended.
    pub(crate) async fn stop(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// Stops all tasks once the remote ends are `notified` of the close, or after a grace period.
    pub(crate) async fn end(&self, notified: impl Future<Output = ()>) {
        let _ = tokio::time::timeout(CLOSE_GRACE_PERIOD, notified).await;
        self.stop().await;
    }
}

impl Drop for TaskSet {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
