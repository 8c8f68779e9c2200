//! Replays the log on the model of a service, and keeps the model's state at each index.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_replicator::{Batch, FrameId, Outcomes};
use quorate_shard::{Shards, envelope};

use super::wire;
use crate::coverage::Coverage;
use crate::violation::{Checked, Violation};

/// The first protocol version at which the operations of release a58d63e record more.
const DETAILS_FROM_PROTOCOL: u8 = 3;

/// The batch that a model is applying.
#[derive(Debug)]
pub(crate) struct Step<'a> {
    /// Log time, in milliseconds.
    pub(super) now: u64,
    /// Whether the group's protocol version records the times of claims and the streams of trims.
    pub(super) records_details: bool,
    pub(super) coverage: &'a mut Coverage,
}

/// The specification of a service. It shares only the wire types with the service's code.
pub(crate) trait Model: Clone + Default + PartialEq {
    /// Returns an operation that a client might propose after it has read this state.
    fn draw(&self, rng: &mut fastrand::Rng, id: FrameId) -> Bytes;

    /// Lets log time advance to that of the next batch.
    fn begin_batch(&mut self, step: &mut Step<'_>);

    /// Applies an operation, and checks the reply of a node.
    fn apply(&mut self, kind: u16, body: &[u8], reply: &[u8], step: &mut Step<'_>) -> Checked;

    /// Learns the values that the service may choose, from the first node to apply a batch.
    fn end_batch(&mut self, node: &Shards) -> Checked;

    /// Compares a node's answers to queries with this state.
    fn compare(&self, node: &Shards, rng: &mut fastrand::Rng) -> Checked;
}

/// A model, and its history.
#[derive(Clone, Debug)]
pub(crate) struct Replay<M> {
    pub(super) model: M,
    /// The state after each batch that changed it, and the empty state at index 0.
    history: BTreeMap<u64, M>,
    pub(super) coverage: Coverage,
    /// Draws the arguments of queries, so that checking does not change the run.
    rng: fastrand::Rng,
}

impl<M: Model> Replay<M> {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            model: M::default(),
            history: BTreeMap::from([(0, M::default())]),
            coverage: Coverage::default(),
            rng: fastrand::Rng::with_seed(!seed),
        }
    }

    /// Applies a batch that `node` is the first to have applied.
    pub(super) fn applied(
        &mut self,
        batch: &Batch<'_>,
        outcomes: &Outcomes,
        node: &Shards,
    ) -> Checked {
        let (index, shard) = (batch.index, wire::shard());
        let mut step = Step {
            now: batch.log_time.as_ms(),
            records_details: outcomes.protocol() >= DETAILS_FROM_PROTOCOL,
            coverage: &mut self.coverage,
        };
        self.model.begin_batch(&mut step);
        for (it, reply) in batch.frames.iter().zip(outcomes.replies()) {
            // A Byzantine proposer may make up a malformed frame, which changes nothing.
            if let Ok((kind, body)) = envelope::open_op(&it.frame.payload)
                && it.frame.shard == shard
            {
                step.coverage.count(match step.records_details {
                    true => "operations",
                    false => "operations at an old protocol version",
                });
                let applied = self.model.apply(kind, body, reply, &mut step);
                applied.map_err(at(|| format!("operation {kind} at {index}.{}", it.slot)))?;
            }
        }
        self.model.end_batch(node).map_err(at(|| format!("after index {index}")))?;
        if self.history.last_key_value().is_none_or(|(_, last)| *last != self.model) {
            self.history.insert(index, self.model.clone());
            self.compare(node, index)?;
        }
        Ok(())
    }

    /// Compares a node with the state after `applied`. Returns the index at which that state began.
    pub(super) fn compare(&mut self, node: &Shards, applied: u64) -> Checked<u64> {
        let (index, model) = self.history.range(..=applied).next_back().expect("it has index 0");
        model.compare(node, &mut self.rng).map_err(at(|| format!("after index {applied}")))?;
        Ok(*index)
    }
}

/// Adds its location in the log to a violation.
fn at(location: impl FnOnce() -> String) -> impl FnOnce(Violation) -> Violation {
    |violation| Violation { what: format!("{}: {violation}", location()) }
}
