//! Status messages, from which a peer learns that it lacks heights.

use std::time::Duration;

use quorate_driver_api::Output;
use quorate_replicator::NodeId;
use quorate_replicator::support::Backoff;

use super::peers::Peers;
use crate::engine::send;
use crate::engine::timers::ANNOUNCE;
use crate::engine::view::View;
use crate::message;

/// Idle time after a decision before asking peers whether they have it. While the group is busy,
/// their votes show that.
const ANNOUNCE_AFTER: Duration = Duration::from_millis(200);

/// The intervals between announcements of the last height.
const INTERVALS: Backoff = Backoff::new(ANNOUNCE_AFTER, Duration::from_secs(5));

/// How often a non-validator polls the validators for their height.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Grace period for in-flight messages about a height that was just decided. A later message shows
/// that its sender missed the decision.
const LATE_AFTER: Duration = Duration::from_millis(100);

/// Minimum interval between status messages to a lagging peer.
pub(super) const STATUS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Repeats the last height, with backoff, while a peer may lack it.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// How often the last height has been announced.
    announcements: u32,
}

impl Announcer {
    /// Resets the backoff for a new last height.
    pub(super) fn restart(&mut self, view: &View, out: &mut Output) {
        self.announcements = 0;
        if !view.others().is_empty() {
            out.timers.push((ANNOUNCE, Some(ANNOUNCE_AFTER)));
        }
    }

    /// Announces the last height to peers that may lack it, and asks for their heights.
    pub(super) fn announce(&mut self, peers: &Peers, view: &View, out: &mut Output) {
        if !view.knows(view.node) {
            // Validators do not notify non-validators, so this node polls.
            out.timers.push((ANNOUNCE, Some(POLL_INTERVAL)));
            return send_status(view.others(), true, view, out);
        }
        let may_lack = |node: &NodeId| {
            peers.get(*node).is_none_or(|peer| {
                !peer.is_down && peer.height.is_none_or(|height| height < view.mark.height)
            })
        };
        let to: Vec<_> = view.others().into_iter().filter(may_lack).collect();
        if to.is_empty() {
            return;
        }
        self.announcements = self.announcements.saturating_add(1);
        out.timers.push((ANNOUNCE, Some(INTERVALS.after(self.announcements))));
        send_status(to, true, view, out);
    }
}

/// Sends this node's height to a peer whose message about `height` shows that it lags.
pub(super) fn notify_lagging(
    node: NodeId,
    height: u64,
    peers: &mut Peers,
    view: &View,
    out: &mut Output,
) {
    let is_recent = height == view.mark.height && view.now < view.decided_at + LATE_AFTER;
    let peer = peers.entry(node);
    if is_recent || peer.notified_at.is_some_and(|at| view.now < at + STATUS_INTERVAL_MIN) {
        return;
    }
    peer.notified_at = Some(view.now);
    send_status(vec![node], false, view, out);
}

/// Sends this node's height. If `asks` is set, the receivers reply with their own.
pub(super) fn send_status(to: Vec<NodeId>, asks: bool, view: &View, out: &mut Output) {
    send::urgent(to, message::status(&view.chain, view.mark.height, asks), out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::{first_of_four, nodes};

    #[test]
    fn announcements_back_off_and_skip_peers_that_are_current_or_down() {
        let (view, mut out) = (first_of_four(), Output::default());
        let (mut announcer, mut peers) = (Announcer::default(), Peers::default());
        peers.entry(NodeId::new(2)).height = Some(view.mark.height);
        peers.entry(NodeId::new(3)).is_down = true;
        announcer.announce(&peers, &view, &mut out);
        announcer.announce(&peers, &view, &mut out);
        announcer.restart(&view, &mut out);
        assert_eq!(out.sends[0].to, nodes([4]));
        assert_eq!(out.timers, [2, 4, 1].map(|factor| (ANNOUNCE, Some(ANNOUNCE_AFTER * factor))));
    }
}
