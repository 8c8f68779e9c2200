//! The nodes that a client dials: those of its configuration, and those that it learns.
//!
//! A *seed* is a configured address without a node id. A client with seeds learns the members from
//! the node that it reaches. A *link* is the connection to one node.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_replicator::NodeId;

use crate::link::Link;

/// The nodes that a client can dial, with their addresses. Clones share one table.
#[derive(Clone, Debug)]
pub(crate) struct KnownNodes {
    /// Configured addresses without a node id, at which the client asks for the members. Without
    /// seeds, the client ignores the member lists that nodes report.
    pub(crate) seeds: Arc<[String]>,
    nodes: Arc<Mutex<BTreeMap<NodeId, String>>>,
}

impl KnownNodes {
    pub(crate) fn new(nodes: BTreeMap<NodeId, String>, seeds: &[String]) -> Self {
        Self { seeds: seeds.into(), nodes: Arc::new(Mutex::new(nodes)) }
    }

    pub(crate) fn all(&self) -> BTreeMap<NodeId, String> {
        self.nodes.lock().clone()
    }

    pub(crate) fn address(&self, node: NodeId) -> Option<String> {
        self.nodes.lock().get(&node).cloned()
    }

    /// Records the address at which `link` has reached its node.
    pub(crate) fn add(&self, link: &Link) {
        self.nodes.lock().insert(link.node, link.address.clone());
    }

    /// Replaces the known nodes with the members that the node of `link` reports, if the client has
    /// seeds. A node that is not a member reports an empty list, which replaces nothing.
    pub(crate) fn learn(&self, link: &Link) {
        if self.seeds.is_empty() {
            return;
        }
        let (members, mut nodes) = (link.members(), self.nodes.lock());
        if !members.is_empty() {
            *nodes = members;
        } else if !nodes.is_empty() {
            return;
        }
        // Prefer the dialled address to the one that the node reports: it is known to work, even if
        // it leads through a tunnel.
        nodes.insert(link.node, link.address.clone());
    }
}
