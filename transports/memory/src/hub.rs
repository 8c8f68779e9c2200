//! The handle through which tests connect nodes and inject faults.

use std::sync::Arc;

use quorate_replicator::{Channel, NodeId};

use crate::link::{FaultsError, LinkFaults};
use crate::network::Network;
use crate::node::Node;
use crate::{Counters, HubConfig, MemoryTransport, Partition};

/// An in-memory network, shared by the transports [connected](Self::connect) to it. Clones refer to
/// the same network.
///
/// Faults and partitions can be changed at any time. Cutting a link drops its in-flight messages
/// and notifies both ends. A restored link carries only messages sent afterwards. Cutting a link
/// also interrupts bulk transfers. Other faults and delays do not affect them, as with a transport
/// that retransmits lost data.
///
/// On a single-threaded runtime with paused time, the same seed and calls produce the same
/// deliveries in the same order.
#[derive(Clone, Debug)]
pub struct MemoryHub {
    network: Arc<Network>,
}

impl MemoryHub {
    /// Creates a network without faults. Its clock starts now.
    pub fn new(seed: u64) -> Self {
        Self { network: Arc::new(Network::new(HubConfig::seeded(seed))) }
    }

    /// Creates a network from `config`. Its clock starts now.
    ///
    /// # Errors
    ///
    /// The fault settings are invalid.
    pub fn with_config(config: HubConfig) -> Result<Self, FaultsError> {
        config.faults.check()?;
        Ok(Self { network: Arc::new(Network::new(config)) })
    }

    /// Registers nodes before they connect, so that other nodes list them as peers.
    pub fn expect(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.network.register(nodes);
    }

    /// Creates the transport of `node`. An existing transport of that node is closed, as in a
    /// restart.
    ///
    /// # Panics
    ///
    /// If called outside a tokio runtime, which the delivery tasks need.
    pub fn connect(&self, node: NodeId) -> Arc<MemoryTransport> {
        let node = Arc::new(Node::new(node));
        self.network.connect(&node);
        Arc::new(MemoryTransport::new(node, Arc::clone(&self.network)))
    }

    /// Sets the faults of all links, including those of nodes that connect later.
    ///
    /// # Errors
    ///
    /// The fault settings are invalid. Nothing is changed.
    pub fn set_faults(&self, faults: &LinkFaults) -> Result<(), FaultsError> {
        faults.check()?;
        self.network.set_faults(faults);
        Ok(())
    }

    /// Sets the faults of the link from `from` to `to`.
    ///
    /// # Errors
    ///
    /// The fault settings are invalid. Nothing is changed.
    pub fn set_link_faults(
        &self,
        from: NodeId,
        to: NodeId,
        faults: &LinkFaults,
    ) -> Result<(), FaultsError> {
        faults.check()?;
        self.expect([from, to]);
        if let Some(wire) = self.network.wire(from, to) {
            wire.set_faults(faults);
        }
        Ok(())
    }

    /// Cuts both directions between `a` and `b`.
    pub fn cut(&self, a: NodeId, b: NodeId) {
        self.network.change_partition(|partition| partition.cut(a, b));
    }

    /// Cuts only the direction from `from` to `to`. Both ends then report the peer as not
    /// connected, but messages in the other direction still arrive.
    pub fn cut_one_way(&self, from: NodeId, to: NodeId) {
        self.network.change_partition(|partition| partition.cut_one_way(from, to));
    }

    /// Restores the individually cut links between `a` and `b`.
    pub fn restore(&self, a: NodeId, b: NodeId) {
        self.network.change_partition(|partition| partition.restore(a, b));
    }

    /// Partitions the nodes into isolated groups, replacing any earlier groups. Unlisted nodes form
    /// one more group.
    pub fn split(&self, groups: &[&[NodeId]]) {
        self.network.change_partition(|partition| partition.split(groups));
    }

    /// Takes a node off the network without closing its transport.
    pub fn disconnect(&self, node: NodeId) {
        self.network.change_partition(|partition| partition.disconnect(node));
    }

    /// Puts a node back on the network.
    pub fn reconnect(&self, node: NodeId) {
        self.network.change_partition(|partition| partition.reconnect(node));
    }

    /// Undoes all cut links, splits and disconnections. Link faults remain.
    pub fn heal(&self) {
        self.network.change_partition(Partition::heal);
    }

    /// Interrupts the bulk transfers from `from` to `to`, which then resume automatically. Messages
    /// are unaffected.
    pub fn cut_bulk(&self, from: NodeId, to: NodeId) {
        if let Some(wire) = self.network.wire(from, to) {
            wire.interrupt_bulk();
        }
    }

    /// Returns the counters of `channel` on the link from `from` to `to`.
    pub fn counters(&self, from: NodeId, to: NodeId, channel: Channel) -> Counters {
        self.network.wire(from, to).map(|wire| wire.pipe(channel).counters()).unwrap_or_default()
    }

    /// Returns the counters summed over all links.
    pub fn totals(&self) -> Counters {
        let mut totals = Counters::default();
        for wire in self.network.wires() {
            wire.pipes().for_each(|pipe| totals += pipe.counters());
        }
        totals
    }
}
