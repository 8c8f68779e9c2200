//! Starts the long-running tasks of a node: accepting, dialling, and reporting peer states.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_replicator::{Inbound, NodeId, PeerState};

use crate::node::Node;
use crate::peer::Peer;
use crate::{accept, dial, outage};

/// Starts dialling and accepting connections. Panics on a second call.
pub(crate) fn start(node: &Arc<Node>, inbound: Arc<dyn Inbound>) {
    node.set_inbound(Arc::clone(&inbound));
    listen(node);
    for peer in node.peers().into_values() {
        spawn_peer_tasks(node, peer);
    }
    node.spawn(report_peer_states(Arc::clone(node), inbound));
}

/// Starts accepting connections, unless the node has closed.
pub(crate) fn listen(node: &Arc<Node>) {
    if let Some(endpoint) = node.endpoint() {
        node.spawn(accept::accept(Arc::clone(node), endpoint));
    }
}

/// Adds a peer or updates its addresses. Dials a new peer if the node has started.
pub(crate) fn add_peer(node: &Arc<Node>, id: NodeId, addresses: Vec<String>) {
    let Some(peer) = node.insert_peer(id, addresses) else { return };
    if node.inbound().is_some() {
        spawn_peer_tasks(node, peer);
    }
    node.changed();
}

fn spawn_peer_tasks(node: &Arc<Node>, peer: Arc<Peer>) {
    node.spawn(outage::log_outages(node.id, Arc::clone(&peer)));
    node.spawn(dial::keep_connected(Arc::clone(node), peer));
}

/// Reports each change in the connection state of a peer.
async fn report_peer_states(node: Arc<Node>, inbound: Arc<dyn Inbound>) {
    let mut reported = BTreeMap::<NodeId, PeerState>::new();
    loop {
        let now: Vec<_> = node.peers().values().map(|peer| (peer.id, peer.peer_state())).collect();
        reported.retain(|id, _| now.iter().any(|(peer, _)| peer == id));
        for (peer, state) in now {
            if reported.insert(peer, state.clone()).as_ref() != Some(&state) {
                inbound.peer(peer, state);
            }
        }
        node.next_change().await;
    }
}
