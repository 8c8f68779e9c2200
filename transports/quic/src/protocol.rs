//! What a network protocol provides: authenticated connections that carry streams of bytes.
//!
//! The model is QUIC's. Each stream has flow control of its own, so an unread stream blocks no
//! other. Only QUIC and TCP implement these traits, which may change in any version. To add a
//! transport of your own, implement `Transport` instead.

use std::fmt::Debug;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use rustls::pki_types::CertificateDer;

pub use crate::limits::{HELLO_STREAMS, MESSAGE_STREAMS, STREAM_WINDOW_BYTES_MAX};
pub use crate::task_set::TaskSet;
pub use crate::tls::{
    HANDSHAKE_BYTES_MAX, SERVER_NAME, client_tls, handshake_too_large, server_tls,
};
use crate::{Identity, Limits};

/// A future that borrows nothing.
pub type Pending<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The two directions of a stream.
pub type Streams = (Box<dyn SendStream>, Box<dyn RecvStream>);

/// A network protocol.
pub trait Protocol: Debug + Send + Sync + 'static {
    /// Returns the value of `transport.kind` that selects this protocol.
    fn name(&self) -> &'static str;

    /// Returns what to check if a node has never answered, as a phrase that begins with a verb.
    fn silence_advice(&self) -> &'static str;

    /// Opens the endpoint of a node, which listens on `address`, or of a client, which only dials.
    ///
    /// # Errors
    ///
    /// The address cannot be bound.
    fn bind(
        &self,
        address: SocketAddr,
        identity: &Identity,
        limits: &Limits,
        tasks: Arc<TaskSet>,
    ) -> io::Result<Arc<dyn Endpoint>>;
}

/// The local end of all connections of a node or client.
#[async_trait]
pub trait Endpoint: Debug + Send + Sync {
    /// Returns the bound address.
    fn local_addr(&self) -> SocketAddr;

    /// Waits for a dialler. May return `None` once the endpoint is closed.
    async fn accept(&self) -> Option<Box<dyn Incoming>>;

    /// Dials a node, and returns when the TLS handshake is complete at this end.
    async fn connect(&self, address: SocketAddr) -> Result<Arc<dyn Connection>, ConnectionError>;

    /// Returns whether the reset of a connection to the node at `address` seems due to its death.
    async fn was_reset_by_death(&self, address: SocketAddr) -> bool {
        let _ = address;
        false
    }

    /// Uses another identity for future connections.
    fn set_identity(&self, identity: &Identity);

    /// Closes all connections with [`CloseCode::Closed`].
    fn close(&self, reason: &str);

    /// Waits until all connections have sent their close.
    async fn wait_idle(&self);
}

/// A dialler that awaits admission.
pub trait Incoming: Send {
    /// Returns the dialler's address.
    fn remote_address(&self) -> SocketAddr;

    /// Returns whether the dialler has proved that it receives packets at its address.
    fn is_validated(&self) -> bool;

    /// Asks a dialler that is not validated for that proof.
    fn retry(self: Box<Self>);

    /// Turns the dialler away.
    fn refuse(self: Box<Self>);

    /// Runs the TLS handshake.
    fn accept(self: Box<Self>) -> Pending<Result<Arc<dyn Connection>, ConnectionError>>;
}

/// The kind of a remote end that has passed the hello exchange.
#[derive(Clone, Copy, Debug)]
pub enum Remote {
    /// Another node.
    Peer,
    /// A client.
    Client,
}

/// A connection whose TLS handshake is complete. It closes when it and its streams are dropped.
///
/// All methods are cancel safe.
#[async_trait]
pub trait Connection: Debug + Send + Sync {
    /// Returns the certificate that the remote end presented, and then its intermediates.
    fn certificates(&self) -> Vec<CertificateDer<'static>>;

    /// Returns the address of the remote end.
    fn remote_address(&self) -> SocketAddr;

    /// Returns the estimated round-trip time.
    fn rtt(&self) -> Duration;

    /// Returns a number that grows whenever data arrives on any stream.
    fn arrived(&self) -> u64;

    /// Grants the remote end its streams and windows. Until then, a node can send only a hello.
    fn admit(&self, remote: Remote, limits: &Limits);

    /// Opens a stream in one direction, as soon as the remote end allows another.
    async fn open_uni(&self) -> Result<Box<dyn SendStream>, ConnectionError>;

    /// Opens a stream in both directions, as soon as the remote end allows another.
    async fn open_bi(&self) -> Result<Streams, ConnectionError>;

    /// Waits for the next stream that the remote end has opened in one direction.
    async fn accept_uni(&self) -> Result<Box<dyn RecvStream>, ConnectionError>;

    /// Waits for the next stream that the remote end has opened in both directions.
    async fn accept_bi(&self) -> Result<Streams, ConnectionError>;

    /// Sends a close ahead of all unsent data, which is lost. Only the first close counts.
    fn close(&self, code: CloseCode, reason: &str);

    /// Returns why the connection has ended, if it has.
    fn close_reason(&self) -> Option<ConnectionError>;

    /// Waits until the connection has ended.
    async fn closed(&self) -> ConnectionError;

    /// Waits until the remote port refuses packets, although the connection is still open.
    async fn refused(&self) {
        std::future::pending().await
    }
}

/// The machine-readable cause of a close. A human-readable reason accompanies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCode {
    /// The node is shutting down.
    Closed = 0,
    /// The remote node is not, or no longer, a peer.
    NotAPeer = 1,
    /// A client certificate was presented where a node certificate is required.
    Client = 2,
    /// The hello failed validation.
    Greeting = 3,
    /// The remote end violated the protocol.
    Protocol = 4,
    /// A newer connection of the same pair has taken over.
    Superseded = 5,
    /// Both ends dialled concurrently, and the other connection won.
    Crossed = 6,
    /// The hello is older than the active connection.
    Stale = 7,
    /// The TLS certificate presented in the handshake has expired, or its authority is gone.
    Distrusted = 8,
    /// The node has reached its client limit.
    Full = 9,
    /// The node is connected to another process with the dialler's identity.
    Taken = 10,
    /// The node is connected to another process with the dialler's identity, and that process has
    /// proved to be alive.
    Duplicate = 11,
}

/// Why a connection has ended, or could not be established. Its texts may come from the remote end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionError {
    /// The remote end has closed the connection.
    Closed {
        /// The machine-readable cause.
        code: u64,
        /// The explanation that the remote end has sent.
        reason: String,
    },
    /// This end has closed the connection.
    LocallyClosed,
    /// The remote end has cancelled its dial.
    Cancelled,
    /// The remote end has refused the connection before the TLS handshake.
    Refused,
    /// The remote end has ended the TLS handshake.
    AlertReceived {
        /// The number of the TLS alert (RFC 8446, 6).
        alert: u8,
        /// The remote end's explanation over QUIC. Over TCP, it refers to that end's log.
        reason: String,
    },
    /// This end has ended the TLS handshake.
    AlertSent {
        /// Whether the ends have no protocol version in common.
        is_other_version: bool,
        /// The message of rustls.
        reason: String,
    },
    /// The remote end has violated the protocol in this way.
    Broken(String),
    /// The remote end is silent.
    TimedOut,
    /// The remote end no longer knows the connection.
    Reset,
    /// Another cause, as a phrase that follows the name of the remote end.
    Other(String),
}

/// Why a stream carries no more data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The remote end has reset or stopped the stream.
    GivenUp,
    /// The connection has ended.
    Lost(ConnectionError),
}

/// The sending direction of a stream. Dropping it finishes it.
pub trait SendStream: Debug + Send + Sync {
    /// Takes as much of `chunks` as the receiver has capacity for, and at least one byte if there
    /// is any. Returns the number of whole chunks, and cuts what it took off the next one.
    fn poll_write(
        &mut self,
        context: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<usize, Ended>>;

    /// Ends the stream after the data that it has taken. Returns `false` if it had ended.
    fn finish(&mut self) -> bool;

    /// Abandons the stream, so that the receiver cannot mistake it for a complete one.
    fn reset(&mut self);

    /// Sends this stream's data before that of streams with a lower priority. The default is 0.
    fn set_priority(&mut self, priority: i32);

    /// Waits until the receiver stops the stream, or the stream or the connection is gone.
    fn stopped(&self) -> Pending<()>;
}

impl dyn SendStream {
    /// Like [`poll_write`](SendStream::poll_write). Cancel safe.
    pub(crate) async fn write(&mut self, chunks: &mut [Bytes]) -> Result<usize, Ended> {
        poll_fn(|context| self.poll_write(context, chunks)).await
    }

    /// Writes all of `chunks`.
    pub(crate) async fn write_all(&mut self, mut chunks: &mut [Bytes]) -> Result<(), Ended> {
        while !chunks.is_empty() {
            let whole = self.write(chunks).await?;
            chunks = &mut chunks[whole..];
        }
        Ok(())
    }
}

/// The receiving direction of a stream. Dropping it asks the sender to stop.
pub trait RecvStream: Debug + Send + Sync {
    /// Fills the start of `chunks` with data, and returns their number, or `None` at the end.
    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<Option<usize>, Ended>>;
}
