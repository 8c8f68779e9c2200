//! Accepts and dials TCP connections, and runs their TLS handshakes.
//!
//! Each connection has a *multiplexer*, which carries many streams over its socket, and a *driver*,
//! the task that moves the bytes between the two.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::protocol::{
    Connection, ConnectionError, Endpoint, HANDSHAKE_BYTES_MAX, Incoming, Pending, Protocol,
    SERVER_NAME, TaskSet, client_tls, handshake_too_large, server_tls,
};
use crate::tcp::connection::{Shared, TcpConnection};
use crate::tcp::driver::{Driver, Socket, linger, lost};
use crate::tcp::mux::{Mux, Side};
use crate::{Identity, Limits};

/// How many unsent bytes the kernel takes. The rest waits in the multiplexer, where votes go first.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// The pause after a failure to accept, such as at the limit of open files.
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// The pauses before the dials that look for a closed port. A dying process closes its sockets one
/// by one, so its listener can outlast a connection.
const REDIAL_PAUSES: [Duration; 3] =
    [Duration::ZERO, Duration::from_millis(5), Duration::from_millis(20)];

/// How long to look for a closed port. After that, the usual timeouts detect the death just as
/// soon.
const REDIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// For this long after a connection of a client has timed out, its new connections do not time out.
///
/// The client's own upload may have caused the timeout: on a slow link, it delays the answers to
/// pings. A new connection has not measured that delay yet, and would time out in the same way.
const GRACE: Duration = Duration::from_secs(5);

/// The protocol TLS 1.3 over TCP.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

impl Protocol for Tcp {
    fn name(&self) -> &'static str {
        "tcp"
    }

    fn silence_advice(&self) -> &'static str {
        "if it runs, check its address, and that the firewall allows TCP"
    }

    fn bind(
        &self,
        address: SocketAddr,
        identity: &Identity,
        limits: &Limits,
        tasks: Arc<TaskSet>,
    ) -> io::Result<Arc<dyn Endpoint>> {
        let listener = identity.node().map(|_| listen(address, limits)).transpose()?;
        let local_addr = listener.as_ref().map_or(Ok(address), TcpListener::local_addr)?;
        let (tls, closing) = (Mutex::new(Tls::of(identity)), watch::Sender::new(None));
        let grace = if listener.is_none() { GRACE } else { Duration::ZERO };
        let (limits, grace_ends) = (limits.clone(), Arc::new(Mutex::new(Instant::now())));
        let connector = Arc::new(Connector { tls, limits, grace, grace_ends, tasks, closing });
        Ok(Arc::new(TcpEndpoint { listener, local_addr, connector }))
    }
}

fn listen(address: SocketAddr, limits: &Limits) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Without this, a restarted node waits for the kernel to forget its old connections.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(u32::try_from(limits.incoming_max).unwrap_or(u32::MAX))
}

#[derive(Debug)]
struct TcpEndpoint {
    /// `None` for a client.
    listener: Option<TcpListener>,
    local_addr: SocketAddr,
    connector: Arc<Connector>,
}

#[async_trait]
impl Endpoint for TcpEndpoint {
    fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    async fn accept(&self) -> Option<Box<dyn Incoming>> {
        loop {
            match self.listener.as_ref()?.accept().await {
                Ok((stream, from)) => {
                    let connector = Arc::clone(&self.connector);
                    return Some(Box::new(TcpIncoming { stream, from, connector }));
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!("cannot accept a connection on {}: {error}", self.local_addr);
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn connect(&self, address: SocketAddr) -> Result<Arc<dyn Connection>, ConnectionError> {
        let stream = TcpStream::connect(address).await.map_err(|error| lost(&error))?;
        let name = ServerName::try_from(SERVER_NAME).expect("the placeholder is a DNS name");
        let connector = TlsConnector::from(self.connector.tls().client);
        match connector.connect(name, prepare(stream)?).into_fallible().await {
            Ok(tls) => Ok(self.connector.start(tls.into(), address, Side::Dialler)),
            Err((error, socket)) => Err(failed(&error, &socket, ConnectionError::Refused)),
        }
    }

    async fn was_reset_by_death(&self, address: SocketAddr) -> bool {
        for pause in REDIAL_PAUSES {
            tokio::time::sleep(pause).await;
            match tokio::time::timeout(REDIAL_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
                Ok(_) => {}
                Err(_) => break,
            }
        }
        false
    }

    fn set_identity(&self, identity: &Identity) {
        *self.connector.tls.lock() = Tls::of(identity);
    }

    fn close(&self, reason: &str) {
        self.connector.closing.send_replace(Some(reason.to_owned()));
    }

    async fn wait_idle(&self) {
        self.connector.closing.closed().await;
    }
}

struct TcpIncoming {
    stream: TcpStream,
    from: SocketAddr,
    connector: Arc<Connector>,
}

impl Incoming for TcpIncoming {
    fn remote_address(&self) -> SocketAddr {
        self.from
    }

    fn is_validated(&self) -> bool {
        // TCP's own handshake has proved the address.
        true
    }

    fn retry(self: Box<Self>) {}

    fn refuse(self: Box<Self>) {}

    fn accept(self: Box<Self>) -> Pending<Result<Arc<dyn Connection>, ConnectionError>> {
        let Self { stream, from, connector } = *self;
        Box::pin(async move {
            let acceptor = TlsAcceptor::from(connector.tls().server);
            match acceptor.accept(prepare(stream)?).into_fallible().await {
                Ok(tls) => Ok(connector.start(tls.into(), from, Side::Listener)),
                Err((error, mut socket)) => {
                    // The health check of a proxy connects and leaves, which is no failure.
                    let error = failed(&error, &socket, ConnectionError::Cancelled);
                    linger(&mut socket).await;
                    Err(error)
                }
            }
        })
    }
}

/// Sets the options of a new stream, and limits what its handshake may read.
fn prepare(stream: TcpStream) -> Result<Socket, ConnectionError> {
    stream.set_nodelay(true).map_err(|error| lost(&error))?;
    // A sandbox may lack this option, and only the order under congestion depends on it.
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    let (read, write) = stream.into_split();
    Ok(tokio::io::join(read.take(HANDSHAKE_BYTES_MAX as u64), write))
}

/// Translates the error of a handshake. `left` is the result if the other end has just hung up.
fn failed(error: &io::Error, socket: &Socket, left: ConnectionError) -> ConnectionError {
    match lost(error) {
        _ if socket.reader().limit() == 0 => ConnectionError::Broken(handshake_too_large()),
        ConnectionError::Reset => left,
        other => other,
    }
}

#[derive(Clone, Debug)]
struct Tls {
    server: Arc<rustls::ServerConfig>,
    client: Arc<rustls::ClientConfig>,
}

impl Tls {
    fn of(identity: &Identity) -> Self {
        Self { server: Arc::new(server_tls(identity)), client: Arc::new(client_tls(identity)) }
    }
}

/// Turns sockets into connections. It does not hold the listening socket, so a task that holds it
/// does not keep the port in use.
#[derive(Debug)]
struct Connector {
    tls: Mutex<Tls>,
    limits: Limits,
    /// For how long new connections cannot time out after one has timed out. A client's upload on a
    /// slow link could otherwise end each of them. [`GRACE`] for a client, and zero for a node.
    grace: Duration,
    /// When the current grace period ends.
    grace_ends: Arc<Mutex<Instant>>,
    tasks: Arc<TaskSet>,
    /// The reason for which the endpoint has closed. The task of each connection has a receiver.
    closing: watch::Sender<Option<String>>,
}

impl Connector {
    fn tls(&self) -> Tls {
        self.tls.lock().clone()
    }

    /// Turns a socket whose TLS handshake is complete into a connection, and spawns the task that
    /// moves its bytes. `to` is the remote address, and `side` says whether this end has dialled or
    /// accepted.
    fn start(&self, mut tls: TlsStream<Socket>, to: SocketAddr, side: Side) -> Arc<dyn Connection> {
        let (socket, session) = tls.get_mut();
        // Lift the limit on the bytes that the other end could send during the handshake.
        socket.reader_mut().set_limit(u64::MAX);
        let certificates = session.peer_certificates().unwrap_or_default().to_vec();
        let mut mux = Mux::new(side);
        if side == Side::Dialler {
            // Set the flow-control window now, because a client never calls `admit` later. The
            // zeros grant the other end no streams of its own.
            mux.admit(0, 0, self.limits.stream_window());
        }
        let shared = Arc::new(Shared::new(mux));
        let (grace, grace_ends) = (self.grace, Arc::clone(&self.grace_ends));
        let driver = Driver::new(Arc::clone(&shared), tls, &self.limits, *grace_ends.lock());
        let running = driver.run(self.closing.subscribe());
        self.tasks.spawn(async move {
            // The client's own upload may have caused the timeout, by delaying the answers to
            // pings. The next connections would time out in the same way, so suspend their timeout
            // for `grace`.
            if running.await == Err(ConnectionError::TimedOut) {
                *grace_ends.lock() = Instant::now() + grace;
            }
        });
        Arc::new(TcpConnection::new(shared, to, certificates))
    }
}
