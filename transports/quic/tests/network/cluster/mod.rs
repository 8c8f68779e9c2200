//! Nodes on the loopback, with relays that can partition them. They use the protocol
//! `crate::Tested`.
#![allow(dead_code, reason = "each test binary uses only some helpers")]

pub(crate) mod clients;
pub(crate) mod receiver;
mod relay;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use quorate_conformance::{Network, TransportFactory};
use quorate_replicator::{ClusterId, NodeId, Transport};
use quorate_transport_quic::protocol::Protocol as _;
use quorate_transport_quic::{Authority, Identity, Limits, NetworkConfig, Subject, Validity};

pub(crate) use self::relay::Relay;

pub(crate) type TestedTransport = quorate_transport_quic::NetworkTransport<crate::Tested>;
pub(crate) type TestedClient = quorate_transport_quic::NetworkClient<crate::Tested>;

pub(crate) fn is_tcp() -> bool {
    crate::Tested::default().name() == "tcp"
}

/// Returns what an end learns whose certificate is refused for `reason`. A TLS alert has no text,
/// but QUIC adds one.
pub(crate) fn told(reason: &str) -> &str {
    if is_tcp() { "its log has the reason" } else { reason }
}

/// Returns limits that detect a partition quickly but tolerate a busy machine. They also let a
/// whole cluster dial from one address.
pub(crate) fn limits() -> Limits {
    let mut limits = Limits::default();
    limits.idle_timeout = Duration::from_millis(1500);
    limits.keep_alive = Duration::from_millis(100);
    limits.backoff_min = Duration::from_millis(10);
    limits.backoff_max = Duration::from_millis(200);
    limits.handshake_timeout = Duration::from_secs(2);
    limits.accepts_per_second = 10_000;
    limits
}

/// A cluster with an authority of its own.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) authority: Authority,
    pub(crate) id: ClusterId,
    pub(crate) limits: Limits,
}

impl Cluster {
    pub(crate) fn new(limits: Limits) -> Self {
        let authority = Authority::create("test", Validity::days(1)).unwrap();
        Self { authority, id: ClusterId::new(fastrand::u128(..).to_be_bytes()), limits }
    }

    pub(crate) fn identity(&self, node: u64) -> Identity {
        let subject = Subject::node(self.id, NodeId::new(node));
        self.authority.issue(&subject, Validity::days(1)).unwrap().identity().unwrap()
    }

    pub(crate) fn client_identity(&self, name: &str) -> Identity {
        let subject = Subject::client(self.id, name).unwrap();
        self.authority.issue(&subject, Validity::days(1)).unwrap().identity().unwrap()
    }

    pub(crate) fn client(&self, name: &str) -> TestedClient {
        TestedClient::new(self.client_identity(name), self.limits.clone()).unwrap()
    }

    /// A node on a free port without peers.
    pub(crate) fn node(&self, node: u64, incarnation: u64) -> Arc<TestedTransport> {
        self.node_at(node, incarnation, SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
    }

    pub(crate) fn node_at(
        &self,
        node: u64,
        incarnation: u64,
        at: SocketAddr,
    ) -> Arc<TestedTransport> {
        self.instance(self.identity(node), incarnation, at)
    }

    /// Starts an incarnation of the node that `identity` names.
    pub(crate) fn instance(
        &self,
        identity: Identity,
        incarnation: u64,
        at: SocketAddr,
    ) -> Arc<TestedTransport> {
        let mut config = NetworkConfig::listening(at);
        config.limits = self.limits.clone();
        Arc::new(TestedTransport::bind(identity, incarnation, config).unwrap())
    }

    /// Starts nodes 1 to `count` as peers of each other, without relays.
    pub(crate) fn nodes(&self, count: u64) -> Vec<Arc<TestedTransport>> {
        let nodes: Vec<_> = (1..=count).map(|node| self.node(node, 1)).collect();
        for node in &nodes {
            for other in &nodes {
                node.add_peer(other.local_id(), other.local_addr().to_string());
            }
        }
        nodes
    }
}

/// Creates networks for the conformance suite.
#[derive(Debug)]
pub(crate) struct Factory(pub(crate) Limits);

#[derive(Debug)]
pub(crate) struct RelayedNetwork {
    pub(crate) transports: Vec<Arc<TestedTransport>>,
    /// Keyed by dialler and target.
    pub(crate) relays: Mutex<BTreeMap<(NodeId, NodeId), Relay>>,
}

impl RelayedNetwork {
    pub(crate) async fn open(limits: Limits, nodes: u64) -> Self {
        let cluster = Cluster::new(limits);
        let transports: Vec<_> = (1..=nodes).map(|node| cluster.node(node, 1)).collect();
        let mut relays = BTreeMap::new();
        for from in &transports {
            for to in transports.iter().filter(|to| to.local_id() != from.local_id()) {
                let relay = Relay::to(to.local_addr()).await;
                from.add_peer(to.local_id(), relay.at.to_string());
                relays.insert((from.local_id(), to.local_id()), relay);
            }
        }
        Self { transports, relays: Mutex::new(relays) }
    }

    pub(crate) fn set_open(&self, a: NodeId, b: NodeId, open: bool) {
        let relays = self.relays.lock().unwrap();
        relays[&(a, b)].set_open(open);
        relays[&(b, a)].set_open(open);
    }
}

#[async_trait]
impl TransportFactory for Factory {
    async fn open(&self, nodes: usize) -> Box<dyn Network> {
        Box::new(RelayedNetwork::open(self.0.clone(), nodes as u64).await)
    }
}

#[async_trait]
impl Network for RelayedNetwork {
    fn transports(&self) -> Vec<Arc<dyn Transport>> {
        self.transports.iter().map(|transport| Arc::clone(transport) as _).collect()
    }

    async fn cut(&self, a: NodeId, b: NodeId) {
        self.set_open(a, b, false);
    }

    async fn heal(&self, a: NodeId, b: NodeId) {
        self.set_open(a, b, true);
    }

    async fn stranger(&self, id: NodeId, to: NodeId) -> Option<Arc<dyn Transport>> {
        let stranger = Cluster::new(limits()).node(id.number(), 2);
        stranger.add_peer(to, self.relays.lock().unwrap()[&(id, to)].at.to_string());
        Some(stranger)
    }

    async fn shutdown(&self) {
        for transport in &self.transports {
            assert_eq!(transport.status().tasks, 0, "tasks of {} are left", transport.local_id());
        }
        self.relays.lock().unwrap().clear();
    }
}

impl Relay {
    /// Starts a relay of the tested protocol.
    pub(crate) async fn to(target: SocketAddr) -> Self {
        if is_tcp() { Self::tcp(target).await } else { Self::udp(target, 0, Arc::default()).await }
    }
}
