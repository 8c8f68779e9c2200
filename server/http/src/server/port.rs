//! A port for a protocol of the application, with the TLS, tokens and limits of `[http]`.

use std::convert::Infallible;
use std::fmt::Debug;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, Version};
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Either, ready};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use quorate::config::EtcdConfig;
use quorate::status::Measurement;
use quorate::tls::Subject;
use quorate::{ClientConfig, Config, HttpTls, Node, builtin};
use quorate_client::Stage;
use quorate_client::account::Holder;
use tokio::sync::watch;

use crate::server::coalesce::Coalesced;
use crate::server::connection::{Accepted, HEAD_BYTES_MAX, Handshake, Socket, USE_TLS};
use crate::server::credentials::{Credentials, ValidToken};
use crate::server::guard::Guard;
use crate::server::origin::{AllowedHosts, OriginError};
use crate::server::served::AnyNode;
use crate::server::slots::{Activity, Entitlement, Usage};
use crate::server::{Listener, Server, ServerError};

/// The most requests in flight on one HTTP/2 connection. Further ones would wait in the client
/// without an error, so this exceeds what the account of a principal allows.
const STREAMS_MAX: u32 = 256 << 10;

/// The unread bytes that a client may send on one HTTP/2 connection. It also sets how many small
/// frames may be unread before the connection ends: about 32,000, such as a burst of keep-alives.
const WINDOW_BYTES: u32 = 16 << 20;

/// Maximum number of requests on an HTTP/2 connection whose client has not authenticated. Each
/// takes memory while its body is incomplete or its answer is unread.
const UNCLAIMED_REQUESTS_MAX: u32 = 256;

/// The paths that reach the handler at every stage of the node.
const PROBES: [&str; 5] = ["/health", "/healthz", "/livez", "/readyz", "/version"];

/// Decides from a request's headers how long it waits for a node that is not ready, as during its
/// start. Returns the timeout and the response to send after it, or `None` to wait as usual.
type Impatience = fn(&HeaderMap) -> Option<(Duration, Response)>;

type Handler = Arc<dyn Fn(Request, Connection) -> BoxFuture<'static, Response> + Send + Sync>;

/// A bound address that speaks HTTP/1.1 and HTTP/2, and passes every request to a handler.
///
/// The port bounds connections and the heads of requests. The handler must authenticate each
/// request through its [`Connection`], bound its body, and act with the principal's
/// [rights](quorate::Node::authorizer).
///
/// Until its node has caught up, the port answers 503, except at `/health`, `/healthz`, `/livez`,
/// `/readyz` and `/version`, and below `/livez` and `/readyz`. Once the node is removed, it closes
/// all connections.
#[derive(Debug)]
pub struct Port {
    listener: Listener,
    /// The stage and the revocations to use if the port has no node.
    guard: Guard,
    impatience: Impatience,
}

impl Port {
    /// Binds `address` for a node. `address` and `tls` replace `http.listen` and `http.tls`.
    ///
    /// # Errors
    ///
    /// A setting is invalid, a file is unusable, or the address cannot be bound.
    pub fn bind(config: &Config, address: SocketAddr, tls: HttpTls) -> Result<Self, ServerError> {
        Self::new(config, address, tls, None, EtcdConfig::default())
    }

    /// Like [`bind`](Self::bind), for a program that is a `client` of the cluster.
    ///
    /// With TLS, the port presents `http.certificate_file`, and trusts the client's authority.
    ///
    /// # Errors
    ///
    /// As [`bind`](Self::bind).
    pub fn bind_for_client(
        config: &Config,
        address: SocketAddr,
        tls: HttpTls,
        client: &ClientConfig,
    ) -> Result<Self, ServerError> {
        Self::new(config, address, tls, Some(client), EtcdConfig::default())
    }

    /// Binds a port with the TLS settings of `[etcd]`, for a node or beside a `client`.
    #[doc(hidden)]
    pub fn bind_etcd(
        config: &Config,
        address: SocketAddr,
        client: Option<&ClientConfig>,
    ) -> Result<Self, ServerError> {
        Self::new(config, address, config.etcd.tls, client, config.etcd.clone())
    }

    /// Loads the credentials, and binds `address`, without serving yet.
    ///
    /// The port takes its settings from the section `[http]` of `config`, except that `tls`
    /// replaces `http.tls`. `etcd` adds the TLS settings that only the etcd API has.
    ///
    /// If `client` is given, the port takes its TLS identity from that client configuration.
    /// Otherwise it uses the node's.
    fn new(
        config: &Config,
        address: SocketAddr,
        tls: HttpTls,
        client: Option<&ClientConfig>,
        etcd: EtcdConfig,
    ) -> Result<Self, ServerError> {
        config.check()?;
        let mut config = config.clone();
        config.http.tls = tls;
        let credentials = Credentials::load_from(&config, client, Some(etcd))?;
        Listener::new(&config, address, credentials).map(|listener| Self {
            listener,
            guard: Guard::default(),
            impatience: |_| None,
        })
    }

    /// Makes a port without a node take its stage and its revocations from `guard`.
    #[doc(hidden)]
    #[must_use]
    pub fn guarded(self, guard: Guard) -> Self {
        Self { guard, ..self }
    }

    /// Gives some requests a shorter timeout for waiting on a node that is not ready.
    ///
    /// For each request, `impatience` returns that timeout and the response to send after it, or
    /// `None` to wait as usual. The etcd API uses this for calls that must fail without a leader.
    #[doc(hidden)]
    #[must_use]
    pub fn impatient(self, impatience: Impatience) -> Self {
        Self { impatience, ..self }
    }

    /// Answers health probes on `http.listen` while a new node still looks for the cluster whose
    /// shared secret it has. `/healthz` succeeds, so that an orchestrator does not restart the
    /// node; every other path answers 503.
    #[doc(hidden)]
    pub fn serve_probes(config: &Config) -> Result<Server, ServerError> {
        let address = config.http.address().ok_or(ServerError::NoAddress)?;
        // The node has no id yet, so TLS uses a certificate without one. It never changes, so only
        // the receiver of the channel is kept.
        let identities = Some(watch::channel(Arc::new(builtin::nameless_identity(config)?)).1);
        let answer = |request: Request, _| {
            let answer = match request.uri().path() {
                "/healthz" => (StatusCode::OK, "alive\n"),
                _ => {
                    (StatusCode::SERVICE_UNAVAILABLE, "waiting: this node looks for its cluster\n")
                }
            };
            ready(answer.into_response()).boxed()
        };
        let port = Self::bind(config, address, config.http.tls)?;
        port.guarded(Guard { identities, ..Guard::default() }).start("HTTP", None, Arc::new(answer))
    }

    /// Starts the port's threads, and answers requests with `handler`.
    ///
    /// The port takes revoked keys and renewed certificates from `node`, which a client lacks. It
    /// adds its connections to the node's metrics, with `name` as the label `port`.
    ///
    /// # Errors
    ///
    /// As [`Listener::serve`].
    pub fn serve<S, F>(
        self,
        name: &'static str,
        node: Option<&Arc<Node<S>>>,
        handler: impl Fn(Request, Connection) -> F + Send + Sync + 'static,
    ) -> Result<Server, ServerError>
    where
        S: Debug + Send + Sync + 'static,
        F: Future<Output = Response> + Send + 'static,
    {
        let node = node.map(|node| Arc::clone(node) as Arc<AnyNode>);
        let handler = move |request, connection| handler(request, connection).boxed();
        self.start(name, node, Arc::new(handler))
    }

    /// Starts accepting connections, and passes their requests to `handler`. `name` labels the port
    /// in the metrics. This function is not generic, so that it is compiled only once.
    fn start(
        self,
        name: &'static str,
        node: Option<Arc<AnyNode>>,
        handler: Handler,
    ) -> Result<Server, ServerError> {
        // `guard` tells the port when to serve requests, which keys are revoked, and which TLS
        // identity to present. It comes from `node`, or else from `self.guard`. `impatience` picks
        // the requests that wait only briefly for a node that is not ready.
        let (guard, impatience) = (node.as_deref().map_or(self.guard, Guard::of), self.impatience);
        self.listener.start(name, node.as_ref(), guard, |acceptor, hosts| {
            if let Some(node) = &node {
                let slots = Arc::clone(&acceptor.slots);
                node.measure(&format!("port {name}"), move || measure(name, slots.usage()));
            }
            let hosts = Arc::new(hosts);
            Arc::new(move |socket, accepted| {
                // A connection is *claimed* once its client has authenticated. Until then, its
                // requests are counted, to limit them.
                let (hosts, is_claimed, requests) = (Arc::clone(&hosts), false.into(), 0.into());
                let connection = Connection(Arc::new(Client {
                    accepted,
                    hosts,
                    impatience,
                    is_claimed,
                    requests,
                }));
                let handler = Arc::clone(&handler);
                // Speak HTTP on the socket, and combine small writes into few system calls.
                Box::pin(Coalesced::drive(socket, |socket| speak(socket, connection, handler)))
            })
        })
    }
}

fn measure(port: &'static str, usage: Usage) -> Vec<Measurement> {
    let all = [
        Measurement::gauge(
            "quorate_port_connections",
            "Authenticated connections to the ports of services.",
            usage.authenticated as u64,
        ),
        Measurement::counter(
            "quorate_port_refusals",
            "Requests that a port refused because all its connections were in use.",
            usage.refusals,
        ),
        Measurement::counter(
            "quorate_port_evictions",
            "Authenticated connections that a port closed to admit another one.",
            usage.authenticated_evictions,
        ),
    ];
    all.map(|it| it.label("port", port)).into()
}

async fn speak(
    socket: Coalesced<Box<dyn Socket>>,
    client: Connection,
    handler: Handler,
) -> io::Result<()> {
    let (closing, timeout) = (client.closing(), client.0.accepted.acceptor.client_timeout);
    let removed = client.0.accepted.acceptor.life.until(Stage::has_ended);
    let holder = &Holder::default();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(holder.clone());
        let (client, is_http2) = (client.clone(), request.version() == Version::HTTP_2);
        let mut response = match client.0.accepted.handshake {
            Handshake::Omitted => {
                Either::Left(ready((StatusCode::BAD_REQUEST, USE_TLS).into_response()))
            }
            _ if client.0.accepted.acceptor.life.stage().admits(true)
                || is_probe(request.uri().path()) =>
            {
                Either::Right(handler(request.map(Body::new), client.clone()))
            }
            _ => {
                Either::Right(when_admitted(request, client.clone(), Arc::clone(&handler)).boxed())
            }
        };
        let mut is_uncounted = is_http2;
        poll_fn(move |context| {
            // Poll before counting the request, so that the handler can authenticate the client and
            // claim the connection.
            let polled = response.poll_unpin(context);
            let Client { accepted, is_claimed, requests, .. } = &*client.0;
            let is_stranger = std::mem::take(&mut is_uncounted) && !is_claimed.load(Relaxed);
            if is_stranger && requests.fetch_add(1, Relaxed) >= UNCLAIMED_REQUESTS_MAX {
                accepted.slot.evict();
            }
            polled.map(Ok::<_, Infallible>)
        })
    });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(timeout);
    builder.http1().max_buf_size(HEAD_BYTES_MAX);
    // A ping finds the clients that have vanished, whose streams would otherwise last forever.
    builder.http2().timer(TokioTimer::new()).keep_alive_interval(timeout);
    // A client that shuts down cancels all its calls at once, which is no attack.
    builder.http2().max_pending_accept_reset_streams(STREAMS_MAX as usize);
    builder
        .http2()
        .max_concurrent_streams(STREAMS_MAX)
        .initial_connection_window_size(WINDOW_BYTES);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(socket), service));
    tokio::select! {
        biased;
        // A removed or corrupt node closes the connection, because clients keep sending calls to
        // every address that accepts one.
        () = removed => return Ok(()),
        () = holder.evicted() => return Err(io::Error::other("the client has stalled")),
        () = closing => connection.as_mut().graceful_shutdown(),
        ended = &mut connection => return ended.map_err(io::Error::other),
    }
    connection.await.map_err(io::Error::other)
}

/// Returns whether `path` is a health or version probe, which is answered even if the node is not
/// ready. This includes etcd's single checks, such as `/readyz/linearizable_read`.
fn is_probe(path: &str) -> bool {
    let is_below = |probe| path.strip_prefix(probe).is_some_and(|it| it.starts_with('/'));
    PROBES.contains(&path) || ["/livez", "/readyz"].into_iter().any(is_below)
}

/// Passes a request to `handler` once the node is ready for it. Answers 503 if the node refuses it,
/// or does not become ready in time.
async fn when_admitted(
    request: Request<Incoming>,
    client: Connection,
    handler: Handler,
) -> Response {
    let Accepted { acceptor, handshake, .. } = &*client.0.accepted;
    // Only `handler` understands the request, so assume that it writes, and wait until the node may
    // take writes.
    let is_write = true;
    let admission = handshake.admit(&acceptor.life, &acceptor.credentials, is_write);
    // `impatience` gives some requests a shorter timeout, and the response to send after it. An
    // example is an etcd call that asks to fail while there is no leader.
    let admitted = match (client.0.impatience)(request.headers()) {
        None => admission.await,
        Some((within, answer)) => match tokio::time::timeout(within, admission).await {
            Ok(admitted) => admitted,
            Err(_) => return answer,
        },
    };
    match admitted {
        Ok(()) => handler(request.map(Body::new), client).await,
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason).into_response(),
    }
}

/// The connection on which a request has reached a [`Port`].
#[derive(Clone, Debug)]
pub struct Connection(Arc<Client>);

#[derive(Debug)]
struct Client {
    accepted: Arc<Accepted>,
    hosts: Arc<AllowedHosts>,
    impatience: Impatience,
    is_claimed: AtomicBool,
    /// The number of requests before the first claim.
    requests: AtomicU32,
}

impl Connection {
    /// Returns the principal that the client's TLS certificate names. That of a node names none.
    ///
    /// The connection ends when the certificate is no longer trusted.
    pub fn certified(&self) -> Option<&str> {
        match &self.0.accepted.handshake {
            Handshake::Certified { subject: Some(Subject::Client { name, .. }), .. } => Some(name),
            _ => None,
        }
    }

    /// Looks `secret` up in `http.tokens_file`.
    pub fn token(&self, secret: &[u8]) -> Option<ValidToken> {
        self.0.accepted.acceptor.credentials.check_token(secret.into())
    }

    /// Refuses a request that a foreign web page may have made through the user's browser.
    ///
    /// # Errors
    ///
    /// The reason, for the client.
    pub fn check_origin(&self, request: &Request) -> Result<(), OriginError> {
        self.0.hosts.check(request)
    }

    /// Counts the connection as one of `principal`, so that strangers cannot evict it. Returns
    /// `false` if all connections are in use, and the principal has its share of them.
    ///
    /// An HTTP/2 connection without a claim ends after 256 requests.
    pub fn claim(&self, principal: &str) -> bool {
        let has_slot =
            self.0.accepted.slot.begin(principal, Entitlement::FairShare, Activity::Reading);
        self.0.is_claimed.store(has_slot, Relaxed);
        has_slot
    }

    /// Completes when the server begins to close. Streams must end then.
    pub fn closing(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.accepted.acceptor.closing()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_checks_are_probes_too() {
        for path in ["/livez", "/livez/serializable_read", "/readyz/linearizable_read"] {
            assert!(is_probe(path), "{path}");
        }
        for path in ["/livezz", "/version/put", "/v3/kv/put"] {
            assert!(!is_probe(path), "{path}");
        }
    }
}
