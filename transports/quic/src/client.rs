//! The client endpoint, which dials nodes and opens lanes to them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quorate_replicator::NodeId;
use tokio::sync::{Semaphore, oneshot};

use crate::codec::Kind;
use crate::frame_stream::StreamError;
use crate::hello::{ClientHello, PROTOCOL, Welcome, greet};
use crate::lane::{Carrier, Lane, LaneError};
use crate::names::{self, lookup};
use crate::node::proved;
use crate::protocol::{CloseCode, Connection, ConnectionError, Endpoint, Protocol, TaskSet};
use crate::subject::{ClientName, Subject};
use crate::{Identity, Limits, NetworkError, explain};

/// How long to wait for one address of a node before also dialling the next (RFC 8305, 5).
const STAGGER: Duration = Duration::from_millis(250);

/// How a client refers to itself in error messages.
const THIS_CLIENT: &str = "this client";

/// A client that dials over the protocol `P`. Dropping it starts to close it.
///
/// Only the per-connection limits apply to a client: windows, timeouts and the number of lanes.
///
/// ```
/// # use std::sync::Arc;
/// # use quorate_replicator::{BulkOffer, BulkSink, Bytes, Channel, ClusterId};
/// # use quorate_replicator::{Inbound, NodeId, PeerState, Transport};
/// # use quorate_transport_quic::*;
/// # #[derive(Debug)]
/// # struct NoPeers;
/// # #[async_trait::async_trait]
/// # impl Inbound for NoPeers {
/// #     async fn message(&self, _: NodeId, _: Channel, _: Bytes) {}
/// #     fn peer(&self, _: NodeId, _: PeerState) {}
/// #     fn bulk(&self, _: NodeId, _: BulkOffer) -> Result<Box<dyn BulkSink>, String> {
/// #         Err("none".into())
/// #     }
/// # }
/// #[derive(Debug)]
/// struct Greeter;
///
/// #[async_trait::async_trait]
/// impl Clients for Greeter {
///     async fn serve(&self, client: &ClientName, lane: Lane) {
///         let (mut sender, mut receiver) = lane.split();
///         while let Ok(Some(_)) = receiver.next().await {
///             // The client may have disconnected.
///             let _ = sender.send(vec![format!("hello {client}").into()]).await;
///         }
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let authority = Authority::create("example", Validity::days(1))?;
/// # let cluster = ClusterId::new([7; 16]);
/// # let issue = |subject| authority.issue(&subject, Validity::days(1));
/// # let node = issue(Subject::node(cluster, NodeId::new(1)))?;
/// # let ops = issue(Subject::client(cluster, "ops")?)?;
/// let config = NetworkConfig::listening("127.0.0.1:0".parse()?);
/// let node = QuicTransport::bind(node.identity()?, 1, config)?;
/// node.serve_clients(Arc::new(Greeter));
/// # node.receive(Arc::new(NoPeers));
///
/// let client = QuicClient::new(ops.identity()?, Limits::default())?;
/// let link = client.connect(&node.local_addr().to_string()).await?;
/// let (mut sender, mut receiver) = link.open_lane().await?.split();
/// sender.send(vec!["who am I?".into()]).await?;
/// assert_eq!(receiver.next().await?, Some("hello ops".into()));
/// # client.close().await;
/// # node.close().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct NetworkClient<P: ?Sized> {
    name: ClientName,
    // Locked after `sockets`.
    identity: Mutex<Identity>,
    limits: Limits,
    tasks: Arc<TaskSet>,
    // Locked briefly, never across an await.
    sockets: Mutex<Sockets>,
    // Last, so that an `Arc` of this type coerces to one for `dyn Protocol`.
    protocol: P,
}

/// One endpoint per address family, each created on first use.
#[derive(Debug, Default)]
struct Sockets {
    closed: bool,
    v4: Option<Arc<dyn Endpoint>>,
    v6: Option<Arc<dyn Endpoint>>,
    /// The established connections of both endpoints.
    carriers: Vec<Weak<Carrier>>,
}

impl Sockets {
    fn track(&mut self, carrier: &Arc<Carrier>) {
        self.carriers.retain(|carrier| carrier.strong_count() > 0);
        self.carriers.push(Arc::downgrade(carrier));
    }
}

impl<P: Protocol + Default> NetworkClient<P> {
    /// Creates a client with the given identity.
    ///
    /// # Errors
    ///
    /// The identity belongs to a node, or the limits are invalid.
    pub fn new(identity: Identity, limits: Limits) -> Result<Self, NetworkError> {
        limits.check()?;
        let Subject::Client { name, .. } = identity.subject() else {
            let name = identity.subject().short_name();
            let problem = format!(
                "the certificate belongs to node {name}; a client needs a client certificate"
            );
            return Err(NetworkError::Config { problem });
        };
        Ok(Self {
            name: ClientName::new(name),
            identity: identity.into(),
            limits,
            tasks: Arc::default(),
            sockets: Mutex::default(),
            protocol: P::default(),
        })
    }
}

impl<P: Protocol + ?Sized> NetworkClient<P> {
    /// Returns the client name from the TLS certificate.
    pub fn name(&self) -> &ClientName {
        &self.name
    }

    /// Uses a new TLS certificate, key or authority for future connections.
    ///
    /// # Errors
    ///
    /// The identity is not this client's. The current one stays in use.
    pub fn reload_identity(&self, identity: Identity) -> Result<(), NetworkError> {
        let (sockets, mut own) = (self.sockets.lock(), self.identity.lock());
        if identity.subject() != own.subject() {
            let problem = format!(
                "the certificate belongs to {}, not to {}",
                identity.subject(),
                own.subject()
            );
            return Err(NetworkError::Config { problem });
        }
        sockets.v4.iter().chain(&sockets.v6).for_each(|it| it.set_identity(&identity));
        *own = identity;
        Ok(())
    }

    /// Dials the node at `host:port`, and returns after the hello exchange.
    ///
    /// If the host has several addresses, the client dials them at short intervals, IPv4 first.
    ///
    /// # Errors
    ///
    /// The address does not resolve, the node does not answer within
    /// [`handshake_timeout`](Limits::handshake_timeout), or either end refuses the other. The error
    /// message suggests a fix.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the dial.
    pub async fn connect(&self, address: &str) -> Result<ClientLink, ConnectError> {
        let within = self.limits.handshake_timeout;
        let dialled = tokio::time::timeout(within, self.find(address)).await;
        dialled.unwrap_or_else(|_| {
            Err(match names::delay(address) {
                Some(cause) => ConnectError::Address {
                    address: address.into(),
                    problem: format!("is unknown: {cause}"),
                },
                None => ConnectError::NoAnswer { address: address.into(), within },
            })
        })
    }

    /// Closes all connections, and waits until the client's tasks have stopped. Idempotent.
    ///
    /// # Cancel safety
    ///
    /// Closing starts when the future is first polled. If the future is dropped, closing continues
    /// in the background, and another call waits for it.
    pub async fn close(&self) {
        let endpoints = self.begin_close();
        let notified = async move {
            for endpoint in endpoints {
                endpoint.wait_idle().await;
            }
        };
        self.tasks.end(notified).await;
    }

    /// Resolves the `host:port` in `address`, and connects to one of its IP addresses.
    async fn find(&self, address: &str) -> Result<ClientLink, ConnectError> {
        let mut found = lookup(address).await.map_err(|error| ConnectError::Address {
            address: address.into(),
            problem: error.to_string(),
        })?;
        // Try IPv4 first. The other addresses are dialled if the first fails or is slow.
        found.sort_by_key(SocketAddr::is_ipv6);
        dial_any(&found, &|at| self.dial(address, at)).await
    }

    async fn dial(&self, address: &str, at: SocketAddr) -> Result<ClientLink, ConnectError> {
        let refused = |reason: String| ConnectError::Refused { address: address.into(), reason };
        let who = format!("the node at {address}");
        let lost =
            |who: &str, error: &ConnectionError| refused(explain::lost_by(THIS_CLIENT, who, error));
        let connection = self.endpoint(at)?.connect(at).await.map_err(|error| match error {
            ConnectionError::TimedOut => {
                ConnectError::NoAnswer { address: address.into(), within: self.limits.idle_timeout }
            }
            error => lost(&who, &error),
        })?;

        // The handshake is complete locally, but the node has yet to verify this client. Only its
        // welcome confirms the connection.
        let certified = proved(&*connection)
            .map_err(|problem| refused(format!("{who} is refused: {problem}")))?;
        let away = |code, description: String| {
            connection.close(code, &description);
            refused(description)
        };
        let Subject::Node { node, .. } = certified.subject else {
            let name = certified.subject.short_name();
            return Err(away(CloseCode::Client, format!("{who} is the client {name}")));
        };
        let who = format!("{node} at {address}");
        let failed = |error: StreamError| match error {
            StreamError::Lost(error) => lost(&who, &error),
            other => away(CloseCode::Protocol, format!("{who} sent no valid hello: {other}")),
        };
        let cluster = self.identity.lock().cluster();
        let name = self.name.as_str().to_owned();
        let hello = ClientHello { protocol: PROTOCOL, cluster, name }.encode();
        let stall_timeout = self.limits.stall_timeout;
        let body =
            greet(&connection, hello, Kind::Welcome, stall_timeout).await.map_err(&failed)?;
        let theirs = Welcome::decode(body).map_err(|error| failed(error.into()))?;
        theirs
            .check(cluster, node)
            .map_err(|error| away(CloseCode::Greeting, error.to_string()))?;

        let (alive, gone) = oneshot::channel();
        let watched = Arc::clone(&connection);
        let carrier = Carrier::new(connection, THIS_CLIENT, who, stall_timeout, Some(alive));
        let carrier = Arc::new(carrier);
        self.sockets.lock().track(&carrier);
        let ends =
            end_when_useless(Arc::downgrade(&carrier), watched, node, certified.not_after, gone);
        self.tasks.spawn(ends);
        let lanes_max = theirs.lanes_max.min(self.limits.client_lanes_max) as usize;
        Ok(ClientLink(Arc::new(Linked {
            carrier,
            node,
            incarnation: theirs.incarnation,
            lanes: Arc::new(Semaphore::new(lanes_max)),
            lanes_max,
        })))
    }

    /// Returns the endpoint for the address family of `to`, creating it if needed.
    fn endpoint(&self, to: SocketAddr) -> Result<Arc<dyn Endpoint>, ConnectError> {
        let mut sockets = self.sockets.lock();
        if sockets.closed {
            return Err(ConnectError::Closed);
        }
        let (cached, from) = match to {
            SocketAddr::V4(_) => (&mut sockets.v4, IpAddr::from(Ipv4Addr::UNSPECIFIED)),
            SocketAddr::V6(_) => (&mut sockets.v6, IpAddr::from(Ipv6Addr::UNSPECIFIED)),
        };
        if let Some(endpoint) = cached {
            return Ok(Arc::clone(endpoint));
        }
        let endpoint = self
            .protocol
            .bind((from, 0).into(), &self.identity.lock(), &self.limits, Arc::clone(&self.tasks))
            .map_err(|error| ConnectError::Socket { from, problem: error.to_string() })?;
        Ok(Arc::clone(cached.insert(endpoint)))
    }
}

impl<P: ?Sized> NetworkClient<P> {
    /// Closes the endpoints and returns them.
    fn begin_close(&self) -> Vec<Arc<dyn Endpoint>> {
        let closed = Sockets { closed: true, ..Sockets::default() };
        let Sockets { v4, v6, carriers, .. } = std::mem::replace(&mut *self.sockets.lock(), closed);
        let endpoints: Vec<_> = [v4, v6].into_iter().flatten().collect();
        let description = format!("client {} is shutting down", self.name);
        for endpoint in &endpoints {
            endpoint.close(&description);
        }
        // Closing each connection as well sends its close at once.
        for carrier in carriers.iter().filter_map(Weak::upgrade) {
            carrier.connection.close(CloseCode::Closed, &description);
        }
        endpoints
    }
}

impl<P: ?Sized> Drop for NetworkClient<P> {
    fn drop(&mut self) {
        self.begin_close();
    }
}

/// Dials the first address, and also the others if it fails or is slow. If all fail, returns the
/// error of the first.
fn dial_any<'a, L: Send + 'a, F: Future<Output = Result<L, ConnectError>> + Send + 'a>(
    found: &'a [SocketAddr],
    dial: &'a (impl Fn(SocketAddr) -> F + Sync),
) -> Pin<Box<dyn Future<Output = F::Output> + Send + 'a>> {
    Box::pin(async move {
        let mut first = pin!(dial(found[0]));
        let others = &found[1..];
        if others.is_empty() {
            return first.await;
        }
        match tokio::time::timeout(STAGGER, &mut first).await {
            Ok(Ok(link)) => return Ok(link),
            Ok(Err(error)) => return dial_any(others, dial).await.or(Err(error)),
            Err(_) => {}
        }
        let mut next = dial_any(others, dial);
        tokio::select! {
            link = &mut first => match link {
                Ok(link) => Ok(link),
                Err(error) => next.await.or(Err(error)),
            },
            link = &mut next => match link {
                Ok(link) => Ok(link),
                Err(_) => first.await,
            },
        }
    })
}

/// Closes a connection when the node's TLS certificate expires, or its port refuses packets.
/// Returns early if the connection ends.
async fn end_when_useless(
    carrier: Weak<Carrier>,
    connection: Arc<dyn Connection>,
    node: NodeId,
    not_after: SystemTime,
    gone: oneshot::Receiver<()>,
) {
    let left = not_after.duration_since(SystemTime::now()).unwrap_or_default();
    let (code, description) = tokio::select! {
        biased;
        _ = gone => return,
        _ = connection.closed() => return,
        () = tokio::time::sleep(left) => {
            (CloseCode::Distrusted, format!("the certificate that {node} presented has expired"))
        }
        () = connection.refused() => (CloseCode::Closed, format!("{node} no longer listens")),
    };
    if let Some(carrier) = carrier.upgrade() {
        carrier.end(code, &description);
    }
}

/// An established connection from a client to a node.
///
/// Clones share the connection. It closes when all clones and all lanes are dropped.
#[derive(Clone, Debug)]
pub struct ClientLink(Arc<Linked>);

#[derive(Debug)]
struct Linked {
    carrier: Arc<Carrier>,
    node: NodeId,
    incarnation: u64,
    /// One permit per allowed lane.
    lanes: Arc<Semaphore>,
    lanes_max: usize,
}

impl ClientLink {
    /// Returns the node id from the node's TLS certificate.
    pub fn node(&self) -> NodeId {
        self.0.node
    }

    /// Returns the node's incarnation, which increases with each start.
    pub fn incarnation(&self) -> u64 {
        self.0.incarnation
    }

    /// Returns the maximum number of concurrent lanes: the lower of the node's and the client's
    /// limit.
    pub fn lanes_max(&self) -> usize {
        self.0.lanes_max
    }

    /// Opens a lane. The node learns of the lane with its first message.
    ///
    /// May wait while the node is still serving a lane that this client has closed.
    ///
    /// # Errors
    ///
    /// The lane limit is reached, or the connection is closed.
    ///
    /// # Cancel safety
    ///
    /// When the future is dropped no lane is opened.
    pub async fn open_lane(&self) -> Result<Lane, LaneError> {
        let Linked { carrier, lanes, lanes_max, .. } = &*self.0;
        let permit = Arc::clone(lanes)
            .try_acquire_owned()
            .map_err(|_| LaneError::TooMany { max: *lanes_max })?;
        Lane::open(carrier, permit).await
    }

    /// Waits until the connection is closed, and returns the reason.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing.
    pub async fn closed(&self) -> String {
        self.0.carrier.closed().await
    }

    /// Returns whether the connection is closed.
    pub fn is_closed(&self) -> bool {
        self.0.carrier.connection.close_reason().is_some()
    }

    /// Closes the connection and its lanes for all clones. Messages in flight are lost.
    pub fn close(&self) {
        self.0.carrier.end(CloseCode::Closed, "the client has ended the connection");
    }
}

/// Why a client could not connect to a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The address could not be resolved.
    #[error("{address:?} {problem}")]
    Address {
        /// The address.
        address: String,
        /// Why resolution failed.
        problem: String,
    },
    /// The local socket could not be opened.
    #[error("cannot dial from {from}: {problem}")]
    Socket {
        /// The local address.
        from: IpAddr,
        /// The operating system's error message.
        problem: String,
    },
    /// The node did not answer in time.
    #[error(
        "the node at {address} does not answer within {within:?}; check that it runs, that the \
         address is correct, and that the firewall allows UDP, or TCP if nodes and clients use the \
         transport \"tcp\""
    )]
    NoAnswer {
        /// The address.
        address: String,
        /// The timeout that elapsed.
        within: Duration,
    },
    /// Either end refuses the other.
    #[error("{reason}")]
    Refused {
        /// The address.
        address: String,
        /// The cause, with a suggested fix.
        reason: String,
    },
    /// The client is closed.
    #[error("this client is closed; create a new one")]
    Closed,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Port 1 answers late, port 2 refuses, port 3 is silent, all others answer.
    async fn dial(at: SocketAddr) -> Result<u16, ConnectError> {
        match at.port() {
            1 => tokio::time::sleep(STAGGER * 5).await,
            2 => return Err(ConnectError::Closed),
            3 => std::future::pending().await,
            _ => {}
        }
        Ok(at.port())
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_found_at_whichever_address_it_answers() {
        for (ports, answers) in [
            (&[4, 5][..], Ok(4)),
            (&[3, 4], Ok(4)),
            (&[3, 3, 2, 4], Ok(4)),
            (&[2, 1], Ok(1)),
            (&[1, 2], Ok(1)),
            (&[1, 3], Ok(1)),
            (&[2, 2], Err(ConnectError::Closed)),
        ] {
            let found: Vec<_> = ports.iter().map(|port| ([10, 0, 0, 1], *port).into()).collect();
            assert_eq!(dial_any(&found, &dial).await, answers, "{ports:?}");
        }
    }
}
