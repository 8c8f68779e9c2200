//! A replicated type, and its faulty programs.

use std::cell::Cell;
use std::panic::resume_unwind;

use quorate_replicator::LogTime;
use quorate_shard::ShardsBuilder;
use quorate_shard::state::{Context, Map, Replicated};
use serde::{Deserialize, Serialize};

thread_local! {
    /// The entry at which the faulty programs of this run go wrong.
    pub(crate) static TRIGGER: Cell<u64> = const { Cell::new(0) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Usual,
    /// Panics at nothing.
    Corrected,
    OddReply,
    OddValue,
    /// Panics at an entry that the others add.
    Broken,
}

impl Program {
    pub(crate) fn register(self, shards: ShardsBuilder) -> ShardsBuilder {
        match self {
            Self::Usual => shards.register::<Ledger>(),
            Self::Corrected => shards.register::<Ledger<{ Self::Corrected as u8 }>>(),
            Self::OddReply => shards.register::<Ledger<{ Self::OddReply as u8 }>>(),
            Self::OddValue => shards.register::<Ledger<{ Self::OddValue as u8 }>>(),
            Self::Broken => shards.register::<Ledger<{ Self::Broken as u8 }>>(),
        }
    }
}

/// Counts how often each entry was added, which must be once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger<const PROGRAM: u8 = 0> {
    pub(crate) entries: Map<u64, u8>,
    /// Set by a step just before it panics.
    pub(crate) is_half_changed: bool,
    fuse: Option<LogTime>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Add(u64),
    Panic,
    /// Sets a deadline that panics.
    LightFuse,
}

impl<const PROGRAM: u8> Ledger<PROGRAM> {
    fn panic(&mut self) {
        if PROGRAM != Program::Corrected as u8 {
            self.is_half_changed = true;
            // Unlike `panic!`, this prints nothing.
            resume_unwind(Box::new("a planned panic"));
        }
    }
}

impl<const PROGRAM: u8> Replicated for Ledger<PROGRAM> {
    const NAME: &str = "ledger";
    type Command = Command;
    type Reply = bool;

    fn apply(&mut self, command: Command, context: &Context) -> bool {
        let is_triggered = matches!(command, Command::Add(id) if id == TRIGGER.get());
        let goes_wrong = |program: Program| is_triggered && PROGRAM == program as u8;
        // A skipped deadline must not come again.
        self.fuse.take_if(|fuse| *fuse <= context.log_time());
        match command {
            Command::Add(id) if !goes_wrong(Program::Broken) => {
                *self.entries.entry(id).or_default() += 1 + u8::from(goes_wrong(Program::OddValue));
            }
            Command::Add(_) | Command::Panic => self.panic(),
            Command::LightFuse => self.fuse = Some(context.log_time().plus_ms(50)),
        }
        goes_wrong(Program::OddReply)
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.fuse
    }

    fn on_deadline(&mut self, _: &Context) {
        self.fuse = None;
        self.panic();
    }
}
