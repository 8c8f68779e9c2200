//! The node of a server, whatever its state machine.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

use quorate::state::TypeStatus;
use quorate::{Node, Shards};

/// The methods that all nodes have.
pub(crate) type AnyNode = Node<dyn Debug + Send + Sync>;

/// A node with namespaces, or with a custom state machine. It checks no right.
#[derive(Clone, Debug)]
pub(crate) struct Served {
    pub(crate) node: Arc<AnyNode>,
    /// The same node, unless it has a custom state machine.
    pub(crate) standard: Option<Arc<Node>>,
}

impl Served {
    pub(crate) fn new<S: Debug + Send + Sync + 'static>(node: Arc<Node<S>>) -> Self {
        let any: Arc<dyn Any + Send + Sync> = Arc::clone(&node) as _;
        Self { node, standard: any.downcast().ok() }
    }

    pub(crate) fn shards(&self) -> Option<&Shards> {
        self.standard.as_deref().map(Node::shards)
    }

    /// Returns the status of each replicated type in each group.
    pub(crate) fn types(&self) -> Vec<TypeStatus> {
        self.shards().map(Shards::types).unwrap_or_default()
    }
}
