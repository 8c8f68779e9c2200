//! Lets a command or a deadline change a value, and records that in its row.

use quorate_replicator::LogTime;

use super::context::Context;
use super::registry::Type;
use super::row::{self, TABLE};
use crate::{Refusal, ShardContext};

/// The pause before a deadline that its value has left in the past is handled again.
const DEADLINE_PAUSE_MS: u64 = 100;

/// Applies a command to its value, which it creates if necessary, and returns the encoded reply.
pub(super) fn command(
    own: &Type,
    command: &[u8],
    circumstances: &Context,
    context: &mut ShardContext<'_>,
) -> Result<Option<Vec<u8>>, Refusal> {
    // This text is hashed into the history and must not change.
    let malformed = |_| Refusal::malformed("it is not a command of its type");
    let (core, _, state) = context.parts();
    let reply = match state.values.get_mut(own.name.as_bytes()) {
        Some(held) => held.value.apply_encoded(command, circumstances).map_err(malformed)?,
        None => {
            let mut value = (own.create)();
            let reply = value.apply_encoded(command, circumstances).map_err(malformed)?;
            state.values.insert(own.name, value);
            core.types.group.with_usage(own.name, |usage| usage.values += 1);
            reply
        }
    };
    changed(own.name.as_bytes(), |deadline| deadline, context);
    Ok(reply)
}

/// Lets the value of the type `name` handle its deadline.
pub(super) fn deadline(name: &[u8], context: &mut ShardContext<'_>) {
    let now = context.log_time();
    let (core, shard, state) = context.parts();
    let held = state.values.get_mut(name).expect("a row stands for a value");
    let version = core.types.group.catalog().active[held.name].version;
    let circumstances = Context::new(shard.key().clone(), core.types.before_batch, now);
    held.value.handle_deadline(&circumstances.with_version(version));
    changed(name, |next| if next > now { next } else { now.plus_ms(DEADLINE_PAUSE_MS) }, context);
}

/// Records that a value has changed. `schedule` turns its next deadline into that of its row.
fn changed(name: &[u8], schedule: impl FnOnce(LogTime) -> LogTime, context: &mut ShardContext<'_>) {
    let (core, shard, state) = context.parts();
    let held = state.values.get_mut(name).expect("a row stands for a value");
    if held.changed_in != core.journal.generation() {
        held.changed_in = core.journal.generation();
        core.types.changed(shard, held.name);
    }
    let (name, deadline) = (held.name, held.value.deadline().map(schedule));
    write_row(name, deadline, context).expect("the row does not grow, or its room was checked");
}

pub(super) fn write_row(
    name: &str,
    deadline: Option<LogTime>,
    context: &mut ShardContext<'_>,
) -> Result<(), Refusal> {
    let parts = [&context.revision().to_le_bytes(), row::padding(deadline.is_some())];
    context.put(TABLE, name.as_bytes(), deadline, &parts)
}
