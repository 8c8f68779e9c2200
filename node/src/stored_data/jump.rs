//! How far `restore` and `recover` advance the revisions.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use clap::Args;
use quorate_shard::JumpClock;

use crate::exit::Failure;
use crate::machine::Machine;
use crate::terminal::stderr::eprint_line;

#[derive(Debug, Args)]
pub(crate) struct JumpArgs {
    /// Keep revisions within 14 digits, for etcd clients written in Lua
    ///
    /// Use this only if no namespace has averaged 50,000 writes per second or more.
    #[arg(long)]
    short_revisions: bool,
}

impl JumpArgs {
    /// Returns a machine that jumps as asked, and the clock for [`explain`].
    pub(crate) fn machine(&self, machine: &Machine) -> Result<(Machine, Arc<JumpClock>), Failure> {
        let mut clock = JumpClock::default();
        clock.is_coarse = self.short_revisions;
        let clock = Arc::new(clock);
        let Machine::Shards(extend) = machine.clone() else {
            if self.short_revisions
                && matches!(machine, Machine::Custom(create) if create().access_rules().is_some())
            {
                return Err(Failure::usage(
                    "--short-revisions cannot reach a store that a custom machine wraps",
                ));
            }
            return Ok((machine.clone(), clock));
        };
        let own = Arc::clone(&clock);
        Ok((
            Machine::Shards(Arc::new(move |shards| extend(shards).jump_clock(Arc::clone(&own)))),
            clock,
        ))
    }
}

/// Says what the operator must know after a jump.
pub(crate) fn explain(clock: &JumpClock) {
    if clock.is_coarse {
        eprint_line(
            "warning: if clients have used an earlier restore or recovery without \
             --short-revisions, their revisions and fencing tokens are higher than the new ones; \
             restart those clients, and reset the systems that check tokens\n",
        );
    } else if clock.has_key_space.load(Relaxed) {
        eprint_line(
            "the revisions of the etcd API now have 16 digits, of which clients in Lua, such as \
             APISIX, keep 14; for those, start over with --short-revisions before any client \
             connects\n",
        );
    }
}
