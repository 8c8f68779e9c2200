//! Checks the outboxes of one group's ledger, and removes effects as a handler does.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_replicator::NodeId;
use quorate_shard::kv::ReadOptions;
use quorate_shard::state::Replicated as _;
use quorate_shard::state::wire::{self, EffectId};

use super::client::{Client, PATIENCE};
use super::ledger::Ledger;
use crate::services::types::outbox::PAGE_MAX;
use crate::violation::{Checked, violation};

#[derive(Default)]
pub(super) struct Effects {
    /// The id of the effect of each entry, as a node has first shown it.
    ids: BTreeMap<u64, EffectId>,
    /// The effects up to this one may be gone.
    handled: Option<EffectId>,
    /// The effects up to this one must be gone.
    removed: Option<EffectId>,
}

impl Effects {
    pub(super) fn count(&self) -> u64 {
        self.ids.len() as u64
    }

    /// Checks that a node has each unhandled effect of `entries` once, and none of a skipped step.
    pub(super) async fn check(
        &mut self,
        node: NodeId,
        client: &Client,
        entries: &[u64],
    ) -> Checked {
        let (name, options) = ((<Ledger>::NAME,), ReadOptions::default().within(PATIENCE));
        let page = client.kv.ask(&client.namespace, wire::EFFECTS, &name, options).await;
        let page: Vec<(EffectId, Bytes)> =
            page.or_else(|error| violation(format!("{node} lists no effects: {error}")))?;
        let mut waiting = BTreeSet::new();
        for (id, encoded) in page {
            let Ok(Some(entry)) = wire::decode::<Option<u64>>(&encoded) else {
                return violation(format!("{node} has the effect of a step that panicked"));
            };
            if *self.ids.entry(entry).or_insert(id) != id {
                return violation(format!(
                    "{node} has a second id for the effect of entry {entry}"
                ));
            }
            if Some(id) <= self.removed {
                return violation(format!("{node} has the removed effect of entry {entry}"));
            }
            waiting.insert(entry);
        }
        let is_handled = |entry| self.ids.get(entry).is_some_and(|id| Some(*id) <= self.handled);
        match entries.iter().find(|it| !waiting.contains(it) && !is_handled(*it)) {
            Some(lost) if waiting.len() < PAGE_MAX => {
                violation(format!("{node} lacks the effect of entry {lost}"))
            }
            _ => Ok(()),
        }
    }

    /// Removes the effects that the checks have seen.
    pub(super) async fn handle(&mut self, client: &Client) {
        let Some(last) = self.ids.values().max().copied() else { return };
        self.handled = Some(last);
        let body = (<Ledger>::NAME, last);
        let removal =
            client.kv.call::<usize>(&client.namespace, wire::EFFECTS_DONE, &body, PATIENCE);
        if removal.await.is_ok() {
            self.removed = Some(last);
        }
    }
}
