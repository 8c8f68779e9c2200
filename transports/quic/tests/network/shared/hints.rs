//! A transport hints that a peer has died, but not that it is merely out of reach.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_replicator::{Bytes, Channel, NodeId, Transport};

use crate::cluster::receiver::{Receiver, TIMEOUT, connected, until};
use crate::cluster::{Cluster, RelayedNetwork, TestedTransport, limits};

/// A node on a runtime of its own. Dropping that closes the sockets without a word, as a kill does.
struct Process {
    runtime: tokio::runtime::Runtime,
    transport: Arc<TestedTransport>,
}

impl Process {
    fn start(cluster: &Cluster, node: u64) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let _context = runtime.enter();
        let transport = cluster.node(node, 1);
        Self { runtime, transport }
    }

    async fn kill(self) {
        // The runtime goes first, so that the transport cannot send its close.
        tokio::task::spawn_blocking(move || drop((self.runtime, self.transport))).await.unwrap();
    }
}

test_on_protocols!(closed_port_is_hinted_long_before_the_connection_times_out);
async fn closed_port_is_hinted_long_before_the_connection_times_out() {
    let mut limits = limits();
    limits.idle_timeout = 2 * TIMEOUT;
    let cluster = Cluster::new(limits);
    let (node, peer) = (cluster.node(1, 1), Process::start(&cluster, 2));
    node.add_peer(NodeId::new(2), peer.transport.local_addr().to_string());
    peer.transport.add_peer(NodeId::new(1), node.local_addr().to_string());
    let (receiver, at_peer) = (Receiver::at(&node), Receiver::at(&peer.transport));
    connected(&node, &peer.transport).await;
    let send = || node.send(NodeId::new(2), Channel::Control, Bytes::from_static(b"?"));
    until("messages flow for a while", || (send(), at_peer.count() >= 200).1).await;
    assert_eq!(receiver.hints.load(Ordering::SeqCst), 0);
    peer.kill().await;
    until("the hint comes", || (send(), receiver.hints.load(Ordering::SeqCst) == 1).1).await;
}

test_on_protocols!(partition_gives_no_hint);
async fn partition_gives_no_hint() {
    let network = RelayedNetwork::open(limits(), 2).await;
    let [node, peer] = &network.transports[..] else { unreachable!() };
    let (receiver, _) = (Receiver::at(node), Receiver::at(peer));
    connected(node, peer).await;
    network.set_open(NodeId::new(1), NodeId::new(2), false);
    until("the connection times out", || {
        let _ = node.send(NodeId::new(2), Channel::Control, Bytes::from_static(b"?"));
        crate::cluster::receiver::reason(node, 2).is_some()
    })
    .await;
    assert_eq!(receiver.hints.load(Ordering::SeqCst), 0);
}
