//! The effects that wait in a namespace.
//!
//! ```text
//! key: the name of the type | 0 | id
//! id:  epoch u32 BE | index u64 BE | slot u32 BE | number u16 BE
//! row: the encoded effect
//! ```
//!
//! A value with waiting effects cannot be removed. A namespace with effects therefore always has a
//! value, which keeps it from moving or becoming cold.

use std::ops::Bound;
use std::time::Instant;

use bytes::Bytes;
use quorate_replicator::ShardKey;

use super::catalog::GroupTypes;
use super::context::Context;
use super::effect_id::EffectId;
use super::row::OUTBOX as TABLE;
use crate::envelope::refusal::{OUTBOX_FULL_CODE, Refusal};
use crate::limits::{EMITTED_BYTES_MAX, OUTBOX_EFFECTS_MAX};
use crate::store::shard::ShardView;
use crate::{RowView, ShardContext, legacy};

/// The most effects that one query returns, and that one operation removes.
const PAGE_MAX: usize = 256;

fn waiting<'a>(
    view: ShardView<'a>,
    name: &str,
    after: Option<EffectId>,
) -> impl Iterator<Item = (EffectId, RowView<'a>)> + use<'a> {
    let [from, to] = [0, 1].map(|end| [name.as_bytes(), &[end]].concat());
    let from = after.map_or(from, |id| id.key(name));
    let rows = view.range(TABLE, Bound::Excluded(&from), Bound::Excluded(&to)).take(PAGE_MAX);
    rows.map(|(key, row)| (EffectId::of_key(key).expect("the key was checked"), row))
}

/// Returns the oldest effects of a type that follow `after`.
pub(super) fn page(
    view: ShardView<'_>,
    name: &str,
    after: Option<EffectId>,
) -> Vec<(EffectId, Bytes)> {
    let mut bytes = 0;
    let fits = |(_, row): &(_, RowView<'_>)| {
        bytes += row.bytes().len();
        bytes <= EMITTED_BYTES_MAX
    };
    waiting(view, name, after).take_while(fits).map(|(id, row)| (id, row.to_bytes())).collect()
}

/// Returns whether a type has effects in a namespace.
pub(super) fn has_any(view: ShardView<'_>, name: &str) -> bool {
    waiting(view, name, None).next().is_some()
}

/// Refuses a step if its type has waiting effects and the outbox is full: the namespace has too
/// many effects, or has reached its size limit.
///
/// A step that has run cannot be refused, so its effects may exceed both limits once.
#[inline]
pub(super) fn check_room(name: &str, context: &ShardContext<'_>) -> Result<(), Refusal> {
    let count = context.view().len(TABLE);
    let is_full = count >= OUTBOX_EFFECTS_MAX || count > 0 && context.room() == 0;
    if is_full && has_any(context.view(), name) {
        // This text is hashed into the history and must not change.
        let detail = format!("the outbox is full: {count} effects wait for their handler");
        return Err(Refusal::Other { code: OUTBOX_FULL_CODE, detail });
    }
    Ok(())
}

/// Stores what a step has emitted.
#[inline]
pub(super) fn store(
    name: &'static str,
    step: &Context,
    types: &GroupTypes,
    context: &mut ShardContext<'_>,
) {
    for (number, effect) in (0..).zip(step.take_encoded_effects()) {
        let (core, _, state) = context.parts();
        let placement =
            state.placement.as_ref().filter(|_| !legacy::effect_ids_ignore_moves(core.protocol));
        let moves = placement.map_or(0, |placement| placement.role.epoch);
        let key = EffectId::new(step.position(), number).after_moves(moves).key(name);
        context.put_beyond_limits(TABLE, &key, None, &[&effect]).expect("the key is short");
        if number == 0 {
            let (_, shard, _) = context.parts();
            if let Some(unstable) = step.emitted.unstable() {
                types.note_unstable(format_args!("an effect of `{name}`"), &unstable);
            }
            types.outboxes().entry((name, shard.key().clone())).or_insert_with(Instant::now);
        }
    }
}

/// Removes the oldest effects of a type, up to `last`. Returns their number.
pub(super) fn remove(name: &str, last: EffectId, context: &mut ShardContext<'_>) -> usize {
    let done = waiting(context.view(), name, None).map(|(id, _)| id).take_while(|id| *id <= last);
    Vec::from_iter(done).into_iter().filter(|id| context.remove(TABLE, &id.key(name))).count()
}

/// Removes one effect. Returns whether it was in the outbox.
pub(super) fn remove_one(name: &str, id: EffectId, context: &mut ShardContext<'_>) -> bool {
    context.remove(TABLE, &id.key(name))
}

/// Returns the size of an effect, if it is among the oldest, which [`remove`] reaches.
pub(super) fn size_of(view: ShardView<'_>, name: &str, id: EffectId) -> Option<usize> {
    waiting(view, name, None).find(|(own, _)| *own == id).map(|(_, row)| row.bytes().len())
}

/// Removes the effects up to `last`, whose handler has returned the command of `step`. In a full
/// outbox, that command may only put one effect in its place.
pub(super) fn make_way(name: &str, last: EffectId, step: &Context, context: &mut ShardContext<'_>) {
    step.emitted.replacement_bytes.set(match context.room() {
        0 => size_of(context.view(), name, last),
        _ => (context.view().len(TABLE) >= OUTBOX_EFFECTS_MAX).then_some(usize::MAX),
    });
    remove(name, last, context);
}

/// Updates the group's list of outboxes: records that this outbox has just advanced, or removes it
/// if it is empty.
pub(super) fn list(types: &GroupTypes, name: &'static str, shard: &ShardKey, view: ShardView<'_>) {
    let (mut outboxes, outbox) = (types.outboxes(), (name, shard.clone()));
    match has_any(view, name) {
        true => outboxes.insert(outbox, Instant::now()),
        false => outboxes.remove(&outbox),
    };
}
