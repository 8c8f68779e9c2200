//! The end of a run: healing all faults and checking liveness.

use super::World;
use super::node::Reading;
use crate::engine::factory::EngineFactory;

impl<F: EngineFactory> World<'_, F> {
    /// Ends all faults, and waits for all pending batches, reads and admin requests to complete.
    pub(in crate::engine) fn finish(&mut self) {
        self.lossy(0.0, 0.0);
        self.isolated.clear();
        self.cuts.clear();
        for node in 0..self.nodes() {
            self.stall_disk(node, false);
            if self.shells[node].lost.is_none() {
                self.start(node);
            }
        }
        let deadline = self.now + self.factory.patience();
        self.run_until(deadline, Self::is_finished);
        if !self.is_finished() {
            self.report_unfinished();
        }
    }

    fn is_finished(&self) -> bool {
        let last_delivered = self.last_delivered();
        let settled = |node: usize| {
            let applied = self.nodes[node].running.as_ref().map(|running| running.applied.index);
            applied == Some(last_delivered)
                && self.shells[node].placed.is_empty()
                && !self.shells[node].is_state_lost
        };
        self.payloads.iter().all(|offered| offered.done || !self.serves(offered.home))
            && self.reads.iter().all(|read| read.stage == Reading::Over || !self.serves(read.node))
            && self.admin_requests.values().all(|request| !self.is_owed(request))
            && (0..self.nodes.len()).all(|node| !self.serves(node) || settled(node))
    }

    fn report_unfinished(&self) -> ! {
        let patience = self.factory.patience();
        for (number, node) in self.nodes.iter().enumerate() {
            let Some(running) = node.running.as_ref().filter(|_| self.serves(number)) else {
                continue;
            };
            if self.shells[number].is_state_lost {
                self.violation(
                    number,
                    format_args!(
                        "a requested snapshot is installed, but none is after {patience:?}"
                    ),
                );
            }
            if let Some((index, tag)) = self.shells[number].placed.keys().next() {
                self.violation(
                    number,
                    format_args!(
                        "R9: a proposal is delivered, released or overtaken, but the one at index \
                         {index} {tag:?} is still pending after {patience:?}"
                    ),
                );
            }
            if running.applied.index < self.last_delivered() {
                self.violation(
                    number,
                    format_args!(
                        "every decided entry is delivered at every node, but after {patience:?} \
                         this node has applied {} of {}; {} deliveries are waiting for a log write",
                        running.applied.index,
                        self.last_delivered(),
                        running.deliveries.len()
                    ),
                );
            }
        }
        for (number, offered) in self.payloads.iter().enumerate() {
            if !offered.done && self.serves(offered.home) {
                self.violation(
                    offered.home,
                    format_args!(
                        "an offered batch is decided when nothing fails, but batch {number} is \
                         still pending after {patience:?}"
                    ),
                );
            }
        }
        for read in &self.reads {
            if read.stage != Reading::Over && self.serves(read.node) {
                self.violation(
                    read.node,
                    format_args!(
                        "a read is answered when nothing fails, but one is still pending after \
                         {patience:?}"
                    ),
                );
            }
        }
        for request in self.admin_requests.values() {
            if self.is_owed(request) {
                self.violation(
                    request.node,
                    format_args!(
                        "an admin request is answered once, but one is still pending after \
                         {patience:?}: {:?}",
                        request.admin
                    ),
                );
            }
        }
        unreachable!("an unfinished group fails one of the checks above");
    }
}
