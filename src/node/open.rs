//! Opens a node without a builder.

use quorate_replicator::StateMachine;

use super::{Namespaces, Node};
use crate::{Config, NodeBuilder, NodeError};

impl Node<Namespaces> {
    /// Opens a key-value node with the drivers of [`builtin`](crate::builtin).
    ///
    /// Waits until the node has applied all previously accepted frames and is ready to serve.
    /// [`NodeConfig::open_within`](crate::config::NodeConfig) limits the wait.
    ///
    /// ```
    /// use quorate::{Config, Health, Node};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// // `Config::in_dir` gives a durable node, and `Config::builder` reads a file.
    /// let node = Node::open(Config::in_memory()).await?;
    /// assert_eq!(node.status().health, Health::Ready);
    /// node.close().await?;
    /// # Ok(()) }
    /// ```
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
    /// [`NodeConfig::open_within`](crate::config::NodeConfig) limits the wait.
    ///
    /// ```
    /// use quorate::{Config, Node, ShardKey, Stateless};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let node = Node::open_with(Config::in_memory(), Stateless).await?;
    /// let frame = node.frame(&ShardKey::new("acme", "audit")?, "any bytes");
    /// assert!(node.propose(&frame).await?.accepted().is_some());
    /// # Ok(()) }
    /// ```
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
