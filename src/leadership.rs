//! The leadership of a group, as a state that can be watched.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Weak};

use quorate_replicator::{Backend, Event, EventStream, GroupId, NodeId};

use crate::close::is_running;

/// The leadership of a group as one node sees it.
///
/// Two nodes can both consider themselves the leader for a few seconds. For a task that must run
/// on one node, use [`Election::run`](crate::lock::Election::run), which has a fencing token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leadership {
    /// The leader, or the proposer with driver `quorum`. `None` if the node knows of none, or
    /// has lost contact with it or with a quorum.
    pub leader: Option<NodeId>,
    /// Whether the leader is the local node.
    pub is_leader: bool,
    /// The driver's term, which distinguishes two periods of the same leader; 0 without a leader.
    pub term: u64,
}

/// Watches the leadership of one group. It does not keep the node alive.
///
/// ```
/// # async fn watch(node: &quorate::Node) {
/// let mut watch = node.watch_leadership(quorate::GroupId::new(0)).expect("group 0 exists");
/// while let Some(leadership) = watch.next().await {
///     println!("this node leads: {}", leadership.is_leader);
/// }
/// # }
/// ```
pub struct LeadershipWatch {
    node: NodeId,
    backend: Weak<dyn Backend>,
    group: GroupId,
    /// `None` once the node has closed.
    events: Option<EventStream>,
    reported: Option<Leadership>,
}

impl LeadershipWatch {
    pub(crate) fn new(backend: &Arc<dyn Backend>, group: GroupId) -> Option<Self> {
        let status = backend.status();
        status.groups.iter().any(|it| it.group == group).then(|| Self {
            node: status.node,
            backend: Arc::downgrade(backend),
            group,
            events: Some(backend.admin().events()),
            reported: None,
        })
    }

    /// Returns the present leadership. A node that is closed or has stopped knows no leader.
    pub fn current(&self) -> Leadership {
        self.known().unwrap_or_default()
    }

    /// Returns the present leadership at the first call, and then waits until it has changed.
    ///
    /// A slow caller skips to the newest state. When the node closes, the last state has no
    /// leader, and `None` follows.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the next call reports the change.
    pub async fn next(&mut self) -> Option<Leadership> {
        loop {
            let current = self.current();
            if self.reported.replace(current) != Some(current) {
                return Some(current);
            }
            if !wait_for_change(self.events.as_mut()?, self.group).await {
                self.events = None;
            }
        }
    }

    fn known(&self) -> Option<Leadership> {
        let backend = self.backend.upgrade()?;
        let group = backend.group_status(self.group)?;
        let leader = group.leader.filter(|_| is_running(&backend.health()))?;
        Some(Leadership { leader: Some(leader), is_leader: leader == self.node, term: group.term })
    }
}

impl fmt::Debug for LeadershipWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeadershipWatch").field("group", &self.group).finish_non_exhaustive()
    }
}

/// Waits for an event that can affect the leader of `watched`. Returns false if the stream ends.
async fn wait_for_change(events: &mut EventStream, watched: GroupId) -> bool {
    while let Some(event) = poll_fn(|context| events.as_mut().poll_next(context)).await {
        match event {
            Event::Leader { group, .. } | Event::Faulted { group, .. } if group == watched => {
                return true;
            }
            Event::Missed { .. } => return true,
            _ => {}
        }
    }
    false
}
