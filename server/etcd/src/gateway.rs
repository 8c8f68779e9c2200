//! Binds and starts a gateway.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate::tls::{CertificateInfo, Subject};
use quorate::{Client, ClientConfig, ClusterId, Config, ErrorKind, HttpTls, Kv, Node, builtin};
use quorate_http::{Port, Server, ServerError};

use crate::front::{self, Front};
use crate::stats::Stats;
use crate::tenant::Shared;
use crate::{announce, unfinished_imports};

/// How long a starting node gets for one attempt to confirm that it is up to date, and the pause.
const READY_INTERVAL: Duration = Duration::from_millis(500);

/// The bound port of the etcd API. It refuses connections until it serves.
///
/// Binding comes before opening the node, so that a mistake in `[etcd]` is reported at once.
#[derive(Debug)]
pub struct Gateway {
    port: Port,
    config: Config,
}

/// Why a gateway could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GatewayError {
    /// `etcd.listen` is not set.
    #[error("etcd.listen is empty; set it to an address, such as \"127.0.0.1:2379\"")]
    NoAddress,
    /// The address cannot be bound.
    #[error("cannot listen for etcd clients on {address}: {error}; check etcd.listen")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The error of the system.
        error: io::Error,
    },
    /// A gateway beside a client has TLS, but no certificate of a server.
    #[error(
        "a client's TLS certificate cannot serve a port; set http.certificate_file and key_file"
    )]
    NoCertificate,
    /// The TLS certificate of the client names no client.
    #[error("the TLS certificate is not that of a client; use one from `quorate init-cluster`")]
    NoClient,
    /// A setting or a file is unusable, or the threads cannot be started.
    #[error(transparent)]
    Server(ServerError),
}

impl GatewayError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Bind { error, .. } => quorate::Error::from(io::Error::from(error.kind())).kind(),
            Self::Server(ServerError::Runtime(_)) => ErrorKind::Fault,
            _ => ErrorKind::Invalid,
        }
    }
}

quorate_replicator::into_error!(GatewayError);

impl From<ServerError> for GatewayError {
    fn from(error: ServerError) -> Self {
        match error {
            ServerError::Bind { address, error } => Self::Bind { address, error },
            error => Self::Server(error),
        }
    }
}

impl Gateway {
    /// Loads the credentials that `[etcd]` and `[http]` name, and binds `etcd.listen` for a node.
    ///
    /// # Errors
    ///
    /// A setting is invalid, a file is unusable, or the address cannot be bound.
    pub fn bind(config: &Config) -> Result<Self, GatewayError> {
        let port = Port::bind_etcd(config, address(config)?, None)?;
        Ok(Self { port, config: config.clone() })
    }

    /// Starts the gateway's threads, and answers requests with `node`.
    ///
    /// # Errors
    ///
    /// The system refuses to start the threads, or another program has begun to use the address.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn serve(self, node: Arc<Node>) -> Result<Server, GatewayError> {
        let stored = || Some(builtin::data_dir_info(&self.config.node.data_dir).ok()??.cluster);
        let cluster = node.identities().map(|it| it.borrow().cluster()).or_else(stored);
        self.start(node.kv().clone(), Some(node), cluster, None)
    }

    /// Starts a gateway beside a client, which signs and verifies its writes under driver `quorum`.
    ///
    /// `client` was connected with `settings`. The gateway acts as the principal of that client,
    /// and so refuses the requests of all others.
    ///
    /// # Errors
    ///
    /// As [`bind`](Self::bind) and [`serve`](Self::serve).
    ///
    /// # Panics
    ///
    /// With TLS, outside of a tokio runtime.
    pub fn serve_client(
        config: &Config,
        settings: &ClientConfig,
        client: &Client,
    ) -> Result<Server, GatewayError> {
        let address = address(config)?;
        let files = [&config.etcd.certificate_file, &config.http.certificate_file];
        if config.etcd.tls == HttpTls::On && files.iter().all(|it| it.as_os_str().is_empty()) {
            return Err(GatewayError::NoCertificate);
        }
        let certificates =
            CertificateInfo::read(&settings.certificate_file).map_err(ServerError::from)?;
        let Some(Subject::Client { name, cluster }) =
            certificates.into_iter().next().and_then(|it| it.subject)
        else {
            return Err(GatewayError::NoClient);
        };
        let mut port = Port::bind_etcd(config, address, Some(settings))?;
        if config.etcd.tls == HttpTls::On {
            port = port.guarded(crate::revocations::follow(client.kv().clone(), name.to_string()));
        }
        Self { port, config: config.clone() }.start(
            client.kv().clone(),
            None,
            Some(cluster),
            Some(name),
        )
    }

    fn start(
        self,
        kv: Kv,
        node: Option<Arc<Node>>,
        cluster: Option<ClusterId>,
        client: Option<String>,
    ) -> Result<Server, GatewayError> {
        let (stats, is_starting) =
            (Arc::<Stats>::default(), Arc::new(AtomicBool::new(node.is_some())));
        if let Some(node) = &node {
            let stats = Arc::clone(&stats);
            node.report_service("etcd.listen");
            node.measure("etcd", move || stats.measure());
            tokio::spawn(until_ready(Arc::downgrade(node), Arc::clone(&is_starting)));
        }
        let (config, (failures, closed)) = (self.config.etcd, Default::default());
        let shared = Arc::new(Shared {
            config,
            stats,
            node: node.clone(),
            is_starting,
            cluster,
            failures,
            closed,
        });
        if let Some(node) = node.as_ref().map(Arc::downgrade) {
            let usual = shared.config.namespace_of(&shared.config.anonymous_principal).ok();
            tokio::spawn(unfinished_imports::report(Arc::downgrade(&shared.closed), node, usual));
        }
        let front = Arc::new(Front::new(Arc::clone(&shared), &self.config.http, kv, client));
        let answer = move |request, client| Arc::clone(&front).answer(request, client);
        let server = self.port.impatient(front::impatience).serve("etcd", node.as_ref(), answer)?;
        if let Some(url) = node.and_then(|_| announce::own_url(&shared.config, server.address())) {
            tokio::spawn(announce::run(Arc::downgrade(&shared), url));
        }
        Ok(server)
    }
}

async fn until_ready(node: Weak<Node>, is_starting: Arc<AtomicBool>) {
    while let Some(node) = node.upgrade() {
        if node.ready(READY_INTERVAL).await.is_ok() {
            return is_starting.store(false, Ordering::Relaxed);
        }
        drop(node);
        tokio::time::sleep(READY_INTERVAL).await;
    }
}

fn address(config: &Config) -> Result<SocketAddr, GatewayError> {
    config.check().map_err(ServerError::from)?;
    config.etcd.listen.parse().map_err(|_| GatewayError::NoAddress)
}
