//! The traits that create and control the clusters under test.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use quorate_replicator::{Backend, StateMachine};

/// Creates a state machine. Called for each node and group, and again on every restart.
pub type MachineMaker = Arc<dyn Fn() -> Box<dyn StateMachine> + Send + Sync>;

/// Creates the clusters under test.
#[async_trait]
pub trait ReplicatorFactory: fmt::Debug + Send + Sync {
    /// Returns the number of nodes in a cluster. A single-node driver must return 1.
    fn nodes(&self) -> usize {
        3
    }

    /// Opens an empty cluster of `nodes` nodes, independent of all earlier clusters.
    async fn open(&self, nodes: usize, machine: MachineMaker) -> Box<dyn Cluster>;
}

/// A running cluster, with hooks for injecting faults.
#[async_trait]
pub trait Cluster: fmt::Debug + Send + Sync {
    /// Returns the current nodes. A restart replaces the handle of the restarted node.
    fn nodes(&self) -> Vec<Arc<dyn Backend>>;

    /// Closes or kills a node, and reopens it on the same data. Returns `false` if the cluster does
    /// not persist data, which skips the restart cases.
    async fn restart(&self, node: usize) -> bool;

    /// Prevents proposals at `node` from being decided, or allows them again. Returns `false` if
    /// this is unsupported, which skips the cases that need a stalled node.
    async fn stall(&self, node: usize, stalled: bool) -> bool;

    /// Closes all nodes.
    async fn close(&self);
}
