//! A counter whose checkpoints take as long as a test wants.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};

use quorate_replicator::{
    Batch, CheckpointPairs, CheckpointReader, Outcomes, RestoreError, StateMachine,
};

use crate::counter::Counter;

/// A counter whose checkpoints cannot be read before its gate is open.
#[derive(Debug)]
pub(crate) struct Gated {
    counter: Counter,
    gate: Arc<Mutex<Receiver<()>>>,
}

impl Gated {
    /// A send waits until a checkpoint is at the gate. Dropping the sender opens it permanently.
    pub(crate) fn new() -> (Self, SyncSender<()>) {
        let (opens, gate) = sync_channel(0);
        (Self { counter: Counter::default(), gate: Arc::new(Mutex::new(gate)) }, opens)
    }
}

impl StateMachine for Gated {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.counter.apply(batch, outcomes);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let (pairs, gate) = (self.counter.begin_checkpoint(), Arc::clone(&self.gate));
        Box::new(pairs.inspect(move |_| while gate.lock().unwrap().recv().is_ok() {}))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.counter.restore(reader)
    }
}
