//! Opens a node without a builder.

use quorate_replicator::StateMachine;

use super::{Namespaces, Node};
use crate::{Config, NodeBuilder, NodeError};

impl Node<Namespaces> {
    /// Opens a key-value node with the drivers of [`builtin`](crate::builtin).
    ///
    /// Waits until the node has applied all previously accepted frames and is ready to serve.
    /// [`NodeConfig::open_within`](crate::NodeConfig) limits the wait.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, the driver or transport cannot start, or the node
    /// does not become ready. Nothing is left running.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the startup. The data directory stays locked until the work
    /// already in progress has finished.
    pub async fn open(config: Config) -> Result<Self, NodeError> {
        NodeBuilder::new(config).open().await
    }
}

impl Node<()> {
    /// Opens a node with a custom state machine and the drivers of [`builtin`](crate::builtin).
    ///
    /// Waits until the node has applied all previously accepted frames and is ready to serve.
    /// [`NodeConfig::open_within`](crate::NodeConfig) limits the wait.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, the driver or transport cannot start, or the node
    /// does not become ready. Nothing is left running.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the startup. The data directory stays locked until the work
    /// already in progress has finished.
    pub async fn open_with(config: Config, machine: impl StateMachine) -> Result<Self, NodeError> {
        NodeBuilder::new(config).open_with(machine).await
    }
}
