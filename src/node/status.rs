//! What a node reports about itself: status, metrics and events.

use quorate_replicator::{EventStream, GroupId, Metrics, Status};

use super::Node;
use crate::LeadershipWatch;

impl<S: ?Sized> Node<S> {
    /// Returns the current status of the node, with its [problems](Status::problems).
    pub fn status(&self) -> Status {
        let mut status = self.replicator.status();
        status.has_operators = Some(!self.operators.is_empty());
        status.problems = self.problems.find(&status);
        #[cfg(feature = "quic")]
        {
            status.health = self.life.cycle.health(status.health);
        }
        if let Some(cause) = self.problems.reports.fault.get() {
            status.health = crate::Health::Faulted { cause: cause.clone() };
        }
        status
    }

    /// Returns the latencies, queue lengths and counters of the node.
    pub fn metrics(&self) -> Metrics {
        let mut metrics = self.replicator.metrics();
        metrics.backups = self.problems.reports.backups();
        metrics
    }

    /// Returns the events of the node from now on.
    ///
    /// Call this before [`status`](Self::status), or a change between the two calls is missed.
    pub fn events(&self) -> EventStream {
        self.replicator.events()
    }

    /// Watches the leadership of `group`. Returns `None` if the node has no such group.
    pub fn watch_leadership(&self, group: GroupId) -> Option<LeadershipWatch> {
        LeadershipWatch::new(&self.replicator, group)
    }
}
