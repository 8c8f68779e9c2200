//! The effects that wait in a namespace.
//!
//! ```text
//! key: the name of the type | 0 | id
//! id:  epoch u32 BE | index u64 BE | slot u32 BE | number u16 BE
//! row: the encoded effect
//! ```
//!
//! A value with waiting effects cannot be removed, so their namespace neither moves nor cools.

use std::ops::Bound;
use std::time::Instant;

use bytes::Bytes;
use quorate_replicator::{Position, ShardKey};
use serde::{Deserialize, Serialize};

use super::catalog::GroupTypes;
use super::context::Context;
use super::row::OUTBOX as TABLE;
use crate::extension::refusal::{OUTBOX_FULL_CODE, Refusal};
use crate::limits::{EMITTED_BYTES_MAX, OUTBOX_EFFECTS_MAX};
use crate::shard::ShardView;
use crate::{RowView, ShardContext};

/// The most effects that one query returns, and that one operation removes.
const PAGE_MAX: usize = 256;

const ID_BYTES: usize = 18;

/// Identifies an effect among those of its value. Later effects have greater ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EffectId(u32, u64, u32, u16);

impl EffectId {
    /// Returns the id of the effect with this number among those of the step at `position`.
    pub const fn new(position: Position, number: u16) -> Self {
        Self(position.epoch, position.index, position.slot, number)
    }

    fn key(self, name: &str) -> Vec<u8> {
        let Self(epoch, index, slot, number) = self;
        let (epoch, index, slot) = (epoch.to_be_bytes(), index.to_be_bytes(), slot.to_be_bytes());
        [name.as_bytes(), &[0], &epoch, &index, &slot, &number.to_be_bytes()].concat()
    }

    pub(super) fn of_key(key: &[u8]) -> Option<Self> {
        let (epoch, rest) = key.last_chunk::<ID_BYTES>()?.split_first_chunk()?;
        let (index, rest) = rest.split_first_chunk()?;
        let (slot, number) = rest.split_first_chunk()?;
        let (epoch, slot) = (u32::from_be_bytes(*epoch), u32::from_be_bytes(*slot));
        Some(Self(
            epoch,
            u64::from_be_bytes(*index),
            slot,
            u16::from_be_bytes(*number.first_chunk()?),
        ))
    }

    /// Returns the id that the handler gets. Receivers store it, so it must not change.
    pub fn text(self, namespace: &ShardKey, name: &str) -> String {
        let Self(epoch, index, slot, number) = self;
        format!("{namespace}/{name}/{epoch}.{index}.{slot}.{number}")
    }
}

fn waiting<'a>(
    view: ShardView<'a>,
    name: &str,
) -> impl Iterator<Item = (EffectId, RowView<'a>)> + use<'a> {
    let [from, to] = [0, 1].map(|end| [name.as_bytes(), &[end]].concat());
    let rows = view.range(TABLE, Bound::Included(&from), Bound::Excluded(&to)).take(PAGE_MAX);
    rows.map(|(key, row)| (EffectId::of_key(key).expect("the key was checked"), row))
}

/// Returns the oldest effects of a type.
pub(super) fn page(view: ShardView<'_>, name: &str) -> Vec<(EffectId, Bytes)> {
    let mut bytes = 0;
    let fits = |(_, row): &(_, RowView<'_>)| {
        bytes += row.bytes().len();
        bytes <= EMITTED_BYTES_MAX
    };
    waiting(view, name).take_while(fits).map(|(id, row)| (id, row.to_bytes())).collect()
}

/// Returns whether a type has effects in a namespace.
pub(super) fn has_any(view: ShardView<'_>, name: &str) -> bool {
    waiting(view, name).next().is_some()
}

/// Refuses a step of a type whose effects wait, if the namespace has too many of those or no room.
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
pub(super) fn store(name: &'static str, step: &Context, context: &mut ShardContext<'_>) {
    for (number, effect) in (0..).zip(step.take_encoded_effects()) {
        let key = EffectId::new(step.position(), number).key(name);
        context.put_beyond_limits(TABLE, &key, None, &[&effect]).expect("the key is short");
        if number == 0 {
            let (core, shard, _) = context.parts();
            core.types
                .group
                .outboxes()
                .entry((name, shard.key().clone()))
                .or_insert_with(Instant::now);
        }
    }
}

/// Removes the oldest effects of a type, up to `last`. Returns their number.
pub(super) fn remove(name: &str, last: EffectId, context: &mut ShardContext<'_>) -> usize {
    let done = waiting(context.view(), name).map(|(id, _)| id).take_while(|id| *id <= last);
    Vec::from_iter(done).into_iter().filter(|id| context.remove(TABLE, &id.key(name))).count()
}

/// Lists the outbox of a type as having just advanced, or as empty.
pub(super) fn list(types: &GroupTypes, name: &'static str, shard: &ShardKey, view: ShardView<'_>) {
    let (mut outboxes, outbox) = (types.outboxes(), (name, shard.clone()));
    match has_any(view, name) {
        true => outboxes.insert(outbox, Instant::now()),
        false => outboxes.remove(&outbox),
    };
}
