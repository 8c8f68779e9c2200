//! The benchmarked state machines and their payloads.

use std::fmt;

use bytes::Bytes;
use quorate_replicator::StateMachine;
use quorate_shard::{Shards, kv::Op};

use super::counter::Counter;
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
