//! quinn's connections and streams, behind the traits of the network transport.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use quinn::{ReadError, WriteError};
use rustls::pki_types::CertificateDer;

use crate::Limits;
use crate::protocol::{
    CloseCode, Connection, ConnectionError, Ended, Pending, RecvStream, Remote, SendStream, Streams,
};
use crate::quic::congestion::flush_close;
use crate::quic::probe::{self, Writes};
use crate::quic::socket::ClosedPorts;
use crate::quic::windows;

/// The code with which a stream is reset.
const RESET_CODE: u32 = 1;

/// Refused before a handshake (RFC 9000, 20.1).
const CONNECTION_REFUSED: u64 = 0x2;

/// The code of an application close during the handshake, which omits the reason (RFC 9000,
/// 10.2.3).
const APPLICATION_ERROR: u64 = 0xc;

/// The code of the TLS alert for an ALPN mismatch (RFC 9001, 8.1).
const NO_APPLICATION_PROTOCOL: u64 = 0x178;

#[derive(Debug)]
pub(crate) struct QuicConnection {
    connection: quinn::Connection,
    /// Whether this end is a client.
    is_client: bool,
    writes: Arc<Writes>,
    refusals: ClosedPorts,
}

impl QuicConnection {
    pub(crate) fn new(
        connection: quinn::Connection,
        is_client: bool,
        refusals: ClosedPorts,
    ) -> Self {
        Self { connection, is_client, writes: Arc::default(), refusals }
    }

    fn sending(&self, stream: quinn::SendStream) -> Box<dyn SendStream> {
        Box::new(Sending(stream, Arc::clone(&self.writes)))
    }

    fn boxed(&self, (send, recv): (quinn::SendStream, quinn::RecvStream)) -> Streams {
        (self.sending(send), Box::new(Receiving(recv)))
    }
}

#[async_trait]
impl Connection for QuicConnection {
    fn certificates(&self) -> Vec<CertificateDer<'static>> {
        let chain = self.connection.peer_identity().and_then(|identity| identity.downcast().ok());
        chain.map_or_else(Vec::new, |chain| *chain)
    }

    fn remote_address(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    fn rtt(&self) -> Duration {
        self.connection.rtt()
    }

    fn arrived(&self) -> u64 {
        self.connection.stats().frame_rx.stream
    }

    fn admit(&self, remote: Remote, limits: &Limits) {
        match remote {
            Remote::Peer => windows::open_to_peer(limits, &self.connection),
            Remote::Client => windows::open_to_client(limits, &self.connection),
        }
    }

    async fn open_uni(&self) -> Result<Box<dyn SendStream>, ConnectionError> {
        Ok(self.sending(self.connection.open_uni().await.map_err(lost)?))
    }

    async fn open_bi(&self) -> Result<Streams, ConnectionError> {
        self.connection.open_bi().await.map(|streams| self.boxed(streams)).map_err(lost)
    }

    async fn accept_uni(&self) -> Result<Box<dyn RecvStream>, ConnectionError> {
        Ok(Box::new(Receiving(self.connection.accept_uni().await.map_err(lost)?)))
    }

    async fn accept_bi(&self) -> Result<Streams, ConnectionError> {
        self.connection.accept_bi().await.map(|streams| self.boxed(streams)).map_err(lost)
    }

    fn close(&self, code: CloseCode, reason: &str) {
        // quinn would replace the first cause.
        if self.connection.close_reason().is_none() {
            self.connection.close((code as u32).into(), reason.as_bytes());
        }
        flush_close(&self.connection);
    }

    fn close_reason(&self) -> Option<ConnectionError> {
        self.connection.close_reason().map(lost)
    }

    async fn closed(&self) -> ConnectionError {
        lost(self.connection.closed().await)
    }

    async fn refused(&self) {
        // A node may acknowledge a client's request, and die before it answers. A peer owes no
        // answer, and is sent heartbeats anyway.
        let answers = || match self.is_client {
            true => self.arrived(),
            false => self.connection.stats().udp_rx.datagrams,
        };
        probe::refusal(&self.connection, &self.writes, &self.refusals, answers).await;
    }
}

#[derive(Debug)]
struct Sending(quinn::SendStream, Arc<Writes>);

impl SendStream for Sending {
    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<usize, Ended>> {
        self.1.record();
        // The future has no state, and leaves the waker with the connection.
        let written = pin!(self.0.write_chunks(chunks)).poll(context);
        written.map_ok(|written| written.chunks).map_err(|error| match error {
            WriteError::ConnectionLost(error) => Ended::Lost(lost(error)),
            _ => Ended::GivenUp,
        })
    }

    fn finish(&mut self) -> bool {
        self.0.finish().is_ok()
    }

    fn reset(&mut self) {
        // This and `set_priority` fail only if the stream has ended.
        let _ = self.0.reset(RESET_CODE.into());
    }

    fn set_priority(&mut self, priority: i32) {
        let _ = self.0.set_priority(priority);
    }

    fn stopped(&self) -> Pending<()> {
        let stopped = self.0.stopped();
        Box::pin(async move { drop(stopped.await) })
    }
}

#[derive(Debug)]
struct Receiving(quinn::RecvStream);

impl RecvStream for Receiving {
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<Option<usize>, Ended>> {
        pin!(self.0.read_chunks(chunks)).poll(context).map_err(|error| match error {
            ReadError::ConnectionLost(error) => Ended::Lost(lost(error)),
            _ => Ended::GivenUp,
        })
    }
}

/// Translates the error with which a connection has ended.
pub(crate) fn lost(error: quinn::ConnectionError) -> ConnectionError {
    use quinn::ConnectionError as Quinn;

    let text = |reason: &[u8]| String::from_utf8_lossy(reason).into_owned();
    match error {
        Quinn::ApplicationClosed(close) => {
            ConnectionError::Closed { code: close.error_code.into(), reason: text(&close.reason) }
        }
        Quinn::ConnectionClosed(close) => match u64::from(close.error_code) {
            CONNECTION_REFUSED => ConnectionError::Refused,
            APPLICATION_ERROR => ConnectionError::Cancelled,
            // The last byte is the TLS alert (RFC 9001, 4.8).
            code @ 0x100..=0x1ff => {
                let [.., alert] = code.to_be_bytes();
                ConnectionError::AlertReceived { alert, reason: text(&close.reason) }
            }
            _ => ConnectionError::Other(format!("ended the connection: {close}")),
        },
        Quinn::TransportError(error) => match u64::from(error.code) {
            code @ 0x100..=0x1ff => ConnectionError::AlertSent {
                is_other_version: code == NO_APPLICATION_PROTOCOL,
                reason: error.reason,
            },
            _ => ConnectionError::Broken(error.to_string()),
        },
        Quinn::TimedOut => ConnectionError::TimedOut,
        Quinn::Reset => ConnectionError::Reset,
        Quinn::LocallyClosed => ConnectionError::LocallyClosed,
        Quinn::VersionMismatch => ConnectionError::Other("speaks another version of QUIC".into()),
        Quinn::CidsExhausted => {
            ConnectionError::Other("cannot be reached: no connection id is left".into())
        }
    }
}
