//! Checks on an engine's writes, sends and deliveries.

use quorate_engine::engine::{Deliver, Delivery, LogWrite, Outgoing};
use quorate_storage::{Body, Entry, Index, Record};

use super::World;
use crate::engine::factory::EngineFactory;

impl<F: EngineFactory> World<'_, F> {
    pub(super) fn written(&mut self, node: usize, write: LogWrite) {
        let at = &mut self.nodes[node];
        let running = at.running.as_mut().expect("the node is running");
        let before = running.written;
        running.written = write.seq;
        let trim_below = running.trim_below;
        let staged = |index: &Index| at.staged.contains_key(index);
        let clause = match &write.record {
            _ if write.seq != before + 1 => Some(format!(
                "R1: write sequence numbers increase by one, but {} follows {before}",
                write.seq
            )),
            Record::Trim { below } if *below > trim_below => Some(format!(
                "R6: an engine trims only what a checkpoint allows (below {trim_below}), but it \
                 trimmed below {below}"
            )),
            Record::Reset { index } if !staged(index) => Some(format!(
                "R5: a reset follows a staged snapshot, but none at {index} is staged"
            )),
            _ => None,
        };
        if let Some(clause) = clause {
            self.violation(node, clause);
        }
        self.nodes[node].log.write(write);
    }

    pub(super) fn sent(&mut self, node: usize, send: Outgoing) {
        let running = self.nodes[node].running.as_mut().expect("the node is running");
        let written = running.written;
        if send.after > written {
            self.violation(
                node,
                format_args!(
                    "R2: a send waits for an existing write, but this one waits for {} and the \
                     last write is {written}",
                    send.after
                ),
            );
        }
        running.sends.push(send);
    }

    pub(super) fn delivery(&mut self, node: usize, delivery: Delivery) {
        let running = self.nodes[node].running.as_mut().expect("the node is running");
        let (written, last) = (running.written, running.last_emitted);
        if delivery.after > written {
            self.violation(
                node,
                format_args!(
                    "R2: a delivery waits for an existing write, but this one waits for {} and \
                     the last write is {written}",
                    delivery.after
                ),
            );
        }
        match &delivery.what {
            Deliver::Batch { entry, .. } => {
                running.last_emitted = entry.index;
                if entry.index != last + 1 {
                    self.violation(
                        node,
                        format_args!(
                            "R2: deliveries are in index order, without gaps, but {} follows \
                             {last}",
                            entry.index
                        ),
                    );
                }
            }
            Deliver::Install { index, .. } => {
                running.last_emitted = *index;
                let staged = self.nodes[node].staged.contains_key(index);
                if *index <= last || !staged {
                    self.violation(
                        node,
                        format_args!(
                            "R5: an install needs a staged snapshot after index {last}; got index \
                             {index}"
                        ),
                    );
                }
            }
        }
        let running = self.nodes[node].running.as_mut().expect("the node is running");
        running.deliveries.push_back(delivery);
    }

    /// Checks agreement, validity and durability of a batch when it is delivered.
    pub(super) fn check_batch(&mut self, node: usize, entry: &Entry) {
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
        let founders = &self.nodes[..self.members.len()];
        let holders = founders.iter().filter(|other| other.log.holds(*index, *tag)).count();
        let all = founders.len();
        // Skip the check after a membership change, when only the engines know the majority, and
        // after a disk loss, which destroys replicas.
        let known = self.agreed_members.len() < 2 && !self.disks_lost;
        if holders <= all / 2 && known {
            self.violation(
                node,
                format_args!(
                    "R3: a batch is delivered when it is durable on a majority, but index {index} \
                     is on {holders} of {all}"
                ),
            );
        }
    }
}
