//! The state machine that a node gets for each group. It shows every batch to the history.

use std::sync::Arc;

use quorate_replicator::{
    Batch, CheckpointPairs, CheckpointReader, Frame, GroupId, LogTime, NodeId, Outcomes,
    RestoreError, Router, StateMachine, Timeline,
};

use super::machines::Machines;
use super::world::{Shared, lock};

#[derive(Debug)]
pub(super) struct Recorded {
    pub(super) world: Shared,
    pub(super) machines: Arc<Machines>,
    pub(super) node: NodeId,
    pub(super) group: GroupId,
}

#[deny(clippy::missing_trait_methods)]
impl StateMachine for Recorded {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.machines.of(self.group).apply(batch, outcomes);
        let world = &mut *lock(&self.world);
        if world.batches.is_err() {
            return;
        }
        match world.history.check(batch, outcomes, &mut world.report) {
            Ok(true) => {
                let (Batch { group, index, frames, .. }, history) = (batch, &world.history);
                let routes = history.oracles.iter().map(|it| history.reference.route(&it.shard));
                let (frames, routes) = (frames.len(), routes.collect::<Vec<_>>());
                world.log(format_args!("{group} applies {frames} frames at {index}; {routes:?}"));
            }
            Ok(false) => {}
            Err(violation) => world.batches = Err(violation),
        }
    }

    fn admits(&self, frame: &Frame, protocol: u8) -> Result<(), String> {
        self.machines.of(self.group).admits(frame, protocol)
    }

    fn is_essential(&self, frame: &Frame) -> bool {
        self.machines.of(self.group).is_essential(frame)
    }

    /// A shared machine cannot be lent.
    fn application(&mut self) -> Option<&mut dyn quorate_replicator::application::Application> {
        None
    }

    fn knows(&self, frame: &Frame) -> Result<(), String> {
        self.machines.of(self.group).knows(frame)
    }

    fn validate(&self, frame: &Frame) -> Result<(), String> {
        self.machines.of(self.group).validate(frame)
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.machines.of(self.group).next_deadline()
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        self.machines.of(self.group).begin_checkpoint()
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        let world = &mut *lock(&self.world);
        let is_running = world.running.contains_key(&self.node);
        world.cases.count(if is_running { "snapshots installed" } else { "checkpoints restored" });
        self.machines.of(self.group).restore(reader)
    }

    fn begin_timeline(&mut self, timeline: &Timeline) {
        self.machines.of(self.group).begin_timeline(timeline);
    }

    fn name(&self) -> String {
        self.machines.of(self.group).name()
    }

    fn sibling(&mut self, group: GroupId) -> Option<Box<dyn StateMachine>> {
        let (world, machines) = (Arc::clone(&self.world), Arc::clone(&self.machines));
        Some(Box::new(Self { world, machines, group, ..*self }))
    }

    fn router(&self) -> Option<Arc<dyn Router>> {
        Some(Arc::clone(&self.machines.router))
    }

    fn checkpoint_bytes(&self) -> u64 {
        self.machines.of(self.group).checkpoint_bytes()
    }

    fn has_slow_batches(&self) -> bool {
        self.machines.of(self.group).has_slow_batches()
    }

    fn reserve(&self, frames: &[Frame], at: LogTime) -> Option<Box<dyn std::fmt::Debug + Send>> {
        self.machines.of(self.group).reserve(frames, at)
    }

    fn check_timeline(&self, timeline: &Timeline) -> Result<(), String> {
        self.machines.of(self.group).check_timeline(timeline)
    }

    fn checkpoint_may_block(&self) -> bool {
        false
    }

    fn access_rules(&self) -> Option<&dyn std::any::Any> {
        None
    }

    fn own_disk(&mut self) -> Option<&mut dyn quorate_replicator::support::own_disk::OwnDisk> {
        None
    }

    fn keeps_frames(&self) -> bool {
        false
    }

    fn may_block(&self) -> bool {
        false
    }
}
