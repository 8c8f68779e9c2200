//! The settings of a node that forms a cluster, from its configuration and the cluster's secret.
//!
//! The *secret* is a key that all nodes share, with the addresses of the *founders*, which create
//! the cluster. An *introduction* is a message in which two nodes exchange ids, roles and
//! addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use quorate_driver_api::codec::Malformed;
use quorate_driver_raft::forming::{Introduction, RequestedRole};
use quorate_replicator::support::host_port;
use quorate_replicator::{NodeId, Transport};
use quorate_transport_quic::tcp::TcpTransport;
use quorate_transport_quic::{
    ClusterSecret, CredentialError, Identity, IntroductionError, IntroductionRefusal,
    NetworkConfig, NetworkError, QuicTransport, Secret, Validity,
};

use crate::administrators::Administrators;
use crate::config::{ClusterConfig, ClusterRole};
use crate::network::{self, Network};
use crate::{Config, NodeError};

/// The validity of a node's TLS certificate. Its connections end with it.
pub(super) const VALIDITY_DAYS: u32 = 90;

/// How long an introduction may take, with its handshake.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The answer or the error of each address that a node has dialled.
pub(super) type Answers = BTreeMap<String, Result<Introduction, AnswerError>>;

/// Why the node at an address has not answered with a valid introduction.
#[derive(Debug, thiserror::Error)]
pub(super) enum AnswerError {
    /// The node was unreachable, timed out, or refused to answer.
    #[error(transparent)]
    Unanswered(#[from] IntroductionError),
    /// The answer cannot be decoded.
    #[error("{address}: {cause}")]
    Malformed { address: String, cause: Malformed },
}

#[derive(Debug)]
pub(crate) struct Settings {
    pub(super) cluster: ClusterConfig,
    /// The secret at the start.
    pub(super) secret: ClusterSecret,
    pub(crate) network: NetworkConfig,
    /// The names for HTTP clients in the node's TLS certificate, besides that of its address.
    pub(super) hosts: Vec<String>,
    /// The part of the node's introductions that never changes.
    pub(super) own: Introduction,
    kind: String,
}

impl Settings {
    /// Reads and checks the cluster's secret, and chooses the address to listen on.
    ///
    /// Also fills in the constant fields of this node's *introduction*: the message in which it
    /// tells other nodes its id, role and address.
    pub(crate) fn of(config: &Config) -> Result<Self, NodeError> {
        let (cluster, kind) = (config.cluster.clone(), config.transport.kind.clone());
        let failed = |problem| NodeError::Transport { kind: kind.clone(), problem };
        let secret = read_secret(&cluster).and_then(|text| ClusterSecret::parse(&text));
        let secret = secret.map_err(|error| failed(error.to_string()))?;
        network::check_cluster(config.node.cluster_id(), secret.cluster())
            .map_err(|error| failed(error.to_string()))?;
        if !Administrators::are_valid(secret.admin()) {
            return Err(failed(format!("`admin:` in the secret {}", Administrators::FORM)));
        }
        let mut network = network::settings(config)?;
        // `cluster.listen` wins. If no address is configured at all, take the port and the IP
        // version of the advertised address, or else of the first founder.
        if let Ok(listen) = cluster.listen.parse() {
            network.listen = listen;
        } else if network.listen == NetworkConfig::default().listen {
            let mut addresses = [&cluster.advertise].into_iter().chain(secret.founders());
            if let Some((host, port)) = addresses.find_map(|it| host_port::split(it).ok()) {
                let ip = if host.starts_with('[') {
                    Ipv6Addr::UNSPECIFIED.into()
                } else {
                    network.listen.ip()
                };
                network.listen = SocketAddr::new(ip, port);
            }
        }
        let role = match cluster.role {
            ClusterRole::Voter => RequestedRole::Voter,
            ClusterRole::Learner => RequestedRole::Learner,
            ClusterRole::Spare => RequestedRole::Spare(cluster.replace_after),
        };
        let groups = (config.shard.groups, config.shard.added_groups);
        // A random number, by which this process notices that it has dialled itself.
        let process = quorate_replicator::SessionId::random().map_err(NodeError::Random)?.bytes();
        let process = u64::from_le_bytes(*process.first_chunk().expect("an id has 16 bytes"));
        let replace_after = cluster.replace_silent.then_some(cluster.replace_after);
        let own = Introduction { process, role, groups, replace_after, ..Introduction::default() };
        let hosts = config.http.allowed_hosts.clone();
        Ok(Self { cluster, secret, network, hosts, own, kind })
    }

    /// Returns the addresses in the settings that may turn out to be this node's.
    pub(crate) fn possible_addresses(&self) -> impl Iterator<Item = &String> {
        let advertised = [&self.cluster.advertise].into_iter().filter(|it| !it.is_empty());
        advertised.chain(self.secret.founders()).chain(self.network.peers.values())
    }

    /// Returns the configured addresses at which the node looks for its cluster.
    pub(super) fn seeds(&self) -> BTreeSet<String> {
        let listed = self.secret.founders().iter().chain(&self.cluster.join);
        listed.chain(self.network.peers.values()).cloned().collect()
    }

    /// Listens on IPv6, too, if the default address might not reach a seed.
    pub(super) async fn fit_listen_address(&mut self) {
        if self.cluster.listen.is_empty() {
            let seeds = self.seeds();
            network::fit_listen_address(&mut self.network.listen, &seeds).await;
        }
    }

    pub(super) fn may_found(&self) -> bool {
        self.secret.found_until().is_some_and(|until| SystemTime::now() < until)
    }

    /// Returns an identity for a node that has no id yet.
    pub(crate) fn nameless_identity(&self) -> Result<Identity, NodeError> {
        let own = self.possible_addresses().filter_map(|it| host_port::split(it).ok());
        let hosts =
            own.map(|(host, _)| host.trim_matches(['[', ']']).into()).chain(self.hosts.clone());
        identity(&self.secret, NodeId::new(0), &Vec::from_iter(hosts), None).map_err(|error| {
            NodeError::Transport { kind: self.kind.clone(), problem: error.to_string() }
        })
    }

    /// Opens the transport of `node`, with a new TLS certificate.
    pub(super) fn bind(
        &self,
        node: NodeId,
        peers: BTreeMap<NodeId, String>,
    ) -> Result<(Arc<dyn Transport>, Arc<Network>), NodeError> {
        let bind = || -> Result<Arc<dyn Transport>, NetworkError> {
            let identity = identity(&self.secret, node, &self.hosts, peers.get(&node))?;
            let (mut config, incarnation) = (self.network.clone(), network::incarnation());
            config.peers = peers;
            Ok(match self.kind.as_str() {
                "tcp" => Arc::new(TcpTransport::bind(identity, incarnation, config)?),
                _ => Arc::new(QuicTransport::bind(identity, incarnation, config)?),
            })
        };
        let transport = bind().map_err(|error| NodeError::Transport {
            kind: self.kind.clone(),
            problem: error
                .to_string()
                .replace(&format!("transport.{}.listen", self.kind), "cluster.listen"),
        })?;
        let network = network::transport(&transport).expect("it is a network transport");
        Ok((transport, network))
    }
}

pub(super) fn read_secret(cluster: &ClusterConfig) -> Result<Secret, CredentialError> {
    match &cluster.secret {
        Some(text) if cluster.secret_file.as_os_str().is_empty() => Ok(Secret::new(&*text.0)),
        _ => ClusterSecret::read(&cluster.secret_file),
    }
}

/// Issues the identity of `node`, which HTTP clients may reach at `hosts` and at its `address`.
pub(super) fn identity(
    secret: &ClusterSecret,
    node: NodeId,
    hosts: &[String],
    address: Option<&String>,
) -> Result<Identity, CredentialError> {
    let own = address.and_then(|it| host_port::split(it).ok());
    let own = own.map(|(it, _)| it.trim_matches(['[', ']']));
    let hosts = hosts.iter().map(String::as_str).chain(own).chain(["localhost", "127.0.0.1"]);
    let hosts: Vec<_> = hosts.collect::<BTreeSet<_>>().into_iter().collect();
    secret.identity(node, &hosts, Validity::days(VALIDITY_DAYS))
}

/// Returns whether the clock was ahead when the node made the certificate with this expiry.
pub(super) fn is_from_future(not_after: SystemTime, now: SystemTime) -> bool {
    not_after > now + Duration::from_secs(u64::from(VALIDITY_DAYS) * 24 * 60 * 60 + 60)
}

/// Decodes the introduction of a process that has dialled this node.
pub(super) fn decode_received(message: &[u8]) -> Result<Introduction, IntroductionRefusal> {
    Introduction::decode(message)
        .map_err(|Malformed(problem)| IntroductionRefusal::Malformed { problem })
}

/// Sends this node's introduction `own` to all `addresses` at once, and collects their answers.
pub(super) async fn introduce(
    network: &Network,
    own: &Introduction,
    addresses: BTreeSet<String>,
) -> Answers {
    let message = &own.encode();
    let ask = |address: String| async move {
        let answer = network.introduce(&address, message, INTRODUCTION_TIMEOUT).await;
        let malformed = |cause| AnswerError::Malformed { address: address.clone(), cause };
        let answer = answer
            .map_err(AnswerError::Unanswered)
            .and_then(|answer| Introduction::decode(&answer).map_err(malformed));
        (address, answer)
    };
    join_all(addresses.into_iter().map(ask)).await.into_iter().collect()
}
