//! Nodes of any driver that replicate over the memory transport, and serve clients over QUIC.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use quorate_client::{Client, ClientConfig, ClientError, Service};
use quorate_driver_api::EngineDriver;
use quorate_host::Hosted;
use quorate_replicator::{Backend, ClusterId, Driver, Durability, NodeId, Transport as _};
use quorate_shard::{Shards, ShardsBuilder};
use quorate_transport_quic::{
    Authority, Clients, Identity, Limits, NetworkConfig, QuicClient, QuicTransport, Subject,
    Validity,
};

use crate::cluster::{Maker, Nodes};
use crate::no_peers::NoPeers;

/// Creates a cluster with the given number of nodes.
type Found<D> = fn(u64, Durability, Maker) -> Nodes<D>;

const CLUSTER: ClusterId = ClusterId::new([7; 16]);

/// A cluster whose nodes serve clients.
pub(crate) struct Served<D: EngineDriver> {
    pub(crate) cluster: Nodes<D>,
    authority: Authority,
    /// The read handle of each node, if it runs the shard state machine.
    shards: Mutex<Vec<Shards>>,
    /// The read handles of newly created state machines, in creation order.
    made: Arc<Mutex<Vec<Shards>>>,
    endpoints: Mutex<Vec<Endpoint>>,
}

/// A node's endpoint for clients.
struct Endpoint {
    address: SocketAddr,
    quic: Option<QuicTransport>,
}

impl<D: EngineDriver> std::fmt::Debug for Served<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Served").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl<D: EngineDriver + Clone> Served<D>
where
    Hosted<D>: Driver<Config = D::Config>,
{
    /// Opens nodes with state machines from `maker`.
    pub(crate) async fn open(
        found: Found<D>,
        nodes: usize,
        durability: Durability,
        maker: Maker,
    ) -> Self {
        let cluster = found(nodes as u64, durability, maker).open().await;
        let nothing = (0..nodes).map(|_| Shards::builder().build().1).collect();
        Self::around(cluster, Arc::new(Mutex::new(nothing))).await
    }

    /// Opens nodes with keys and values.
    pub(crate) async fn open_kv(found: Found<D>, nodes: usize) -> Self {
        Self::open_shards(found, nodes, |_| Shards::builder()).await
    }

    /// Like `open_kv`, with a builder for each node's first start.
    pub(crate) async fn open_shards(
        found: Found<D>,
        nodes: usize,
        builder: fn(usize) -> ShardsBuilder,
    ) -> Self {
        let made: Arc<Mutex<Vec<Shards>>> = Arc::default();
        let maker: Maker = {
            let made = Arc::clone(&made);
            Box::new(move || {
                let mut made = made.lock().unwrap();
                let (machine, shards) = builder(made.len()).build();
                made.push(shards);
                Box::new(machine)
            })
        };
        let cluster = found(nodes as u64, Durability::Disk, maker).open().await;
        Self::around(cluster, made).await
    }

    async fn around(cluster: Nodes<D>, made: Arc<Mutex<Vec<Shards>>>) -> Self {
        let shards = std::mem::take(&mut *made.lock().unwrap());
        let anywhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let endpoints = shards.iter().map(|_| Endpoint { address: anywhere, quic: None }).collect();
        let authority = Authority::create("test", Validity::days(1)).unwrap();
        let nodes = shards.len();
        let (shards, endpoints) = (Mutex::new(shards), Mutex::new(endpoints));
        let served = Self { cluster, authority, shards, made, endpoints };
        (0..nodes).for_each(|node| served.serve(node));
        served
    }

    pub(crate) fn shards(&self, node: usize) -> Shards {
        self.shards.lock().unwrap()[node].clone()
    }

    /// Serves clients of a node, at the address that it had before.
    pub(crate) fn serve(&self, node: usize) {
        self.serve_through(node, self.cluster.node(NodeId::new(node as u64 + 1)));
    }

    /// Serves clients of a node through `replicator`, which may alter the node's answers.
    pub(crate) fn serve_through(&self, node: usize, replicator: Arc<dyn Backend>) {
        let service = Service::new(replicator, &self.shards(node));
        // Capacity for one maximum-size message, so that calls wait for one another.
        self.open_endpoint(node, Arc::new(service.request_bytes_total(0)));
    }

    /// Opens a node's endpoint, with `clients` as its handler.
    pub(crate) fn open_endpoint(&self, node: usize, clients: Arc<dyn Clients>) {
        let id = NodeId::new(node as u64 + 1);
        let identity = self.identity(&Subject::node(CLUSTER, id));
        let endpoint = &mut self.endpoints.lock().unwrap()[node];
        let mut config = NetworkConfig::listening(endpoint.address);
        config.limits.accepts_per_second = 1000;
        let quic = QuicTransport::bind(identity, 1, config).unwrap();
        quic.receive(Arc::new(NoPeers));
        quic.serve_clients(clients);
        endpoint.address = quic.status().listens_on;
        endpoint.quic = Some(quic);
    }

    /// Closes a node's endpoint for clients. The node keeps running.
    pub(crate) async fn close_endpoint(&self, node: usize) {
        let quic = self.endpoints.lock().unwrap()[node].quic.take();
        if let Some(quic) = quic {
            quic.close().await;
        }
    }

    /// Stops a node and its endpoint.
    pub(crate) async fn stop(&self, node: usize) {
        self.close_endpoint(node).await;
        self.cluster.stop(NodeId::new(node as u64 + 1)).await;
    }

    /// Starts a node again.
    pub(crate) async fn start(&self, node: usize) {
        self.cluster.start(NodeId::new(node as u64 + 1)).await.unwrap();
        // A custom state machine has no shards.
        if let Some(shards) = self.made.lock().unwrap().pop() {
            self.shards.lock().unwrap()[node] = shards;
        }
        self.serve(node);
    }

    pub(crate) fn address(&self, node: usize) -> String {
        self.endpoints.lock().unwrap()[node].address.to_string()
    }

    /// Returns a client of the transport, for requests that no real client makes.
    pub(crate) fn raw_client(&self) -> QuicClient {
        QuicClient::new(self.identity(&Subject::client(CLUSTER, "raw").unwrap()), Limits::default())
            .unwrap()
    }

    fn identity(&self, subject: &Subject) -> Identity {
        self.authority.issue(subject, Validity::days(1)).unwrap().identity().unwrap()
    }

    /// A client that knows these nodes.
    pub(crate) async fn client(&self, nodes: &[usize]) -> Client {
        self.client_with(ClientConfig::default(), nodes).await
    }

    /// Like `client`, with the other settings from `config`.
    pub(crate) async fn client_with(&self, config: ClientConfig, nodes: &[usize]) -> Client {
        self.try_client(config, nodes).await.unwrap()
    }

    /// Like `client_with`, for the principal `name`.
    pub(crate) async fn client_named(
        &self,
        name: &str,
        config: ClientConfig,
        nodes: &[usize],
    ) -> Client {
        self.connect(name, config, nodes).await.unwrap()
    }

    pub(crate) async fn try_client(
        &self,
        config: ClientConfig,
        nodes: &[usize],
    ) -> Result<Client, ClientError> {
        self.connect("test", config, nodes).await
    }

    async fn connect(
        &self,
        name: &str,
        mut config: ClientConfig,
        nodes: &[usize],
    ) -> Result<Client, ClientError> {
        let endpoints: Vec<_> =
            self.endpoints.lock().unwrap().iter().map(|endpoint| endpoint.address).collect();
        config.nodes = nodes
            .iter()
            .map(|node| (NodeId::new(*node as u64 + 1), endpoints[*node].to_string()))
            .collect();
        let identity = self.identity(&Subject::client(CLUSTER, name).unwrap());
        Client::connect_as(identity, config).await
    }

    pub(crate) async fn close(&self) {
        let nodes = self.shards.lock().unwrap().len();
        for node in 0..nodes {
            self.stop(node).await;
        }
    }
}
