//! The QUIC endpoint of a node.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use aws_lc_rs::hmac;
use bytes::Bytes;
use quinn::{Endpoint, EndpointConfig};
use quinn_proto::HashedConnectionIdGenerator;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::{
    BulkError, BulkOffer, BulkSource, Channel, Inbound, Member, NodeId, PeerState, SendError,
    Transport,
};

use crate::handshake_limit::LimitedServer;
use crate::node::{Credentials, Node};
use crate::runtime::OwnedRuntime;
use crate::{
    Clients, CredentialError, Identity, Limits, QuicConfig, QuicError, QuicStatus, bulk_send,
    socket, tasks, tls,
};

/// The maximum number of buffered bytes for one connection that awaits admission.
const INCOMING_BYTES_MAX: u64 = 64 << 10;

/// The maximum number of buffered bytes for all connections that await admission.
const INCOMING_BYTES_TOTAL: u64 = 4 << 20;

/// The QUIC endpoint of a node. Dropping it starts to close it.
///
/// The transport starts to dial and accept connections when [`receive`](Transport::receive) is
/// called.
#[derive(Debug)]
pub struct QuicTransport {
    node: Arc<Node>,
    files: Option<Files>,
    /// The configured addresses, independent of the member list. Locked while the peers change.
    configured: Mutex<BTreeMap<NodeId, String>>,
}

/// The files from which the identity was loaded.
#[derive(Debug)]
struct Files {
    authority: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

impl Files {
    fn of(config: &QuicConfig) -> Self {
        Self {
            authority: config.authority_file.clone(),
            certificate: config.certificate_file.clone(),
            key: config.key_file.clone(),
        }
    }

    /// Loads the identity, and checks that it belongs to `node`.
    fn load_of(&self, node: NodeId) -> Result<Identity, QuicError> {
        let identity = self.load()?;
        if identity.node() != Some(node) {
            let found = identity.subject().to_string();
            return Err(QuicError::AnotherNode { expected: node, found });
        }
        Ok(identity)
    }

    fn load(&self) -> Result<Identity, CredentialError> {
        Identity::load(&self.authority, &self.certificate, &self.key)
    }
}

impl QuicTransport {
    /// Opens the transport of `node` with the identity in the configured files.
    ///
    /// `incarnation` must be greater than at any earlier start of this node.
    ///
    /// # Errors
    ///
    /// The files or the limits are invalid, or the address cannot be bound. No task is started.
    /// [`QuicError::Runtime`] outside of a tokio runtime with timers and I/O.
    pub fn open(node: NodeId, incarnation: u64, config: QuicConfig) -> Result<Self, QuicError> {
        let files = Files::of(&config);
        let mut transport = Self::bind(files.load_of(node)?, incarnation, config)?;
        transport.files = Some(files);
        Ok(transport)
    }

    /// Validates the files and limits as [`open`](Self::open) does, without binding the address.
    ///
    /// # Errors
    ///
    /// The files or the limits are invalid.
    pub fn check(node: NodeId, config: &QuicConfig) -> Result<(), QuicError> {
        config.limits.check().map_err(|problem| QuicError::Config { problem })?;
        Files::of(config).load_of(node).map(drop)
    }

    /// Opens the transport of the node that `identity` names, ignoring the configured files.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
    pub fn bind(
        identity: Identity,
        incarnation: u64,
        config: QuicConfig,
    ) -> Result<Self, QuicError> {
        crate::check_runtime()?;
        let QuicConfig { listen, limits, peers, .. } = config;
        limits.check().map_err(|problem| QuicError::Config { problem })?;
        let id = identity.node().ok_or_else(|| {
            let name = identity.subject().short_name();
            let problem = format!(
                "the certificate belongs to client {name}; a node needs a node certificate"
            );
            QuicError::Config { problem }
        })?;
        let address = |error: io::Error| {
            let advice = match error.kind() {
                io::ErrorKind::AddrInUse => {
                    "if this node is already running, use `--connect`; otherwise free the port \
                     (`ss -ulnp` shows the process), or set another address"
                }
                _ => "set an address of this machine",
            };
            let problem = format!("{error}; {advice} as transport.quic.listen");
            QuicError::Address { listen, problem }
        };
        let socket = socket::bind(listen).map_err(address)?;
        let listens_on = socket.local_addr().map_err(address)?;
        let (server, client) = configs(&identity, &limits)?;
        let runtime = Arc::new(OwnedRuntime::default());
        let endpoint = Endpoint::new(
            endpoint_config(&identity),
            Some(server),
            socket,
            Arc::clone(&runtime) as _,
        )
        .map_err(address)?;
        let credentials = Credentials { identity, client };
        let node = Node::new(id, incarnation, limits, credentials, listens_on, endpoint, runtime);
        let transport = Self { node: Arc::new(node), files: None, configured: Mutex::default() };
        transport.set_peers(peers);
        Ok(transport)
    }

    /// Returns the local address, with the assigned port if port 0 was configured.
    pub fn local_addr(&self) -> SocketAddr {
        self.node.listens_on
    }

    /// Replaces the table of peers and their `host:port`. Unlisted nodes are disconnected. This
    /// node's own entry is ignored.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, String>) {
        let mut configured = self.configured();
        for id in self.node.peers().into_keys().filter(|id| !peers.contains_key(id)) {
            self.node.remove_peer(id);
        }
        for (id, address) in &peers {
            tasks::add_peer(&self.node, *id, vec![address.clone()]);
        }
        *configured = peers;
    }

    /// Adds a peer, or changes its address for future dials. An existing connection stays open.
    pub fn add_peer(&self, id: NodeId, address: impl Into<String>) {
        let address = address.into();
        let mut configured = self.configured();
        tasks::add_peer(&self.node, id, vec![address.clone()]);
        configured.insert(id, address);
    }

    /// Removes a peer: closes its connection, drops its queues, and refuses its future dials.
    pub fn remove_peer(&self, id: NodeId) {
        let mut configured = self.configured();
        self.node.remove_peer(id);
        configured.remove(&id);
    }

    /// Starts serving clients: `clients` handles each lane that a client opens.
    ///
    /// Until this call, the node refuses clients and reports that it serves none. Another call
    /// replaces the handler for new connections only.
    ///
    /// Like peers, clients are accepted only after [`receive`](Transport::receive) is called.
    pub fn serve_clients(&self, clients: Arc<dyn Clients>) {
        self.node.serve_clients(clients);
    }

    /// Stops serving clients, and closes their connections. Drops the handler passed to
    /// [`serve_clients`](Self::serve_clients).
    pub fn refuse_clients(&self) {
        self.node.refuse_clients();
    }

    /// Rereads the configured files, and passes their identity to
    /// [`reload_identity`](Self::reload_identity).
    ///
    /// # Errors
    ///
    /// The files contain no valid identity of this node. The current identity stays in use.
    pub fn reload(&self) -> Result<(), QuicError> {
        let files = self.files.as_ref().ok_or_else(|| {
            let problem = "the identity was not read from files; use reload_identity instead";
            QuicError::Config { problem: problem.into() }
        })?;
        self.reload_identity(files.load()?)
    }

    /// Uses a new TLS certificate, key or authority for future connections. An existing connection
    /// ends if the certificate that its remote end presented is no longer trusted.
    ///
    /// # Errors
    ///
    /// The identity is not this node's, or the transport is closed. The current identity stays in
    /// use.
    pub fn reload_identity(&self, identity: Identity) -> Result<(), QuicError> {
        let found = identity.subject().to_string();
        if identity.node() != Some(self.node.id) || identity.cluster() != self.node.cluster {
            return Err(QuicError::AnotherNode { expected: self.node.id, found });
        }
        let endpoint = self.node.endpoint().ok_or(QuicError::Closed)?;
        let (server, client) = configs(&identity, &self.node.limits)?;
        endpoint.set_server_config(Some(server));
        self.node.set_credentials(Credentials { identity, client });
        Ok(())
    }

    /// Returns the current status.
    pub fn status(&self) -> QuicStatus {
        let node = &self.node;
        let credentials = node.credentials();
        let (refusals, refused) = {
            let refusals = node.refusals();
            (refusals.latest(), refusals.total())
        };
        let transfers = node.transfers().iter().map(|progress| progress.status()).collect();
        let handshakes = node.admission().in_flight();
        QuicStatus {
            subject: credentials.identity.subject().clone(),
            incarnation: node.incarnation,
            expiry: credentials.identity.expiry(),
            listens_on: node.listens_on,
            peers: node.peers().values().map(|peer| peer.status()).collect(),
            clients: node.connected_clients().status(),
            transfers,
            refusals,
            refused,
            handshakes,
            tasks: node.tasks(),
        }
    }

    fn configured(&self) -> MutexGuard<'_, BTreeMap<NodeId, String>> {
        // Ignoring poison is safe: each update is a single step.
        self.configured.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl Transport for QuicTransport {
    fn local_id(&self) -> NodeId {
        self.node.id
    }

    fn peers(&self) -> Vec<(NodeId, PeerState)> {
        let closed = self.node.is_closed();
        let state = |state| match closed {
            false => state,
            true => PeerState::Connecting { reason: Some("this transport is closed".to_owned()) },
        };
        let peers = self.node.peers();
        peers.values().map(|peer| (peer.id, state(peer.peer_state()))).collect()
    }

    fn members(&self, members: &[Member]) {
        let configured = self.configured();
        for id in self.node.peers().into_keys() {
            if members.iter().all(|member| member.node != id) {
                self.node.remove_peer(id);
            }
        }
        for member in members {
            let listed = Some(&member.address).filter(|address| !address.is_empty());
            if listed.is_none() && self.node.peer(member.node).is_some() {
                // Keep the known addresses.
                continue;
            }
            // Try the configured address too. Members may have moved since the list was decided,
            // and they cannot update the list until they connect.
            let both = configured.get(&member.node).into_iter().chain(listed);
            let mut addresses: Vec<_> = both.cloned().collect();
            addresses.dedup();
            if !addresses.is_empty() {
                tasks::add_peer(&self.node, member.node, addresses);
            }
        }
    }

    fn receive(&self, inbound: Arc<dyn Inbound>) {
        tasks::start(&self.node, inbound);
    }

    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> Result<(), SendError> {
        if self.node.is_closed() {
            return Err(SendError::Closed);
        }
        if message.len() > MESSAGE_BYTES_MAX {
            return Err(SendError::TooLarge(message.len()));
        }
        self.node
            .with_peer(to, |peer| peer.queue(channel).push(message))
            .unwrap_or(Err(SendError::UnknownPeer(to)))
    }

    async fn send_bulk(
        &self,
        to: NodeId,
        offer: BulkOffer,
        source: Arc<dyn BulkSource>,
    ) -> Result<(), BulkError> {
        if self.node.is_closed() {
            return Err(BulkError::Closed);
        }
        let peer = self.node.peer(to).ok_or(BulkError::UnknownPeer(to))?;
        tokio::select! {
            biased;
            () = self.node.closing() => Err(BulkError::Closed),
            result = bulk_send::send(&self.node, &peer, offer, &*source) => result,
        }
    }

    async fn close(&self) {
        self.node.begin_close();
        self.node.ended().await;
    }
}

impl Drop for QuicTransport {
    fn drop(&mut self) {
        self.node.begin_close();
    }
}

/// Returns an endpoint configuration whose stateless resets work across restarts (RFC 9000, 10.3).
///
/// After a crash, the node recognises its old connections and resets them. The remote ends would
/// otherwise wait for `idle_timeout`. Keys are derived from the two labels, so the labels must not
/// change.
fn endpoint_config(identity: &Identity) -> EndpointConfig {
    let resets = identity.secret("quorate: stateless resets");
    let mut config =
        EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, resets.as_ref())));
    let ids = identity.secret("quorate: connection ids");
    let ids = u64::from_le_bytes(*ids.as_ref().first_chunk().expect("a tag has 32 bytes"));
    config.cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)));
    config
}

/// Returns quinn's configurations for incoming and outgoing connections.
fn configs(
    identity: &Identity,
    limits: &Limits,
) -> Result<(quinn::ServerConfig, quinn::ClientConfig), QuicError> {
    let transport = Arc::new(limits.transport());
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(LimitedServer::new(
        tls::server(identity).map_err(crypto_error)?,
    )));
    let mut tokens = quinn::ValidationTokenConfig::default();
    // Send no address validation tokens: they would need storage, and could be stolen.
    tokens.sent(0);
    server
        .transport_config(Arc::clone(&transport))
        // A NAT may change the dialler's address. quinn validates the new one.
        .migration(true)
        .max_incoming(limits.incoming_max)
        .incoming_buffer_size(INCOMING_BYTES_MAX)
        .incoming_buffer_size_total(INCOMING_BYTES_TOTAL)
        .validation_token_config(tokens);
    Ok((server, dials(identity, transport)?))
}

/// Returns quinn's configuration for outgoing connections.
pub(crate) fn dials(
    identity: &Identity,
    transport: Arc<quinn::TransportConfig>,
) -> Result<quinn::ClientConfig, QuicError> {
    let mut client =
        quinn::ClientConfig::new(Arc::new(tls::client(identity).map_err(crypto_error)?));
    client.transport_config(transport);
    Ok(client)
}

fn crypto_error(error: quinn::crypto::rustls::NoInitialCipherSuite) -> QuicError {
    let problem = format!("the crypto provider cannot be used for QUIC: {error}");
    QuicError::Config { problem }
}
