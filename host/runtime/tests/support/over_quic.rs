//! Connects the nodes of a cluster over QUIC on the loopback.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};

use quorate_replicator::{NodeId, Transport};
use quorate_transport_quic::{Authority, NetworkConfig, QuicTransport, Subject, Validity};

use crate::cluster::{CLUSTER, Connect};

/// Returns the network of `founders` nodes and one more, and the address of that last node. Each
/// node is configured with the addresses of the founders.
pub(crate) fn over_quic(founders: u64) -> (Connect, String) {
    let authority = Authority::create("test", Validity::days(1)).unwrap();
    let bind = move |node, at: SocketAddr| {
        let issued = authority.issue(&Subject::node(CLUSTER, node), Validity::days(1)).unwrap();
        let mut config = NetworkConfig::listening(at);
        // All nodes connect from one address, and reconnect after each restart.
        config.limits.accepts_per_second = 10_000;
        QuicTransport::bind(issued.identity().unwrap(), fastrand::u64(..), config).unwrap()
    };
    let (nodes, last) = ((1..=founders + 1).map(NodeId::new), NodeId::new(founders + 1));
    let unstarted: BTreeMap<_, _> =
        nodes.map(|node| (node, bind(node, (Ipv4Addr::LOCALHOST, 0).into()))).collect();
    let addresses: BTreeMap<_, _> =
        unstarted.iter().map(|(node, transport)| (*node, transport.local_addr())).collect();
    let (unstarted, last_address) = (Mutex::new(unstarted), addresses[&last].to_string());
    let connect = move |node| -> Option<Arc<dyn Transport>> {
        let first = unstarted.lock().unwrap().remove(&node);
        let transport = first.unwrap_or_else(|| bind(node, addresses[&node]));
        for (peer, address) in addresses.range(..last).filter(|(peer, _)| **peer != node) {
            transport.add_peer(*peer, address.to_string());
        }
        Some(Arc::new(transport))
    };
    (Box::new(connect), last_address)
}
