//! Opens the QUIC transport from a configuration.

use std::any::Any;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use async_trait::async_trait;
use quorate_replicator::{ClusterId, NodeId, Transport};
pub use quorate_transport_quic::QuicStatus;
use quorate_transport_quic::{Identity, QuicConfig, QuicTransport};

use crate::TransportKind;

/// Downcasts `transport` to the QUIC transport.
pub(crate) fn transport(transport: &Arc<dyn Transport>) -> Option<Arc<QuicTransport>> {
    let any: Arc<dyn Any + Send + Sync> = Arc::clone(transport) as _;
    any.downcast().ok()
}

/// `kind = "quic"`: see [`QuicTransport`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Quic;

#[async_trait]
impl TransportKind for Quic {
    const NAME: &'static str = "quic";

    type Config = QuicConfig;

    fn resolve(config: &mut QuicConfig, directory: &Path) {
        let QuicConfig { authority_file, certificate_file, key_file, .. } = config;
        for file in [authority_file, certificate_file, key_file] {
            // Joining leaves an absolute path as it is.
            *file = directory.join(&*file);
        }
    }

    async fn open(
        &self,
        config: QuicConfig,
        node: NodeId,
        members: Vec<NodeId>,
    ) -> Result<Arc<dyn Transport>, String> {
        check_addresses(&config, node, &members)?;
        let transport = QuicTransport::open(node, incarnation(), config);
        Ok(Arc::new(transport.map_err(|error| error.to_string())?))
    }
}

/// Runs the same checks as opening the transport, without binding the address.
pub(crate) fn check(
    config: &QuicConfig,
    cluster: Option<ClusterId>,
    node: NodeId,
    members: &[NodeId],
) -> Result<(), String> {
    check_addresses(config, node, members)?;
    QuicTransport::check(node, config).map_err(|error| error.to_string())?;
    let QuicConfig { authority_file, certificate_file, key_file, .. } = config;
    let identity = Identity::load(authority_file, certificate_file, key_file);
    check_cluster(cluster, identity.map_err(|error| error.to_string())?.cluster())
}

/// Checks `node.cluster`, if it is set, against the cluster of the TLS certificate.
pub(crate) fn check_cluster(
    configured: Option<ClusterId>,
    certified: ClusterId,
) -> Result<(), String> {
    match configured {
        Some(cluster) if cluster != certified => Err(format!(
            "the TLS certificate belongs to cluster {certified}, but node.cluster is {cluster}; \
             use the certificate that was created with this configuration"
        )),
        _ => Ok(()),
    }
}

/// Checks that every other member has a configured address.
fn check_addresses(config: &QuicConfig, node: NodeId, members: &[NodeId]) -> Result<(), String> {
    let unreachable: Vec<_> = members
        .iter()
        .filter(|member| **member != node && !config.peers.contains_key(member))
        .map(ToString::to_string)
        .collect();
    if unreachable.is_empty() {
        return Ok(());
    }
    Err(format!(
        "no address for {}; add it to [transport.quic.peers], as in `2 = \"host:7410\"`",
        unreachable.join(", ")
    ))
}

/// Returns a number that increases with each start. If the clock was set back, peers refuse the
/// node until they notice that its previous incarnation has ended, which takes one idle timeout.
fn incarnation() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
