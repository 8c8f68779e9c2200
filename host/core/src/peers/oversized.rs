//! The report of an engine message that is too large for any transport.
//!
//! The group keeps running, because a peer may have provoked the message.

use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::{GroupStatus, NodeId, PeerStatus};

/// How long the status shows a dropped message. An engine that still needs it retries sooner.
const SHOWN_FOR: Duration = Duration::from_secs(30);

/// The last message that the core has dropped.
#[derive(Debug)]
pub(crate) struct Oversized {
    to: Vec<NodeId>,
    bytes: usize,
    pub(crate) until: Now,
    /// Whether this drop has been logged, or an earlier one that the status was still showing.
    pub(crate) is_logged: bool,
}

impl Oversized {
    #[cold]
    pub(crate) fn record(last: &mut Option<Box<Self>>, now: Now, to: Vec<NodeId>, bytes: usize) {
        let is_logged = last.as_ref().is_some_and(|last| last.is_logged);
        *last = Some(Box::new(Self { to, bytes, until: now + SHOWN_FOR, is_logged }));
    }

    pub(crate) fn describe(&self, driver: &str) -> String {
        let to: Vec<_> = self.to.iter().map(NodeId::to_string).collect();
        format!(
            "a message of {} bytes to {} was dropped, because the limit is {MESSAGE_BYTES_MAX}; \
             driver {driver} must split its messages",
            self.bytes,
            to.join(", ")
        )
    }

    /// Reports the dropped message in the status of each recipient. The node also stops being
    /// ready, unless members may be Byzantine: a malicious node could otherwise provoke such
    /// messages to drive clients away from all other nodes.
    #[cold]
    pub(crate) fn show(&self, driver: &str, may_members_lie: bool, status: &mut GroupStatus) {
        let problem = self.describe(driver);
        for node in &self.to {
            if status.peers.iter().all(|peer| peer.node != *node) {
                status.peers.push(PeerStatus::new(*node));
            }
        }
        for peer in status.peers.iter_mut().filter(|peer| self.to.contains(&peer.node)) {
            peer.note += if peer.note.is_empty() { "" } else { "; " };
            peer.note += &problem;
        }
        if !may_members_lie {
            status.reason.get_or_insert(problem);
        }
    }
}
