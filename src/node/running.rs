//! Runs an open node: readiness, clients, checkpoints, and the shutdown.

#[cfg(feature = "quic")]
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "quic")]
use quorate_client::Service;
use quorate_replicator::{AdminError, CloseError, Durability, ErrorKind, ReadError};

use super::{Node, wait_for_replay};
#[cfg(feature = "quic")]
use crate::NodeError;
use crate::close::CloseReport;

impl<S: ?Sized> Node<S> {
    /// Waits until the node has applied all frames that were accepted before it was opened.
    ///
    /// [`open`](Node::open) already waits for this, except after
    /// [`no_wait`](crate::NodeBuilder::no_wait). A node with a full disk counts as ready: it serves
    /// reads, and refuses proposals with an explanation.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use quorate::{Config, Health, NodeBuilder};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let node = NodeBuilder::new(Config::in_memory()).no_wait().open().await?;
    /// node.ready(Duration::from_secs(10)).await?;
    /// assert_eq!(node.status().health, Health::Ready);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Timeout`] if the node is not ready in time. Any other error explains
    /// why the node cannot serve.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: waiting has no side effects.
    pub async fn ready(&self, within: Duration) -> Result<(), ReadError> {
        #[cfg(feature = "quic")]
        let deadline = self.shared.clock.now().saturating_add(within);
        wait_for_replay(&self.shared.backend, &*self.shared.clock, within).await?;
        #[cfg(feature = "quic")]
        self.shared.life.settle(deadline.saturating_sub(self.shared.clock.now())).await;
        self.upgrade_types_if_alone().await;
        Ok(())
    }

    /// Starts serving clients on the address that peers connect to.
    ///
    /// The node refuses clients before this call, and again once it is closed or dropped. A node
    /// without a transport has no such address, and the call does nothing.
    ///
    /// A node with a database or a custom `StateMachine` refuses requests for keys, locks and
    /// events. A custom machine has no access rules unless it wraps the built-in store. Without
    /// them, `cluster.admin` decides which clients the node serves.
    ///
    /// # Errors
    ///
    /// Fails if the node has a transport other than `quic` or `tcp`.
    #[cfg(feature = "quic")]
    pub fn serve_clients(&self) -> Result<(), NodeError> {
        if self.shared.transport.is_none() {
            return Ok(());
        }
        let backend = Arc::clone(&self.shared.backend);
        let administrators = &self.shared.problems.administrators;
        // The built-in store enforces its own access rules. Without it, use `cluster.admin`, if
        // set.
        let service = match (&self.shared.problems.shards, administrators.rules.clone()) {
            (Some(shards), _) => {
                Service::new(backend, shards).access_staleness_max(self.shared.access_staleness_max)
            }
            (None, Some(rules)) => Service::for_custom_machine(backend).default_rules(rules),
            (None, None) => Service::for_custom_machine(backend),
        };
        let network = self.shared.network()?;
        // From now on any client can connect, so the status warns if access is unrestricted.
        administrators.note_client(None);
        let service = service
            .queries(self.shared.database.as_ref().map(|link| Arc::clone(&link.queries)))
            .problems(Arc::clone(&self.shared.problems) as _)
            .addresses(&network)
            .operators(self.shared.operators.clone())
            .life_cycle(self.shared.life.cycle.clone());
        network.serve_clients(Arc::new(service));
        Ok(())
    }

    /// Waits until durable checkpoints cover everything that this node has applied so far.
    ///
    /// A restart then replays none of these frames, which `docs/changes.md` relies on. Call
    /// [`ready`](Self::ready) first to include the writes that other nodes have acknowledged.
    ///
    /// Nodes make checkpoints by themselves, so do not call this periodically. Under driver
    /// `quorum`, validators attest a snapshot only if their checkpoints have the same index. A
    /// lagging validator may therefore have to wait for the next regular checkpoint.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use quorate::{Config, Node};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let directory = tempfile::tempdir()?;
    /// let node = Node::open(Config::in_dir(directory.path())).await?;
    /// # let users = quorate::ShardKey::new("acme", "users")?;
    /// let put = node.kv().put(&users, b"7", b"Ada", Default::default()).await?;
    /// node.checkpoint(Duration::from_secs(60)).await?;
    /// assert!(node.status().groups[0].checkpoint >= put.position.index);
    /// # node.close().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The durability is `memory`, the node has stopped, or a checkpoint is not durable in time.
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves it unknown which groups make a checkpoint.
    pub async fn checkpoint(&self, within: Duration) -> Result<(), crate::Error> {
        self.shared.backend.admin().checkpoint(within).await.map_err(|error| match error {
            // No retry can succeed.
            AdminError::Refused { .. }
                if self.shared.backend.status().durability == Durability::Memory =>
            {
                crate::Error::new(ErrorKind::Invalid, error)
            }
            error => error.into(),
        })
    }

    /// Shuts the node down and releases its data directory. It may be called again.
    ///
    /// The node first closes its locks, and transfers the groups that it leads to other voters,
    /// within two seconds. With types, or alone with a database, it then waits up to a minute for a
    /// [checkpoint](Self::checkpoint). A member stops waiting sooner if it reaches no quorum, or
    /// its disk is full. Finally, the node waits for a running call of the state machine, and up to
    /// a second for checkpoints that are in progress or cheap.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let users = quorate::ShardKey::new("acme", "users")?;
    /// node.close().await?;
    /// let put = node.kv().put(&users, b"7", b"Ada", Default::default()).await;
    /// assert_eq!(put.unwrap_err().kind(), quorate::ErrorKind::Closed);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The node had stopped because of a fault, or the checkpoint of a single node has failed. It
    /// is closed nevertheless.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the node closes without waiting for locks and transfers. Call
    /// again to await the end.
    pub async fn close(&self) -> Result<(), CloseError> {
        self.close_with_report().await.map(drop)
    }

    /// Like [`close`](Self::close), and reports which nodes took over the leadership.
    pub async fn close_with_report(&self) -> Result<CloseReport, CloseError> {
        self.shared.close_with_report().await
    }
}
