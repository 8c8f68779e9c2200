//! Runs quinn's tasks, and stops them when the node or client closes.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quinn::{AsyncTimer, AsyncUdpSocket, Endpoint, TokioRuntime};
use tokio::task::JoinSet;

#[cfg(target_os = "linux")]
use crate::linux_socket::LinuxSocket;

/// How long closing waits for the close to reach the remote ends. An end that misses it times out.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_millis(200);

/// A tokio adapter that tracks quinn's tasks. quinn does not report when its tasks end, and keeps
/// those of unresponsive connections running for seconds.
#[derive(Debug, Default)]
pub(crate) struct OwnedRuntime {
    tasks: Mutex<JoinSet<()>>,
}

impl OwnedRuntime {
    /// Returns the number of running quinn tasks.
    pub(crate) fn running(&self) -> usize {
        let mut tasks = self.tasks();
        while tasks.try_join_next().is_some() {}
        tasks.len()
    }

    /// Gives closed endpoints a grace period to notify the remote ends, and then stops all tasks.
    pub(crate) async fn end(&self, endpoints: impl IntoIterator<Item = Endpoint>) {
        let deadline = tokio::time::Instant::now() + CLOSE_GRACE_PERIOD;
        for endpoint in endpoints {
            let _ = tokio::time::timeout_at(deadline, endpoint.wait_idle()).await;
        }
        let mut tasks = std::mem::take(&mut *self.tasks());
        tasks.shutdown().await;
    }

    fn tasks(&self) -> MutexGuard<'_, JoinSet<()>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl quinn::Runtime for OwnedRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let mut tasks = self.tasks();
        // Reap finished tasks so that they do not accumulate.
        while tasks.try_join_next().is_some() {}
        tasks.spawn(future);
    }

    #[cfg(target_os = "linux")]
    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(LinuxSocket::new(socket)?))
    }

    #[cfg(not(target_os = "linux"))]
    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
