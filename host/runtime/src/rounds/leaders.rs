//! Moves the leadership of all groups to the first group's leader, where clients send their calls.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_replicator::NodeId;

/// How long a transfer waits after an election in the group itself or in the first group.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The pause after an attempt. A transfer that fails blocks its group for an election timeout.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The most transfers that begin at one tick.
const TRANSFERS_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct Leaders {
    node: NodeId,
    /// The leader of the first group, and since when.
    first: Option<(NodeId, Duration)>,
    /// The other groups that this node leads, each with the time of its next attempt.
    led: BTreeMap<usize, Duration>,
    /// The entries of `led`, ordered by the time of the next attempt.
    attempts: BTreeSet<(Duration, usize)>,
}

impl Leaders {
    pub(crate) const fn new(node: NodeId) -> Self {
        Self { node, first: None, led: BTreeMap::new(), attempts: BTreeSet::new() }
    }

    pub(crate) fn changed(&mut self, now: Duration, group: usize, leader: Option<NodeId>) {
        match group {
            0 => self.first = leader.map(|leader| (leader, now)),
            _ => self.plan(group, (leader == Some(self.node)).then_some(now + SETTLE_TIME)),
        }
    }

    /// Returns the groups to transfer now, each with its new leader.
    pub(crate) fn take_due(&mut self, now: Duration) -> Vec<(usize, NodeId)> {
        let is_target =
            |(to, since): &(_, Duration)| *to != self.node && *since + SETTLE_TIME <= now;
        let Some((to, _)) = self.first.filter(is_target) else { return Vec::new() };
        let due = self.attempts.range(..=(now, usize::MAX)).take(TRANSFERS_MAX);
        let due: Vec<_> = due.map(|(_, group)| (*group, to)).collect();
        due.iter().for_each(|(group, _)| self.plan(*group, Some(now + RETRY_AFTER)));
        due
    }

    fn plan(&mut self, group: usize, at: Option<Duration>) {
        if let Some(before) = self.led.remove(&group) {
            self.attempts.remove(&(before, group));
        }
        self.led.extend(at.map(|at| (group, at)));
        self.attempts.extend(at.map(|at| (at, group)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn led_groups_follow_the_first_once_it_has_settled() {
        let ([own, other], at) = ([1, 2].map(NodeId::new), Duration::from_secs);
        let mut leaders = Leaders::new(own);
        [0, 1, 2].into_iter().for_each(|group| leaders.changed(at(0), group, Some(own)));
        assert_eq!(leaders.take_due(at(5)), []);
        leaders.changed(at(5), 0, Some(other));
        assert_eq!(leaders.take_due(at(5)), []);
        assert_eq!(leaders.take_due(at(6)), [(1, other), (2, other)]);
        leaders.changed(at(6), 1, Some(other));
        assert_eq!(leaders.take_due(at(15)), []);
        assert_eq!(leaders.take_due(at(16)), [(2, other)]);
    }
}
