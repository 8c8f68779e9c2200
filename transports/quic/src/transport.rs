//! The transport of a node.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::{
    BulkError, BulkOffer, BulkSource, Channel, Inbound, Member, NodeId, PeerState, SendError,
    Transport,
};
use tokio::sync::watch;

use crate::introduce::{IntroductionError, Unanswered};
use crate::node::Node;
use crate::protocol::{Protocol, TaskSet};
use crate::{
    Clients, CredentialError, Identity, Introductions, NetworkConfig, NetworkError, NetworkStatus,
    bulk_send, duplicates, introduce, resolve, tasks,
};

/// The transport of a node over the protocol `P`. Dropping it starts to close it.
///
/// The transport starts to dial and accept connections when [`receive`](Transport::receive) is
/// called.
#[derive(Debug)]
pub struct NetworkTransport<P: ?Sized> {
    node: Arc<Node>,
    files: Option<Files>,
    /// The configured addresses, independent of the member list. Locked while the peers change.
    configured: Mutex<BTreeMap<NodeId, String>>,
    // Last, so that an `Arc` of this type coerces to one for `dyn Protocol`.
    protocol: P,
}

/// The files from which the identity was loaded.
#[derive(Debug)]
struct Files {
    authority: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

impl Files {
    fn of(config: &NetworkConfig) -> Self {
        Self {
            authority: config.authority_file.clone(),
            certificate: config.certificate_file.clone(),
            key: config.key_file.clone(),
        }
    }

    /// Loads the identity, and checks that it belongs to `node`.
    fn load_of(&self, node: NodeId) -> Result<Identity, NetworkError> {
        let identity = self.load()?;
        if identity.node() != Some(node) {
            let found = identity.subject().to_string();
            return Err(NetworkError::AnotherNode { expected: node, found });
        }
        Ok(identity)
    }

    fn load(&self) -> Result<Identity, CredentialError> {
        Identity::load(&self.authority, &self.certificate, &self.key)
    }
}

impl<P: Protocol + Default> NetworkTransport<P> {
    /// Opens the transport of `node` with the identity in the configured files.
    ///
    /// `incarnation` identifies this process. It must be greater than at any earlier start.
    ///
    /// # Errors
    ///
    /// The files or the limits are invalid, or the address cannot be bound. No task is started.
    /// [`NetworkError::Runtime`] outside of a tokio runtime with timers and I/O.
    pub fn open(
        node: NodeId,
        incarnation: u64,
        config: NetworkConfig,
    ) -> Result<Self, NetworkError> {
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
    pub fn check(node: NodeId, config: &NetworkConfig) -> Result<(), NetworkError> {
        config.limits.check()?;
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
        config: NetworkConfig,
    ) -> Result<Self, NetworkError> {
        crate::check_runtime()?;
        let NetworkConfig { listen, limits, peers, .. } = config;
        limits.check()?;
        let id = identity.node().ok_or_else(|| {
            let name = identity.subject().short_name();
            let problem = format!(
                "the certificate belongs to client {name}; a node needs a node certificate"
            );
            NetworkError::Config { problem }
        })?;
        let protocol = P::default();
        let address = |error: io::Error| {
            let advice = match error.kind() {
                io::ErrorKind::AddrInUse => {
                    "if this node is already running, use `--connect`; otherwise free the port \
                     (`ss -tulnp` shows the process), or set another address"
                }
                _ => "set an address of this machine",
            };
            let problem = format!("{error}; {advice} as transport.{}.listen", protocol.name());
            NetworkError::Address { listen, problem }
        };
        let tasks = Arc::new(TaskSet::default());
        let endpoint =
            protocol.bind(listen, &identity, &limits, Arc::clone(&tasks)).map_err(address)?;
        let advice = protocol.silence_advice();
        let node = Arc::new(Node::new(id, incarnation, limits, identity, advice, endpoint, tasks));
        let transport = Self { node, files: None, configured: Mutex::default(), protocol };
        transport.set_peers(peers);
        Ok(transport)
    }
}

impl<P: Protocol + ?Sized> NetworkTransport<P> {
    /// Returns the value of `transport.kind` that selects this transport.
    pub fn kind(&self) -> &'static str {
        self.protocol.name()
    }

    /// Returns the id of the local node.
    pub fn node(&self) -> NodeId {
        self.node.id
    }

    /// Returns the local address, with the assigned port if port 0 was configured.
    pub fn local_addr(&self) -> SocketAddr {
        self.node.listens_on
    }

    /// Replaces the table of peers and their `host:port`. Unlisted nodes are disconnected. This
    /// node's own entry is ignored.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, String>) {
        let mut configured = self.configured.lock();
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
        let mut configured = self.configured.lock();
        tasks::add_peer(&self.node, id, vec![address.clone()]);
        configured.insert(id, address);
    }

    /// Removes a peer: closes its connection, drops its queues, and refuses its future dials.
    pub fn remove_peer(&self, id: NodeId) {
        let mut configured = self.configured.lock();
        self.node.remove_peer(id);
        configured.remove(&id);
    }

    /// Declares that no peer is Byzantine, so that a single peer is believed when it reports a
    /// second process with this node's id, such as a clone.
    ///
    /// While that peer is connected to the other process, this process makes no new connection to
    /// any peer. That keeps the two processes from both voting under one id.
    pub fn trust_peers(&self) {
        self.node.trust_peers();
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
    pub fn reload(&self) -> Result<(), NetworkError> {
        let files = self.files.as_ref().ok_or_else(|| {
            let problem = "the identity was not read from files; use reload_identity instead";
            NetworkError::Config { problem: problem.into() }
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
    pub fn reload_identity(&self, identity: Identity) -> Result<(), NetworkError> {
        let found = identity.subject().to_string();
        if identity.node() != Some(self.node.id) || identity.cluster() != self.node.cluster {
            return Err(NetworkError::AnotherNode { expected: self.node.id, found });
        }
        let changed = self.node.change_identity(|old| identity.refusing(old.revoked().clone()));
        if changed { Ok(()) } else { Err(NetworkError::Closed) }
    }

    /// [Refuses](Identity::refusing) these keys from now on, also after a reload, and ends their
    /// connections.
    pub fn revoke(&self, keys: impl IntoIterator<Item = String>) {
        self.node.change_identity(|identity| identity.clone().refusing(keys));
        let identity = self.node.identity();
        self.node.connected_clients().close_distrusted(&identity);
    }

    /// Returns the identity, and each later one.
    pub fn identities(&self) -> watch::Receiver<Arc<Identity>> {
        self.node.identities()
    }

    /// Returns the address that this node tries first for each peer, and its own if it knows that.
    pub fn addresses(&self) -> BTreeMap<NodeId, String> {
        let peers = self.node.peers().into_values();
        let mut addresses: BTreeMap<_, _> = peers.map(|it| (it.id, it.first_address())).collect();
        addresses
            .extend(self.configured.lock().get(&self.node.id).map(|at| (self.node.id, at.clone())));
        addresses
    }

    /// Like [`add_peer`](Self::add_peer), but makes no peer of a node that is none.
    pub fn set_address(&self, id: NodeId, address: String) {
        let mut configured = self.configured.lock();
        if configured.insert(id, address.clone()).as_ref() != Some(&address) {
            self.node.with_peer(id, |peer| peer.set_addresses(vec![address]));
        }
    }

    /// Runs `task` until it ends or the transport closes.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.node.spawn(task);
    }

    /// Lets `introductions` answer the holders of the cluster's secret.
    pub fn answer_introductions(&self, introductions: Arc<dyn Introductions>) {
        self.node.set_introductions(introductions);
    }

    /// Accepts connections in place of [`receive`](Transport::receive), on a node without peers.
    pub fn listen(&self) {
        tasks::listen(&self.node);
    }

    /// Sends `message` to the holder of the cluster's secret at `address`, and returns its answer.
    pub async fn introduce(
        &self,
        address: &str,
        message: &[u8],
        within: Duration,
    ) -> Result<Bytes, IntroductionError> {
        let introduced = introduce::introduce(&self.node, address, message);
        let answer = tokio::time::timeout(within, introduced).await.unwrap_or_else(|_| {
            // Blame the name server if it has not answered. Otherwise give the protocol's advice.
            let advice = crate::names::delay(address).unwrap_or(self.node.silence_advice);
            Err(Unanswered::TimedOut { address: address.into(), within, advice })
        });
        answer.map_err(IntroductionError)
    }

    /// Returns whether this node listens on `address` itself, without a NAT in between.
    pub async fn is_at(&self, address: &str) -> bool {
        resolve::is_local(address, self.node.listens_on).await
    }

    /// Returns the address from which this node reaches `address`, with the port that it listens
    /// on.
    pub async fn address_towards(&self, address: &str) -> Option<SocketAddr> {
        resolve::source(address, self.node.listens_on).await
    }

    /// Returns the current status.
    pub fn status(&self) -> NetworkStatus {
        let node = &self.node;
        let identity = node.identity();
        let (refusals, refused) = {
            let refusals = node.refusals();
            (refusals.latest(), refusals.total())
        };
        let transfers = node.transfers().iter().map(|progress| progress.status()).collect();
        let handshakes = node.admission().in_flight();
        let is_duplicate = node.duplicate_at.get().is_some();
        NetworkStatus {
            subject: identity.subject().clone(),
            incarnation: node.incarnation,
            expiry: identity.expiry(),
            listens_on: node.listens_on,
            peers: node.peers().values().map(|peer| peer.status(is_duplicate)).collect(),
            duplicate: duplicates::describe(node),
            clients: node.connected_clients().status(),
            transfers,
            refusals,
            refused,
            handshakes,
            tasks: node.tasks(),
        }
    }
}

#[async_trait]
impl<P: Protocol> Transport for NetworkTransport<P> {
    fn local_id(&self) -> NodeId {
        self.node.id
    }

    fn revoked(&self, revocations: &[String]) {
        self.revoke(revocations.iter().cloned());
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
        let configured = self.configured.lock();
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

impl<P: ?Sized> Drop for NetworkTransport<P> {
    fn drop(&mut self) {
        self.node.begin_close();
    }
}
