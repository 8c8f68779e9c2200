//! Passes news about a peer to the busy groups at once, and to the idle ones in slices.
//!
//! The loss of a node can start an election in every group. Notifying a few idle groups at a time
//! keeps thousands of elections from delaying the busy groups, and from making each other time out.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_replicator::NodeId;

/// This many idle groups get a report at a time, with this pause between the slices.
const SLICE_GROUPS: usize = 64;
const SLICE_PAUSE: Duration = Duration::from_millis(20);

/// News about a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Report {
    /// The peer is heard again, or has gone silent.
    Alive(bool),
    /// The transport hints that the peer has died.
    Gone,
    /// The peer has been silent for much longer than usual, which is a weaker hint.
    Overdue,
}

/// The reports that some groups still lack.
#[derive(Debug, Default)]
pub(crate) struct PeerReports {
    /// Each report with the groups that still lack it, in reverse order of delivery. The key is the
    /// peer, and whether the report is a hint.
    pending: BTreeMap<(NodeId, bool), (Report, Vec<usize>)>,
    next_at: Duration,
}

impl PeerReports {
    /// Queues a report for the `idle` groups, in place of an older one of its kind.
    pub(crate) fn add(&mut self, node: NodeId, report: Report, mut idle: Vec<usize>) {
        idle.reverse();
        self.pending.insert((node, !matches!(report, Report::Alive(_))), (report, idle));
        self.next_at = Duration::ZERO;
    }

    /// Withdraws the hint about a peer that has been heard.
    #[inline]
    pub(crate) fn heard(&mut self, node: NodeId) {
        self.pending.remove(&(node, true));
    }

    /// Removes and returns the reports that are due, each with its group.
    pub(crate) fn take(&mut self, now: Duration) -> Vec<(usize, NodeId, Report)> {
        let mut due = Vec::new();
        if self.wake_at().is_some_and(|at| at <= now) {
            self.next_at = now + SLICE_PAUSE;
            self.pending.retain(|(node, _), (report, groups)| {
                let slice = groups.drain(groups.len().saturating_sub(SLICE_GROUPS)..);
                due.extend(slice.rev().map(|group| (group, *node, *report)));
                !groups.is_empty()
            });
        }
        due
    }

    #[inline]
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        (!self.pending.is_empty()).then_some(self.next_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hearing_a_peer_ends_its_hint_but_not_its_other_report() {
        let (mut reports, node) = (PeerReports::default(), NodeId::new(2));
        for report in [Report::Alive(false), Report::Alive(true), Report::Gone] {
            reports.add(node, report, (0..SLICE_GROUPS + 1).collect());
        }
        assert_eq!(reports.take(Duration::ZERO).len(), 2 * SLICE_GROUPS);
        assert_eq!(reports.take(SLICE_PAUSE / 2), []);
        reports.heard(node);
        assert_eq!(reports.take(SLICE_PAUSE), [(SLICE_GROUPS, node, Report::Alive(true))]);
        assert_eq!(reports.wake_at(), None);
    }
}
