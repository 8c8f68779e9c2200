//! What a node reports about itself: status, metrics and events.

use quorate_replicator::{EventStream, GroupId, Metrics, Status};

use super::Node;
use crate::leadership::LeadershipWatch;

impl<S: ?Sized> Node<S> {
    /// Returns the current status of the node, with its [problems](Status::problems).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let status = node.status();
    /// assert_eq!(status.health, quorate::Health::Ready);
    /// assert_eq!(status.groups[0].leader, Some(status.node));
    /// # Ok(()) }
    /// ```
    pub fn status(&self) -> Status {
        self.replicator.status()
    }

    /// Returns the latencies, queue lengths and counters of the node.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let users = quorate::ShardKey::new("acme", "users")?;
    /// let before = node.metrics().groups[0].frames;
    /// node.kv().put(&users, b"7", b"Ada", Default::default()).await?;
    /// assert!(node.metrics().groups[0].frames > before);
    /// # Ok(()) }
    /// ```
    pub fn metrics(&self) -> Metrics {
        let mut metrics = self.shared.backend.admin().metrics();
        metrics.backups = self.shared.problems.reports.backups();
        // Add the expiry of each TLS certificate that the HTTP or etcd port has reported.
        let ports = self.shared.problems.reports.port_certificates().clone();
        metrics.port_certificates = ports.into_iter().map(|(key, (end, _))| (key, end)).collect();
        metrics.opened_at = Some(self.shared.opened_at);
        metrics
    }

    /// Returns the events of the node from now on.
    ///
    /// Call this before [`status`](Self::status), or a change between the two calls is missed.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use futures_util::StreamExt;
    /// use quorate::{Config, Event, Node};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let directory = tempfile::tempdir()?;
    /// let node = Node::open(Config::in_dir(directory.path())).await?;
    /// # let users = quorate::ShardKey::new("acme", "users")?;
    /// let mut events = node.events();
    /// let put = node.kv().put(&users, b"7", b"Ada", Default::default()).await?;
    /// node.checkpoint(Duration::from_secs(60)).await?;
    /// let checkpoint = loop {
    ///     if let Event::Checkpoint { index, .. } = events.next().await.unwrap() {
    ///         break index;
    ///     }
    /// };
    /// assert!(checkpoint >= put.position.index);
    /// # node.close().await?;
    /// # Ok(()) }
    /// ```
    pub fn events(&self) -> EventStream {
        self.shared.backend.admin().events()
    }

    /// Watches the leadership of `group`. Returns `None` if the node has no such group.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let mut leadership = node.watch_leadership(quorate::GroupId::new(0)).unwrap();
    /// assert!(leadership.next().await.unwrap().is_leader);
    /// node.close().await?;
    /// assert!(!leadership.next().await.unwrap().is_leader);
    /// # Ok(()) }
    /// ```
    pub fn watch_leadership(&self, group: GroupId) -> Option<LeadershipWatch> {
        LeadershipWatch::new(&self.shared.backend, group)
    }
}
