//! The model of the effects that wait for their handler.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_replicator::Position;
use quorate_shard::Shards;
use quorate_shard::limits::{EMITTED_BYTES_MAX, OUTBOX_EFFECTS_MAX};
use quorate_shard::state::wire::{self, EffectId};

use crate::services::wire::ask;
use crate::violation::{Checked, violation};

/// The most effects that a node lists or removes at once.
pub(crate) const PAGE_MAX: usize = 256;

type Page = Vec<(EffectId, Bytes)>;

#[derive(Clone, Debug, Default)]
pub(super) struct Outbox {
    waiting: VecDeque<(EffectId, Bytes)>,
    /// The first page after each batch that changed the outbox.
    pages: BTreeMap<u64, Page>,
}

impl Outbox {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= OUTBOX_EFFECTS_MAX
    }

    /// Adds the effects of the step at `position`, which belongs to the batch `index`.
    pub(super) fn add(&mut self, index: u64, position: Position, effects: Vec<Vec<u8>>) {
        if !effects.is_empty() {
            let ids = (0..).map(|number| EffectId::new(position, number));
            self.waiting.extend(ids.zip(effects.into_iter().map(Bytes::from)));
            self.record(index);
        }
    }

    /// Returns the id up to which a handler might have run the effects.
    pub(super) fn draw(&self, rng: &mut fastrand::Rng) -> EffectId {
        self.waiting[rng.usize(..self.waiting.len().min(PAGE_MAX))].0
    }

    /// Removes the effects up to `last` in the batch `index`, and returns their number.
    pub(super) fn remove(&mut self, index: u64, last: EffectId) -> usize {
        let count = self.waiting.iter().take(PAGE_MAX).take_while(|(id, _)| *id <= last).count();
        self.waiting.drain(..count);
        self.record(index);
        count
    }

    fn record(&mut self, index: u64) {
        let mut bytes = 0;
        let page = self.waiting.iter().take(PAGE_MAX).take_while(|(_, effect)| {
            bytes += effect.len();
            bytes <= EMITTED_BYTES_MAX
        });
        self.pages.insert(index, page.cloned().collect());
    }

    /// Checks that a node that has applied `applied` lacks no effect, and has each under its id.
    pub(super) fn compare(&self, node: &Shards, name: &str, applied: u64) -> Checked {
        let Some((_, expected)) = self.pages.range(..=applied).next_back() else { return Ok(()) };
        let found: Page = ask(node, wire::EFFECTS, &(name,))?;
        if found == *expected {
            return Ok(());
        }
        let same = found.iter().zip(expected).take_while(|(one, other)| one == other).count();
        let (found, expected) = (found.get(same), expected.get(same));
        violation(format!(
            "at index {applied}, a node has the effect {found:?}, expected {expected:?}"
        ))
    }
}
