//! Applying decided batches and snapshots on a node.

use std::time::Duration;

use quorate_driver_api::{Deliver, Input, Verdict};
use quorate_storage::{Body, Entry, Index, Tag};

use super::World;
use super::node::Event;
use crate::engine::factory::EngineFactory;

impl<F: EngineFactory> World<'_, F> {
    /// Schedules the next delivery to be applied, once its write is durable.
    pub(super) fn apply_next(&mut self, node: usize) {
        if self.nodes[node].can_apply() && !self.shells[node].applying {
            self.shells[node].applying = true;
            let generation = self.shells[node].generation;
            let after = self.draw(Duration::from_millis(1));
            self.schedule(after, Event::Apply { node, generation });
        }
    }

    pub(super) fn apply(&mut self, node: usize) {
        self.shells[node].applying = false;
        let (what, applied) = self.nodes[node].apply().expect("a delivery is ready");
        match what {
            Deliver::Batch { entry, .. } => {
                self.check_batch(node, &entry);
                self.batch_done(node, &entry);
            }
            Deliver::Install { index, .. } => {
                self.shells[node].is_state_lost = false;
                self.shells[node].settle_up_to(index).for_each(|it| self.offer_again(it));
                self.holds_up_to(node, index);
            }
        }
        self.step(node, applied);
    }

    /// Answers the engine's validation requests for candidates with all predecessors applied (R10).
    pub(super) fn check(&mut self, node: usize) {
        for (ticket, entry) in self.nodes[node].take_checks() {
            let verdict = if entry.is_some() { Verdict::Valid } else { Verdict::Invalid };
            self.step(node, Input::Checked { ticket, verdict });
        }
    }

    /// Checks agreement, validity and durability of a batch when it is delivered.
    fn check_batch(&mut self, node: usize, entry: &Entry) {
        let Entry { index, tag, body, .. } = entry;
        let agreed = self.agreed.entry(*index).or_insert_with(|| (*tag, body.clone()));
        if (&agreed.0, &agreed.1) != (tag, body) {
            let first = agreed.0;
            self.violation(
                node,
                format_args!(
                    "the same (tag, batch) is delivered at an index at all nodes and across \
                     restarts, but index {index} is now {tag:?} {body:?}, previously {first:?}"
                ),
            );
        }
        let invented = matches!(body, Body::Frames(_))
            && !self.payloads.iter().any(|offered| offered.body == *body);
        if invented {
            self.violation(
                node,
                format_args!(
                    "only batches that were offered are delivered, but index {index} holds {body:?}"
                ),
            );
        }
        if let Some((holders, all)) = self.minority_holding(*index, *tag) {
            self.violation(
                node,
                format_args!(
                    "R3: a batch is delivered when it is durable on a majority, but index {index} \
                     is on {holders} of {all}"
                ),
            );
        }
    }

    /// Returns how many nodes have stored an entry, and of how many, unless they are a majority.
    pub(super) fn minority_holding(&self, index: Index, tag: Tag) -> Option<(usize, usize)> {
        let founders = &self.nodes[..self.members.len()];
        let holders = founders.iter().filter(|other| other.log.holds(index, tag)).count();
        let all = founders.len();
        // Skip the check after a membership change, when only the engines know the majority, and
        // after a disk loss, which destroys replicas.
        let known = self.agreed_members.len() < 2 && !self.disks_lost;
        (holders <= all / 2 && known).then_some((holders, all))
    }

    /// Settles the proposals whose outcome this delivery determines.
    pub(super) fn batch_done(&mut self, node: usize, entry: &Entry) {
        for offered in &mut self.payloads {
            let here = offered.home == node && offered.body == entry.body;
            if here && matches!(entry.body, Body::Frames(_)) {
                offered.done = true;
                offered.idle_since = None;
            }
        }
        for payload in self.shells[node].settle_up_to(entry.index) {
            // Do not offer a delivered batch again: the node that forwarded it will deliver it too.
            if self.payloads[payload].body != entry.body {
                self.offer_again(payload);
            }
        }
    }

    /// Marks the batches covered by a snapshot as done, because this node will not deliver them.
    pub(super) fn holds_up_to(&mut self, node: usize, index: Index) {
        for offered in self.payloads.iter_mut().filter(|offered| offered.home == node) {
            if self.agreed.range(..=index).any(|(_, (_, body))| *body == offered.body) {
                offered.done = true;
                offered.idle_since = None;
            }
        }
    }
}
