//! Runs quinn's tasks, so that they stop when the node or client closes.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use quinn::{AsyncTimer, AsyncUdpSocket, TokioRuntime};

use crate::protocol::TaskSet;

/// A tokio adapter that tracks quinn's tasks. quinn does not report when its tasks end, and keeps
/// those of unresponsive connections running for seconds.
#[derive(Debug)]
pub(crate) struct OwnedRuntime(pub(crate) Arc<TaskSet>);

impl quinn::Runtime for OwnedRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
