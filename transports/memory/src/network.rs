//! The simulated network: its nodes, the wires between them, and their connectivity.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_replicator::{Inbound, NodeId, PeerState};
use tokio::time::Instant;

use crate::link::{LinkFaults, mix};
use crate::node::Node;
use crate::wire::Wire;
use crate::{HubConfig, Partition};

/// State shared by the hub and its transports.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) config: HubConfig,
    start: Instant,
    /// Incremented when a node is registered, so that transports detect stale routes.
    version: AtomicU64,
    // Network changes are brief and rare. Sending a message does not take this lock.
    topology: Mutex<Topology>,
}

#[derive(Debug, Default)]
struct Topology {
    /// All registered nodes, with their transports if connected.
    nodes: BTreeMap<NodeId, Option<Arc<Node>>>,
    /// Wires by sender and receiver. Created once both nodes are registered, and never removed.
    wires: BTreeMap<(NodeId, NodeId), Arc<Wire>>,
    partition: Partition,
    /// The faults of newly created wires.
    faults: LinkFaults,
    /// The number of transports that were created.
    transports: u64,
}

impl Network {
    pub(crate) fn new(config: HubConfig) -> Self {
        let topology =
            Mutex::new(Topology { faults: config.faults.clone(), ..Topology::default() });
        Self { config, start: Instant::now(), version: AtomicU64::new(0), topology }
    }

    /// Creates the wires of these nodes, unless they exist.
    pub(crate) fn register(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.change(|topology| nodes.into_iter().for_each(|node| topology.register(node, self)));
    }

    /// Puts a node on the network, and closes any earlier one with the same id.
    pub(crate) fn connect(&self, node: &Arc<Node>) {
        let mut replaced = None;
        self.change(|topology| {
            topology.register(node.id, self);
            replaced = topology.nodes.insert(node.id, Some(Arc::clone(node))).flatten();
        });
        if let Some(replaced) = replaced {
            self.begin_close(&replaced);
        }
    }

    /// Returns a seed that no other transport of this network has.
    pub(crate) fn next_seed(&self) -> u64 {
        let mut topology = self.topology.lock();
        topology.transports += 1;
        mix(mix(self.config.seed, 0), topology.transports)
    }

    /// Starts delivering messages and peer states to `inbound`, unless the node has closed.
    pub(crate) fn listen(self: &Arc<Self>, node: &Node, inbound: Arc<dyn Inbound>) {
        if !node.set_inbound(Arc::clone(&inbound)) {
            return;
        }
        // Open the wires that lead to the node.
        self.change(|_| ());
        let (id, network, changed) = (node.id, Arc::clone(self), node.changed());
        node.spawn(async move {
            let mut reported = BTreeMap::new();
            loop {
                for (peer, state) in network.peers(id) {
                    if reported.insert(peer, state.clone()).as_ref() != Some(&state) {
                        inbound.peer(peer, state);
                    }
                }
                changed.notified().await;
            }
        });
    }

    /// Takes a node off the network and aborts its tasks. Idempotent.
    pub(crate) fn begin_close(&self, node: &Node) {
        let Some(tasks) = node.mark_closed() else { return };
        self.leave(node);
        node.abort(tasks);
    }

    /// Sets the faults of all present and future wires.
    pub(crate) fn set_faults(&self, faults: &LinkFaults) {
        let mut topology = self.topology.lock();
        topology.faults = faults.clone();
        topology.wires.values().for_each(|wire| wire.set_faults(faults));
    }

    pub(crate) fn change_partition(&self, change: impl FnOnce(&mut Partition)) {
        self.change(|topology| change(&mut topology.partition));
    }

    pub(crate) fn wire(&self, from: NodeId, to: NodeId) -> Option<Arc<Wire>> {
        self.topology.lock().wires.get(&(from, to)).cloned()
    }

    pub(crate) fn wires(&self) -> Vec<Arc<Wire>> {
        self.topology.lock().wires.values().cloned().collect()
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the outgoing wires of `from`, by receiver.
    pub(crate) fn routes(&self, from: NodeId) -> BTreeMap<NodeId, Arc<Wire>> {
        let topology = self.topology.lock();
        let wires = topology.wires.iter().filter(|((sender, _), _)| *sender == from);
        wires.map(|((_, to), wire)| (*to, Arc::clone(wire))).collect()
    }

    /// Returns the transport of `node`, if it is connected.
    pub(crate) fn node(&self, node: NodeId) -> Option<Arc<Node>> {
        self.topology.lock().nodes.get(&node).cloned().flatten()
    }

    /// Returns the connection state between `node` and each other node.
    pub(crate) fn peers(&self, node: NodeId) -> Vec<(NodeId, PeerState)> {
        let topology = self.topology.lock();
        let others = topology.nodes.keys().filter(|other| **other != node);
        others.map(|other| (*other, topology.state(node, *other))).collect()
    }

    /// Takes a transport that is closing out of the network, unless another has replaced it.
    fn leave(&self, node: &Node) {
        self.change(|topology| {
            if let Some(present) = topology.nodes.get_mut(&node.id)
                && present.as_ref().is_some_and(|present| std::ptr::eq(&raw const **present, node))
            {
                *present = None;
                topology.hint_death(node.id);
            }
        });
    }

    /// Applies a network change, then updates all wires and nodes to match.
    fn change(&self, change: impl FnOnce(&mut Topology)) {
        let mut topology = self.topology.lock();
        change(&mut topology);
        for ((from, to), wire) in &topology.wires {
            wire.set_open(topology.is_open(*from, *to), topology.is_open(*to, *from));
        }
        for node in topology.nodes.values().flatten() {
            let wires = topology.wires.iter().filter(|((_, to), _)| *to == node.id);
            node.attach(wires.map(|((from, _), wire)| (*from, Arc::clone(wire))));
        }
    }
}

impl Topology {
    fn register(&mut self, node: NodeId, network: &Network) {
        if self.nodes.contains_key(&node) {
            return;
        }
        for other in self.nodes.keys() {
            for (from, to) in [(*other, node), (node, *other)] {
                let wire = Wire::new(from, to, &self.faults, network.start, &network.config);
                self.wires.insert((from, to), Arc::new(wire));
            }
        }
        self.nodes.insert(node, None);
        network.version.fetch_add(1, Ordering::Release);
    }

    /// Hints to the nodes that can reach `gone` that it has died, as a closed port would.
    fn hint_death(&self, gone: NodeId) {
        for node in self.nodes.values().flatten() {
            let can_tell =
                self.partition.is_open(node.id, gone) && self.partition.is_open(gone, node.id);
            if let Some(inbound) = node.inbound().filter(|_| can_tell) {
                node.spawn(async move { inbound.peer_gone(gone) });
            }
        }
    }

    /// Returns whether messages from `from` can currently reach `to`.
    fn is_open(&self, from: NodeId, to: NodeId) -> bool {
        let present = |node| self.nodes.get(&node).and_then(Option::as_ref);
        self.partition.is_open(from, to)
            && present(from).is_some()
            && present(to).is_some_and(|node| node.is_listening())
    }

    fn state(&self, node: NodeId, other: NodeId) -> PeerState {
        if self.is_open(node, other) && self.is_open(other, node) {
            return PeerState::Connected;
        }
        let reason = match self.nodes.get(&other) {
            Some(Some(_)) => {
                let cut =
                    !self.partition.is_open(node, other) || !self.partition.is_open(other, node);
                cut.then(|| format!("the link to {other} is cut"))
            }
            _ => Some(format!("{other} is not connected to the hub")),
        };
        PeerState::Connecting { reason }
    }
}
