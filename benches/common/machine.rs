//! The benchmarked state machines and their payloads.

use std::fmt;

use bytes::Bytes;
use quorate_replicator::{
    Batch, CheckpointPairs, CheckpointReader, GroupId, Outcomes, Pair, RestoreError, StateMachine,
};
use quorate_shard::{Shards, kv::Op};

use super::keys::{BYTES, Numbers};
use super::typed;

/// The state machine to benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Machine {
    /// Counts frames and answers with the count.
    Counter,
    /// The sharded KV with all of its keys in one namespace; every frame puts one of them.
    Kv,
    /// The same, with the keys in the map of a replicated type.
    Typed,
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Counter => "counter",
            Self::Kv => "kv keys=1000000",
            Self::Typed => "typed keys=1000000",
        })
    }
}

impl Machine {
    pub(crate) fn make(self) -> Box<dyn StateMachine> {
        match self {
            Self::Counter => Box::<Counter>::default(),
            Self::Kv => Box::new(Shards::builder().build().0),
            Self::Typed => Box::new(Shards::builder().register::<typed::Table>().build().0),
        }
    }
}

/// The payload generator of one client. The first client puts every key once before repeating any.
#[derive(Debug)]
pub(crate) struct Payloads {
    machine: Machine,
    numbers: Numbers,
    bytes: Bytes,
}

impl Payloads {
    pub(crate) fn new(machine: Machine, client: u64) -> Self {
        Self { machine, numbers: Numbers::new(client), bytes: vec![7; BYTES].into() }
    }

    pub(crate) fn next(&mut self) -> Bytes {
        match self.machine {
            Machine::Counter => self.bytes.clone(),
            Machine::Kv => Op::put(&self.numbers.key(), &self.bytes).encode(),
            Machine::Typed => typed::put(self.numbers.key(), self.bytes.clone()),
        }
    }
}

#[derive(Debug, Default)]
struct Counter(u64);

impl StateMachine for Counter {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        for _ in batch.frames {
            self.0 += 1;
            outcomes.answer(Bytes::copy_from_slice(&self.0.to_le_bytes()));
        }
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new([Pair::put("count", self.0.to_le_bytes().to_vec())].into_iter())
    }

    fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        Ok(())
    }

    fn sibling(&mut self, _: GroupId) -> Option<Box<dyn StateMachine>> {
        Some(Box::<Self>::default())
    }

    fn may_block(&self) -> bool {
        false
    }
}
