//! A replicated type, and its faulty programs.

use std::cell::Cell;
use std::panic::resume_unwind;

use quorate_replicator::LogTime;
use quorate_shard::ShardsBuilder;
use quorate_shard::state::{Context, Emits, Map, Replicated};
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
    /// The entries that have emitted an effect.
    pub(crate) emitted: Vec<u64>,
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

impl Command {
    pub(super) fn is_trigger(self) -> bool {
        matches!(self, Self::Add(entry) if entry == TRIGGER.get())
    }
}

/// Unlike `panic!`, this prints nothing.
pub(super) fn planned_panic() -> ! {
    resume_unwind(Box::new("a planned panic"))
}

impl<const PROGRAM: u8> Ledger<PROGRAM> {
    fn panic(&mut self, context: &Context) {
        if PROGRAM != Program::Corrected as u8 {
            self.is_half_changed = true;
            context.emit::<Self>(&None).expect("the outbox has room");
            planned_panic();
        }
    }
}

impl<const PROGRAM: u8> Emits for Ledger<PROGRAM> {
    /// The added entry, or `None` from a step just before it panics.
    type Effect = Option<u64>;
}

impl<const PROGRAM: u8> Replicated for Ledger<PROGRAM> {
    const NAME: &str = "ledger";
    type Command = Command;
    type Reply = bool;

    fn apply(&mut self, command: Command, context: &Context) -> bool {
        let goes_wrong = |program: Program| command.is_trigger() && PROGRAM == program as u8;
        // A skipped deadline must not come again.
        self.fuse.take_if(|fuse| *fuse <= context.log_time());
        match command {
            Command::Add(id) if !goes_wrong(Program::Broken) => {
                *self.entries.entry(id).or_default() += 1 + u8::from(goes_wrong(Program::OddValue));
                // Early protocol versions have no effects.
                if id.is_multiple_of(3) && context.emit::<Self>(&Some(id)).is_ok() {
                    self.emitted.push(id);
                }
            }
            Command::Add(_) | Command::Panic => self.panic(context),
            Command::LightFuse => self.fuse = Some(context.log_time().plus_ms(50)),
        }
        goes_wrong(Program::OddReply)
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.fuse
    }

    fn on_deadline(&mut self, context: &Context) {
        self.fuse = None;
        self.panic(context);
    }
}
