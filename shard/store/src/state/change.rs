//! Lets a command or a deadline change a value, and records that in its row.

use quorate_replicator::{LogTime, Position};

use super::checkpoint::TypesState;
use super::context::Context;
use super::encoding::Encoding;
use super::outbox;
use super::registry::Type;
use super::row::{self, TABLE};
use super::steps::Task;
use crate::{Refusal, ShardContext, legacy};

/// The pause before a deadline that its value has left in the past is handled again.
const DEADLINE_PAUSE_MS: u64 = 100;

/// The pause before a deadline that has found the outbox full is tried again.
const FULL_OUTBOX_PAUSE_MS: u64 = 1000;

/// Applies a command to its value, which it creates if necessary, and returns the encoded reply.
pub(super) fn command(
    own: &Type,
    command: &[u8],
    circumstances: &Context,
    types: &mut TypesState,
    context: &mut ShardContext<'_>,
) -> Result<Option<Vec<u8>>, Refusal> {
    // This text is hashed into the history and must not change.
    let malformed = |_| Refusal::malformed("it is not a command of its type");
    let (_, _, state) = context.parts();
    let reply = match state.values.get_mut(own.name.as_bytes()) {
        Some(held) => held.value.apply_encoded(command, circumstances).map_err(malformed)?,
        None => {
            let mut value = own.create(&types.group);
            let reply = value.apply_encoded(command, circumstances).map_err(malformed)?;
            state.values.insert(own.name, value, Encoding::Plain);
            let namespace = context.shard().clone();
            types.group.with_usage(own.name, |usage| usage.namespaces.insert(namespace));
            reply
        }
    };
    reply.iter().for_each(|reply| own.sample_reply(reply, &types.group));
    changed(own.name.as_bytes(), |deadline| deadline, types, context);
    Ok(reply)
}

/// Lets the value whose row has `key` handle its deadline.
pub(crate) fn deadline(key: &[u8], types: &mut TypesState, context: &mut ShardContext<'_>) {
    let now = context.log_time();
    let name = context.parts().2.values.get_mut(key).expect("a row stands for a value").name;
    if outbox::check_room(name, context).is_err() {
        let later = Some(now.plus_ms(FULL_OUTBOX_PAUSE_MS));
        return write_row(name, later, context).expect("the row does not grow");
    }
    let (core, shard, state) = context.parts();
    let held = state.values.get_mut(key).expect("it was just found");
    if !types.steps.begin(Task::Deadline, (shard.key().clone(), name)) {
        // The next command of the value sets its deadline again.
        return write_row(name, None, context).expect("the row does not grow");
    }
    let version = types.group.catalog().active[name].version;
    let circumstances = Context::new(shard.key().clone(), types.before_batch, now);
    let circumstances = circumstances.with_version(version).of_type(name, core.protocol);
    types.recent.add(types.before_batch.index + 1, name, None);
    held.value.handle_deadline(&circumstances);
    changed(
        key,
        |next| if next > now { next } else { now.plus_ms(DEADLINE_PAUSE_MS) },
        types,
        context,
    );
    outbox::store(name, &circumstances, &types.group, context);
    types.steps.end();
}

/// Runs the migrations of a value from one version to another.
pub(super) fn migration(
    name: &'static str,
    (from, to): (u32, u32),
    position: Position,
    types: &mut TypesState,
    context: &mut ShardContext<'_>,
) {
    let now = context.log_time();
    let (core, shard, state) = context.parts();
    if types.steps.begin(Task::Migration, (shard.key().clone(), name)) {
        let held = state.values.get_mut(name.as_bytes()).expect("the namespace has this value");
        let circumstances =
            Context::new(shard.key().clone(), position, now).of_type(name, core.protocol);
        types.recent.add(position.index, name, None);
        held.value.migrate(from, to, circumstances.clone());
        changed(name.as_bytes(), |deadline| deadline, types, context);
        outbox::store(name, &circumstances, &types.group, context);
        types.steps.end();
    }
}

/// Records that a value has changed. `schedule` turns its next deadline into that of its row.
fn changed(
    name: &[u8],
    schedule: impl FnOnce(LogTime) -> LogTime,
    types: &mut TypesState,
    context: &mut ShardContext<'_>,
) {
    let (core, shard, state) = context.parts();
    let held = state.values.get_mut(name).expect("a row stands for a value");
    if !legacy::keeps_plain_values(core.protocol) {
        held.is_plain = false;
    }
    if held.changed_in != core.journal.generation() {
        held.changed_in = core.journal.generation();
        types.changed(shard, held.name);
    }
    types.unstored.changed((shard.key().clone(), held.name), types.before_batch.index + 1);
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
