//! Tracks the validators that seem to have died, and shortens the wait for their proposals.
//!
//! Only the wait of round 0 is shortened, and safety never depends on it. A hint lasts until the
//! validator's next message. After a false one, this node ignores hints for a while, because each
//! can cost a round.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::NodeId;

/// How long an absent proposer has to show that it runs.
pub(super) const ABSENT_PROPOSER_WAIT: Duration = Duration::from_millis(5);

/// A hint counts as false if the validator is heard this soon after it.
const FALSE_WITHIN: Duration = Duration::from_secs(1);

/// How long hints are ignored after a false one. The time doubles with each further one.
const DISTRUST_MIN: Duration = Duration::from_secs(10);
const DISTRUST_MAX: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Default)]
pub(super) struct Absent {
    /// When each open hint arrived.
    hinted_at: BTreeMap<NodeId, Now>,
    distrust: Duration,
    distrusted_until: Now,
}

impl Absent {
    pub(super) fn on_hint(&mut self, node: NodeId, now: Now) {
        if now >= self.distrusted_until {
            self.hinted_at.insert(node, now);
        }
    }

    pub(super) fn on_message(&mut self, from: NodeId, now: Now) {
        if self.hinted_at.remove(&from).is_some_and(|at| now < at + FALSE_WITHIN) {
            let is_forgiven = now >= self.distrusted_until + DISTRUST_MAX;
            let doubled = if is_forgiven { Duration::ZERO } else { 2 * self.distrust };
            self.distrust = doubled.clamp(DISTRUST_MIN, DISTRUST_MAX);
            self.distrusted_until = now + self.distrust;
        }
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.hinted_at.contains_key(&node)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hinted_at.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::{Engine as _, Input, TimerId};

    use super::*;
    use crate::engine::testing::Voter;
    use crate::tendermint::propose_timer;

    #[test]
    fn each_false_hint_doubles_the_distrust() {
        let (mut absent, node, at) = (Absent::default(), NodeId::new(2), Duration::from_secs);
        let hints = [(0, true), (9, false), (10, true), (29, false), (30, true), (69, false)];
        for (now, is_believed) in hints {
            absent.on_hint(node, at(now));
            assert_eq!(absent.contains(node), is_believed, "at {now} s");
            absent.on_message(node, at(now));
            assert!(absent.is_empty());
        }
        absent.on_hint(node, at(70));
        absent.on_message(node, at(72));
        absent.on_hint(node, at(73));
        assert!(absent.contains(node), "a restart does not make a hint false");
    }

    #[test]
    fn only_a_hint_about_the_first_proposer_shortens_its_wait() {
        for (hinted, shortened) in [(1, 1), (2, 0)] {
            let mut voter = Voter::new();
            voter.engine.peer_gone(Now::ZERO, NodeId::new(hinted), &mut voter.out);
            voter.step(Input::Waiting);
            voter.step(Input::Waiting);
            let short = (TimerId(propose_timer(0)), Some(ABSENT_PROPOSER_WAIT));
            assert_eq!(voter.out.timers.iter().filter(|it| **it == short).count(), shortened);
        }
    }
}
