//! Late snapshots, and nodes that have lost their state.

use std::time::Duration;

use super::World;
use crate::engine::factory::EngineFactory;

impl<F: EngineFactory> World<'_, F> {
    /// Delays all snapshots until [`release_snapshots`](Self::release_snapshots).
    pub(in crate::engine) fn hold_snapshots(&mut self) {
        self.held_snapshots = Some(Vec::new());
    }

    pub(in crate::engine) fn release_snapshots(&mut self) {
        for snapshot in self.held_snapshots.take().unwrap_or_default() {
            self.schedule(Duration::ZERO, snapshot);
        }
    }

    /// Restarts a node without its state. If the engine refuses, the node stays down and keeps it.
    pub(in crate::engine) fn lose_state(&mut self, node: usize) -> Result<(), String> {
        self.crash(node);
        self.open_engine(node);
        let answer = self.nodes[node].request_snapshot(self.now);
        if answer.is_ok() {
            self.shells[node].is_state_lost = true;
            self.turn(node);
        } else {
            self.crash(node);
        }
        answer
    }

    /// Checks that the reset that has just become durable leaves delivered entries on a majority.
    pub(super) fn check_reset(&self, node: usize) {
        let reset = self.nodes[node].log.durable.reset.unwrap_or(0);
        for (index, (tag, _)) in self.agreed.range(reset + 1..) {
            if let Some((holders, all)) = self.minority_holding(*index, *tag) {
                self.violation(
                    node,
                    format_args!(
                        "R3: a snapshot drops no acknowledged entry, but after the reset at \
                         {reset} the delivered index {index} is on {holders} of {all}"
                    ),
                );
            }
        }
    }
}
