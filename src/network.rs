//! Opens a network transport from a configuration.

use std::any::Any;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use quorate_replicator::{ClusterId, NodeId, Transport};
use quorate_transport_quic::protocol::Protocol;
use quorate_transport_quic::tcp::{Tcp, TcpTransport};
use quorate_transport_quic::{
    Identity, NetworkConfig, NetworkError, NetworkTransport, Quic, QuicTransport, Renewals,
};

use crate::{Config, ConfigError, TransportKind};

/// A network transport over either protocol.
pub(crate) type Network = NetworkTransport<dyn Protocol>;

/// Why the settings or TLS files of a network transport do not fit the node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SettingsError {
    /// The transport itself has refused its settings or TLS files.
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error(
        "the TLS certificate belongs to cluster {certified}, but node.cluster is {configured}; use \
         the certificate that was created with this configuration"
    )]
    OtherCluster { certified: ClusterId, configured: ClusterId },
    /// The members `nodes` have no address. `table` is the name of the transport, `quic` or `tcp`.
    #[error(
        "no address for {}; add it to [transport.{table}.peers], as in `2 = \"host:7410\"`",
        .nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
    )]
    NoAddress { table: String, nodes: Vec<NodeId> },
}

/// Downcasts `transport` to a network transport.
pub(crate) fn transport(transport: &Arc<dyn Transport>) -> Option<Arc<Network>> {
    let any: Arc<dyn Any + Send + Sync> = Arc::clone(transport) as _;
    match any.downcast::<QuicTransport>() {
        Ok(quic) => Some(quic),
        Err(any) => Some(any.downcast::<TcpTransport>().ok()?),
    }
}

/// The network transport over the protocol `P`.
#[derive(Debug, Default)]
pub(crate) struct Over<P>(PhantomData<P>);

#[async_trait]
impl<P: Named> TransportKind for Over<P> {
    const NAME: &'static str = P::NAME;

    type Config = NetworkConfig;

    fn resolve(config: &mut NetworkConfig, directory: &Path) {
        resolve(config, directory);
    }

    /// Checks that each other member has an address, and opens the transport as `node`.
    async fn open(
        &self,
        mut config: NetworkConfig,
        node: NodeId,
        members: Vec<NodeId>,
    ) -> Result<Arc<dyn Transport>, String> {
        check_addresses(P::NAME, &config, node, &members).map_err(|error| error.to_string())?;
        let peers = config.peers.values().cloned().collect();
        fit_listen_address(&mut config.listen, &peers).await;
        let transport = NetworkTransport::<P>::open(node, incarnation(), config);
        Ok(Arc::new(transport.map_err(|error| error.to_string())?))
    }
}

/// Changes a `listen` address of `0.0.0.0` to `[::]` if reaching any of the addresses `others` may
/// need IPv6. A node dials only addresses of the IP versions that it listens on.
pub(crate) async fn fit_listen_address(listen: &mut SocketAddr, others: &BTreeSet<String>) {
    if listen.ip() == Ipv4Addr::UNSPECIFIED && quorate_transport_quic::need_ipv6(others).await {
        listen.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
}

/// A protocol whose name is a constant, as [`TransportKind`] needs it.
pub(crate) trait Named: Protocol + Default {
    const NAME: &'static str;
}

impl Named for Quic {
    const NAME: &'static str = "quic";
}

impl Named for Tcp {
    const NAME: &'static str = "tcp";
}

/// Returns the table that the configured network transport reads.
pub(crate) fn settings(config: &Config) -> Result<NetworkConfig, ConfigError> {
    table(config, if config.transport_table() == "tcp" { "tcp" } else { "quic" })
}

/// Returns the `Founder` that checks a Raft node's permit to create its cluster.
///
/// The permit is a file with a deadline, next to the node's TLS key. It keeps nodes that have lost
/// their data from creating a second, empty cluster.
///
/// Returns `None` if the node needs no such file. A cluster's secret has its own deadline, and a
/// validator keeps its permit next to its signing key.
#[cfg(feature = "hosted")]
pub(crate) fn founder(config: &Config) -> Option<quorate_driver_api::Founder> {
    let needs_permit = config.driver.kind == "raft"
        && matches!(&*config.transport.kind, "quic" | "tcp")
        && config.node.durability == quorate_replicator::Durability::Disk
        && !config.cluster.has_secret();
    // Ignore invalid settings here: opening the transport reports them.
    let settings = needs_permit.then(|| settings(config).ok())??;
    Some(quorate_driver_api::Founder::beside(settings.key_file))
}

/// Returns the TLS files from which the configured transport loads its identity.
pub(crate) fn renewals(config: &Config) -> Result<Renewals, ConfigError> {
    if !matches!(&*config.transport.kind, "quic" | "tcp") {
        return Ok(Renewals::default());
    }
    let NetworkConfig { authority_file, certificate_file, key_file, .. } = &settings(config)?;
    Ok(Renewals::of([authority_file, certificate_file, key_file]))
}

/// Reloads the TLS files. Passes the error to `report`, or `None` after a success.
pub(crate) fn reload(
    network: &Network,
    report: impl Fn(Option<String>),
) -> Result<(), NetworkError> {
    let reloaded = network.reload();
    let message = |error| format!("cannot reload the TLS certificates: {error}");
    report(reloaded.as_ref().err().map(message));
    reloaded
}

/// Returns the table `[transport.name]` with its paths resolved, or the defaults.
pub(crate) fn table(config: &Config, name: &str) -> Result<NetworkConfig, ConfigError> {
    let mut table = config.parse_table("transport", name)?;
    if let Some(directory) = config.directory() {
        resolve(&mut table, directory);
    }
    Ok(table)
}

/// Resolves the relative paths in `config` against `directory`.
fn resolve(config: &mut NetworkConfig, directory: &Path) {
    let NetworkConfig { authority_file, certificate_file, key_file, .. } = config;
    for file in [authority_file, certificate_file, key_file] {
        // Joining leaves an absolute path as it is.
        *file = directory.join(&*file);
    }
}

/// Runs the same checks as opening the transport, without binding the address.
pub(crate) fn check(
    table: &str,
    config: &NetworkConfig,
    cluster: Option<ClusterId>,
    node: NodeId,
    members: &[NodeId],
) -> Result<(), SettingsError> {
    check_addresses(table, config, node, members)?;
    // The checks are the same for both protocols.
    QuicTransport::check(node, config)?;
    let NetworkConfig { authority_file, certificate_file, key_file, .. } = config;
    let identity = Identity::load(authority_file, certificate_file, key_file);
    check_cluster(cluster, identity.map_err(NetworkError::Credential)?.cluster())
}

/// Checks `node.cluster`, if it is set, against the cluster of the TLS certificate.
pub(crate) fn check_cluster(
    configured: Option<ClusterId>,
    certified: ClusterId,
) -> Result<(), SettingsError> {
    match configured {
        Some(configured) if configured != certified => {
            Err(SettingsError::OtherCluster { certified, configured })
        }
        _ => Ok(()),
    }
}

/// Checks that every other member has a configured address.
fn check_addresses(
    table: &str,
    config: &NetworkConfig,
    node: NodeId,
    members: &[NodeId],
) -> Result<(), SettingsError> {
    let unreachable: Vec<_> = members
        .iter()
        .filter(|member| **member != node && !config.peers.contains_key(member))
        .copied()
        .collect();
    if unreachable.is_empty() {
        return Ok(());
    }
    Err(SettingsError::NoAddress { table: table.into(), nodes: unreachable })
}

/// Returns a number that distinguishes this process from earlier processes of the same node. It is
/// the current time, because peers of version 0.1.5 need it to increase with each start.
pub(crate) fn incarnation() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
