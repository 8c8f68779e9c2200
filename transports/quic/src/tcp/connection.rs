//! The handles of a connection and its streams, which share its multiplexer with its driver.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::Notify;

use crate::Limits;
use crate::protocol::{
    CloseCode, Connection, ConnectionError, Ended, MESSAGE_STREAMS, Pending, RecvStream, Remote,
    SendStream, Streams,
};
use crate::tcp::mux::{Class, Mux};
use crate::tcp::stream::Sending;

/// A multiplexer that several tasks use.
#[derive(Debug)]
pub(crate) struct Shared {
    // Locked briefly, never across an await.
    mux: Mutex<Mux>,
    changed: Notify,
}

impl Shared {
    pub(crate) fn new(mux: Mux) -> Self {
        Self { mux: Mutex::new(mux), changed: Notify::new() }
    }

    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut Mux) -> T) -> T {
        let mut mux = self.mux.lock();
        let result = call(&mut mux);
        if mux.take_changed() {
            self.changed.notify_waiters();
        }
        result
    }

    /// Repeats `attempt` after each change, until it has a result or the connection has ended.
    async fn until<T>(
        &self,
        mut attempt: impl FnMut(&mut Mux) -> Option<T>,
    ) -> Result<T, ConnectionError> {
        loop {
            let changed = pin!(self.changed.notified());
            let result = self.with(|mux| match mux.ended() {
                Some(error) => Some(Err(error.clone())),
                None => attempt(mux).map(Ok),
            });
            match result {
                Some(result) => return result,
                None => changed.await,
            }
        }
    }

    pub(crate) async fn closed(&self) -> ConnectionError {
        let Err(error) = self.until(|_| None::<std::convert::Infallible>).await;
        error
    }
}

/// Closes the connection when the last of its handles is dropped.
#[derive(Debug)]
struct Open(Arc<Shared>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.with(|mux| mux.close(CloseCode::Closed as u32, ""));
    }
}

#[derive(Debug)]
pub(crate) struct TcpConnection {
    open: Arc<Open>,
    remote_address: SocketAddr,
    certificates: Vec<CertificateDer<'static>>,
}

impl TcpConnection {
    pub(crate) fn new(
        shared: Arc<Shared>,
        remote_address: SocketAddr,
        certificates: Vec<CertificateDer<'static>>,
    ) -> Self {
        Self { open: Arc::new(Open(shared)), remote_address, certificates }
    }

    fn shared(&self) -> &Shared {
        &self.open.0
    }

    fn sender(&self, stream: u64) -> Box<dyn SendStream> {
        Box::new(Sender { open: Arc::clone(&self.open), stream })
    }

    fn receiver(&self, stream: u64) -> Box<dyn RecvStream> {
        Box::new(Receiver { open: Arc::clone(&self.open), stream })
    }
}

#[async_trait]
impl Connection for TcpConnection {
    fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.certificates.clone()
    }

    fn remote_address(&self) -> SocketAddr {
        self.remote_address
    }

    fn rtt(&self) -> Duration {
        self.shared().with(|mux| mux.round_trip)
    }

    fn arrived(&self) -> u64 {
        self.shared().with(|mux| mux.arrived_bytes)
    }

    fn admit(&self, remote: Remote, limits: &Limits) {
        let (window, lanes) = (limits.stream_window(), limits.client_lanes_max);
        self.shared().with(|mux| match remote {
            Remote::Peer => mux.admit(limits.bulk_transfers_max, MESSAGE_STREAMS, window),
            // The lanes share the client's window in equal parts.
            Remote::Client => mux.admit(lanes, 0, window.min(limits.client_window_bytes / lanes)),
        });
    }

    async fn open_uni(&self) -> Result<Box<dyn SendStream>, ConnectionError> {
        Ok(self.sender(self.shared().until(|mux| mux.open(Class::Uni)).await?))
    }

    async fn open_bi(&self) -> Result<Streams, ConnectionError> {
        let stream = self.shared().until(|mux| mux.open(Class::Bi)).await?;
        Ok((self.sender(stream), self.receiver(stream)))
    }

    async fn accept_uni(&self) -> Result<Box<dyn RecvStream>, ConnectionError> {
        Ok(self.receiver(self.shared().until(|mux| mux.accept(Class::Uni)).await?))
    }

    async fn accept_bi(&self) -> Result<Streams, ConnectionError> {
        let stream = self.shared().until(|mux| mux.accept(Class::Bi)).await?;
        Ok((self.sender(stream), self.receiver(stream)))
    }

    fn close(&self, code: CloseCode, reason: &str) {
        self.shared().with(|mux| mux.close(code as u32, reason));
    }

    fn close_reason(&self) -> Option<ConnectionError> {
        self.shared().with(|mux| mux.ended().cloned())
    }

    async fn closed(&self) -> ConnectionError {
        self.shared().closed().await
    }
}

#[derive(Debug)]
struct Sender {
    open: Arc<Open>,
    stream: u64,
}

impl Sender {
    fn change<T>(&self, change: impl FnOnce(&mut Sending) -> T) -> T {
        self.open.0.with(|mux| mux.change_sending(self.stream, change))
    }
}

impl SendStream for Sender {
    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<usize, Ended>> {
        self.open.0.with(|mux| mux.write(self.stream, chunks, context.waker()))
    }

    fn finish(&mut self) -> bool {
        self.change(Sending::finish)
    }

    fn reset(&mut self) {
        self.change(Sending::reset);
    }

    fn set_priority(&mut self, priority: i32) {
        self.change(|sending| sending.priority = priority);
    }

    fn stopped(&self) -> Pending<()> {
        let (shared, stream) = (Arc::clone(&self.open.0), self.stream);
        Box::pin(
            async move { drop(shared.until(|mux| mux.is_stopped(stream).then_some(())).await) },
        )
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.change(Sending::release);
    }
}

#[derive(Debug)]
struct Receiver {
    open: Arc<Open>,
    stream: u64,
}

impl RecvStream for Receiver {
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<Option<usize>, Ended>> {
        self.open.0.with(|mux| mux.read(self.stream, chunks, context.waker()))
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.open.0.with(|mux| mux.release_receiving(self.stream));
    }
}
