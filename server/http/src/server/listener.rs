//! Binds, runs and closes the server.

use std::fmt::Debug;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};

use quorate::config::HttpConfig;
use quorate::{Config, HttpTls, Node};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::server::connection::{Acceptor, Front};
use crate::server::credentials::Credentials;
use crate::server::gate::Gate;
use crate::server::guard::Guard;
use crate::server::origin::AllowedHosts;
use crate::server::refused_certificates::RefusedCertificates;
use crate::server::routes::Routers;
use crate::server::served::{AnyNode, Served};
use crate::server::slots::Slots;
use crate::server::state::ServerState;
use crate::server::threads::Threads;
use crate::server::{ServerError, connection};

/// Connections that the system queues until the server accepts them.
const BACKLOG: u32 = 1024;

/// A bound address with its credentials. It refuses connections until [`serve`](Self::serve).
///
/// Binding comes before opening the node, so that a mistake in `[http]` is reported at once.
#[derive(Debug)]
pub struct Listener {
    socket: TcpSocket,
    address: SocketAddr,
    config: HttpConfig,
    open_files: usize,
    hosts: AllowedHosts,
    credentials: Credentials,
}

impl Listener {
    /// Loads the credentials that `[http]` names, and binds `http.listen`.
    ///
    /// # Errors
    ///
    /// A setting is invalid, a file is unusable, or the address cannot be bound.
    pub fn bind(config: &Config) -> Result<Self, ServerError> {
        config.check()?;
        let address = config.http.address().ok_or(ServerError::NoAddress)?;
        Self::new(config, address, Credentials::load(config)?)
    }

    /// Binds a port of 127.0.0.1 **without TLS and authentication**, for development.
    ///
    /// Every user of the machine can then read and write all data. Port 0 selects a free port.
    ///
    /// # Errors
    ///
    /// A setting is invalid, or the port cannot be bound.
    pub fn bind_for_development(config: &Config, port: u16) -> Result<Self, ServerError> {
        config.check()?;
        let mut config = config.clone();
        config.http.tls = HttpTls::Off;
        Self::new(&config, (Ipv4Addr::LOCALHOST, port).into(), Credentials::none_required())
    }

    /// Checks the files that `[http]` and `[etcd]` name, without binding the address.
    ///
    /// # Errors
    ///
    /// As [`bind`](Self::bind).
    pub fn check(config: &Config) -> Result<(), ServerError> {
        if !config.etcd.listen.is_empty() {
            let mut config = config.clone();
            config.http.tls = config.etcd.tls;
            Credentials::load_from(&config, None, Some(config.etcd.clone()))?;
        }
        if config.etcd.listen.is_empty() || !config.http.listen.is_empty() {
            Credentials::load(config)?;
        }
        AllowedHosts::of(config)?;
        Ok(())
    }

    pub(crate) fn new(
        config: &Config,
        address: SocketAddr,
        credentials: Credentials,
    ) -> Result<Self, ServerError> {
        let hosts = AllowedHosts::of(config)?;
        let failed = |error| ServerError::Bind { address, error };
        let socket = bind(address).map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        let (open_files, mut config) = (config.open_files_per_port(), config.http.clone());
        config.listen = address.to_string();
        Ok(Self { socket, address, config, open_files, hosts, credentials })
    }

    /// Starts the server's threads, and answers requests with `node`.
    ///
    /// With a custom state machine, the server has only the health checks, the metrics, the status
    /// and its page. Every authenticated principal may use them.
    ///
    /// # Errors
    ///
    /// The system refuses to start the threads, or another program has begun to use the address.
    pub fn serve<S: Debug + Send + Sync + 'static>(
        self,
        node: Arc<Node<S>>,
    ) -> Result<Server, ServerError> {
        self.serve_routes(Served::new(node))
    }

    /// Not generic, so that it is compiled once.
    fn serve_routes(self, served: Served) -> Result<Server, ServerError> {
        let (node, config) = (Arc::clone(&served.node), self.config.clone());
        node.report_service("http.listen");
        self.start("HTTP", Some(&node), Guard::of(&node), |acceptor, hosts| {
            let (slots, is_closing) = (Arc::clone(&acceptor.slots), acceptor.is_closing.clone());
            let routers = Routers::new(ServerState::new(served, config, slots, is_closing));
            let gate = Arc::new(Gate::new(routers, hosts, Arc::clone(&acceptor.credentials)));
            Arc::new(move |socket, accepted| Box::pin(Arc::clone(&gate).serve(socket, accepted)))
        })
    }

    /// Starts the threads, and calls `front` in their runtime.
    pub(crate) fn start(
        self,
        name: &'static str,
        node: Option<&Arc<AnyNode>>,
        Guard { life, revocations, identities }: Guard,
        front: impl FnOnce(&Acceptor, AllowedHosts) -> Front,
    ) -> Result<Server, ServerError> {
        let Self { socket, address, config, open_files, hosts, credentials } = self;
        let threads = Threads::start(config.threads).map_err(ServerError::Runtime)?;
        // The socket and all tasks belong to the server's threads.
        let _context = threads.handle().enter();
        let socket =
            socket.listen(BACKLOG).map_err(|error| ServerError::Bind { address, error })?;
        let scheme = if config.tls == HttpTls::On { "https" } else { "http" };
        let (closing, is_closing) = watch::channel(false);
        let credentials = Arc::new(credentials);
        tokio::spawn(credentials.follow(revocations, identities, node)?);
        tokio::spawn(Arc::clone(&credentials).follow_files(node.map(Arc::downgrade)));
        let acceptor = Arc::new(Acceptor {
            credentials: Arc::clone(&credentials),
            slots: Slots::new(name, config.connections_max as usize, open_files),
            client_timeout: config.client_timeout,
            refused: RefusedCertificates::of(name, node),
            is_closing,
            life,
        });
        let front = front(&acceptor, hosts);
        let accepting = tokio::spawn(connection::accept(socket, acceptor, front));
        let (node, url) = (node.map(Arc::downgrade), format!("{scheme}://{address}"));
        Ok(Server { node, url, address, credentials, closing, accepting, _threads: threads })
    }
}

/// Binds a TCP socket, without listening yet. The address `[::]` covers both IPv6 and IPv4.
fn bind(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    // `[::]` means all addresses, so fall back to `0.0.0.0` on a system without IPv6.
    let is_all = address.ip() == Ipv6Addr::UNSPECIFIED;
    let socket = match socket {
        Err(_) if is_all => return bind((Ipv4Addr::UNSPECIFIED, address.port()).into()),
        socket => socket?,
    };
    if is_all {
        socket2::SockRef::from(&socket).set_only_v6(false)?;
    }
    // A restarted node must not wait for the connections of its previous process to time out.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// A running HTTP server. Dropping it ends all connections at once.
#[derive(Debug)]
pub struct Server {
    node: Option<Weak<AnyNode>>,
    url: String,
    address: SocketAddr,
    credentials: Arc<Credentials>,
    closing: watch::Sender<bool>,
    accepting: JoinHandle<()>,
    _threads: Threads,
}

impl Server {
    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the scheme and the bound address, as in `https://0.0.0.0:7480`.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Reads the TLS certificates and the tokens again.
    ///
    /// New connections get the new certificate. The running requests of a removed token end, and so
    /// do the connections of a removed authority's clients.
    ///
    /// # Errors
    ///
    /// A file is unusable, and its previous contents stay in use. A tokens file with only a wrong
    /// mode still removes tokens. Unusable certificates do not keep the tokens from being reloaded,
    /// nor the reverse.
    pub fn reload(&self) -> Result<(), ServerError> {
        self.credentials.reload_and_report(self.node.as_ref().and_then(Weak::upgrade).as_deref())
    }

    /// Stops accepting, ends streams, and gives requests in flight two seconds to finish.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends all connections at once.
    pub async fn close(self) {
        self.closing.send_replace(true);
        // If the task has panicked, its connections have ended with it.
        let _ = self.accepting.await;
    }
}
