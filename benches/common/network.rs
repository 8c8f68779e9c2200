//! The transports between the nodes of an in-process cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use quorate_replicator::{ClusterId, NodeId, Transport};
use quorate_transport_memory::MemoryHub;
use quorate_transport_quic::protocol::Protocol;
use quorate_transport_quic::{Authority, NetworkConfig, NetworkTransport, Subject, Validity};

/// A kind of transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Network {
    /// For a node without peers.
    None,
    Memory,
    /// QUIC with mutual TLS on the loopback interface.
    Quic,
    /// The same over TCP.
    Tcp,
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Memory => "memory",
            Self::Quic => "quic",
            Self::Tcp => "tcp",
        })
    }
}

impl Network {
    /// Returns the transports of `members`, which reach each other.
    pub(crate) fn connect(
        self,
        cluster: ClusterId,
        members: &[NodeId],
    ) -> BTreeMap<NodeId, Arc<dyn Transport>> {
        match self {
            Self::None => BTreeMap::new(),
            Self::Memory => {
                let hub = MemoryHub::new(1);
                hub.expect(members.iter().copied());
                members.iter().map(|&node| (node, hub.connect(node) as _)).collect()
            }
            Self::Quic => loopback::<quorate_transport_quic::Quic>(cluster, members),
            Self::Tcp => loopback::<quorate_transport_quic::tcp::Tcp>(cluster, members),
        }
    }
}

fn loopback<P: Protocol + Default>(
    cluster: ClusterId,
    members: &[NodeId],
) -> BTreeMap<NodeId, Arc<dyn Transport>> {
    let authority = Authority::create("bench", Validity::days(1)).expect("a key can be generated");
    let bind = |&node: &NodeId| {
        let issued = authority.issue(&Subject::node(cluster, node), Validity::days(1));
        let identity = issued.and_then(|it| it.identity()).expect("a new TLS certificate is valid");
        let config = NetworkConfig::listening((Ipv4Addr::LOCALHOST, 0).into());
        (
            node,
            NetworkTransport::<P>::bind(identity, 1, config).expect("the loopback has a free port"),
        )
    };
    let transports: Vec<_> = members.iter().map(bind).collect();
    let peers: BTreeMap<_, _> =
        transports.iter().map(|(node, it)| (*node, it.local_addr().to_string())).collect();
    let connect = |(node, transport): (NodeId, NetworkTransport<P>)| {
        transport.set_peers(peers.clone());
        (node, Arc::new(transport) as _)
    };
    transports.into_iter().map(connect).collect()
}
