//! Restores the catalog and the values of a group from a checkpoint.
//!
//! A *value* is the instance of a replicated type in one namespace, or *shard*. The *catalog*
//! records which versions of the types the group uses. A *cold* shard has its rows on disk.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

use quorate_replicator::{RestoreError, ShardKey};

use super::catalog::{Catalog, describe};
use super::checkpoint::TypesState;
use super::encoding::Encoding;
use super::image_error::ImageError;
use super::incompatible::ADD_DEFAULTS;
use super::losses::Losses;
use super::panics::on_deep_stack;
use super::registry::{Registry, Type};
use super::row::{self, TABLE};
use super::stored_map::Pairs;
use super::wire::CATALOG_DEPTH_MAX;
use super::{edits, image, outbox};
use crate::checkpoint::shard_loader::damaged;
use crate::envelope;
use crate::store::shard::{Shard, ShardView};

/// Decoding starts a thread, so small values are collected until they have this total size.
const PENDING_BYTES: usize = 1 << 20;

/// Reads the pairs of the catalog and of the values, which follow all shards in a checkpoint.
pub(crate) struct ValueLoader<'a> {
    registry: &'a Registry,
    types: TypesState,
    /// The values that are not decoded yet. The last may be incomplete.
    pending: Vec<(Arc<Shard>, &'a Type, Pairs)>,
    pending_bytes: usize,
    losses: BTreeMap<&'static str, Losses>,
}

impl<'a> ValueLoader<'a> {
    pub(crate) fn new(registry: &'a Registry) -> Self {
        Self {
            registry,
            types: TypesState::new(),
            pending: Vec::new(),
            pending_bytes: 0,
            losses: BTreeMap::new(),
        }
    }

    pub(crate) fn catalog(&mut self, value: &[u8]) -> Result<(), RestoreError> {
        let catalog: Catalog = envelope::decode_nested(value, CATALOG_DEPTH_MAX).map_err(|_| {
            RestoreError::new(
                "the list of types is corrupt; restore this node from another one or from a backup",
            )
        })?;
        for (name, active) in &catalog.active {
            self.registry
                .check(name, active, catalog.shape(name), catalog.is_alone())
                .map_err(|error| RestoreError::new(error.to_string()))?;
        }
        if catalog.shapes.has_tried_values {
            self.types.marked = Encoding::Marked;
        }
        *self.types.group.catalog() = catalog;
        Ok(())
    }

    /// Adds a pair of the value of type `name` in `shard`, which is one of the sorted `shards`.
    pub(crate) fn pair(
        &mut self,
        shards: &[Arc<Shard>],
        (shard, name): (&ShardKey, &str),
        (key, value): (&[u8], &[u8]),
    ) -> Result<(), RestoreError> {
        if self.pending.last().is_none_or(|(it, own, _)| it.key() != shard || own.name != name) {
            if self.pending_bytes >= PENDING_BYTES {
                self.decode_pending()?;
            }
            let index = shards.binary_search_by(|it| it.key().cmp(shard)).ok();
            let is_active = self.types.group.catalog().active.contains_key(name);
            let index = index.filter(|_| is_active).ok_or_else(|| damaged("value", shard))?;
            let own = self.registry.get(name).map_err(|_| {
                RestoreError::new(format!(
                    "this program has no type `{name:.64}`, but {shard} has a value of it; run a \
                     program that registers it, to which `quorate_node::App` gives the commands \
                     of `quorate`; it can go once `type remove` has removed all its values"
                ))
            })?;
            self.pending.push((Arc::clone(&shards[index]), own, Pairs::new()));
        }
        let (.., pairs) = self.pending.last_mut().expect("it was just added");
        self.pending_bytes += key.len() + value.len();
        pairs.insert(key.into(), value.into());
        Ok(())
    }

    fn decode_pending(&mut self) -> Result<(), RestoreError> {
        let mut pending = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        if pending.is_empty() {
            return Ok(());
        }
        on_deep_stack(|| pending.drain(..).try_for_each(|it| self.decode(&it.0, it.1, it.2)))
    }

    /// Restores one value of a replicated type from a checkpoint, and adds it to `shard`. Also
    /// records the stored fields that this program would drop.
    ///
    /// `own` is the type as this program defines it. `pairs` are the key-value pairs into which the
    /// checkpoint has split the value.
    fn decode(&mut self, shard: &Shard, own: &Type, pairs: Pairs) -> Result<(), RestoreError> {
        let (id, pairs) = ((shard.key().clone(), own.name), Arc::new(pairs));
        let unreadable = |problem: ImageError| {
            let value = describe(&id);
            RestoreError::new(format!(
                "this program cannot decode {value}: {problem}; {ADD_DEFAULTS}"
            ))
        };
        let undecodable = |error| unreadable(ImageError::Decode(error));
        let (encoding, whole) = image::whole(&pairs, self.types.marked).map_err(undecodable)?;
        let value = (own.decode)(&whole, &pairs).map_err(undecodable)?;
        // Encode the value again, to get the pairs that this program would have stored.
        let image = value.sketch(encoding).and_then(image::Sketch::finish).map_err(unreadable)?;
        let mut state = shard.state.write().unwrap_or_else(PoisonError::into_inner);
        // The shard has one row per value in `TABLE`, with the value's revision. The checkpoint is
        // corrupt if that row is missing or invalid, or if the value occurs twice.
        let row = state.cold.is_none().then(|| state.row(TABLE, own.name.as_bytes())).flatten();
        if !row.is_some_and(|row| row::is_valid(row.view())) || state.values.get(id.1).is_some() {
            return Err(damaged("value", &id.0));
        }
        let TypesState { group, stored, corrections, .. } = &mut self.types;
        let mut stored = stored.lock();
        // After a code change, this program's pairs may differ from the stored ones. If so, search
        // for fields that it has dropped. The differing pairs go into `corrections`, which the next
        // checkpoint writes.
        let changes = stored.restored(&id, image, &pairs, group).map_err(unreadable)?;
        if !changes.is_empty() {
            let entries = if encoding == Encoding::Plain { pairs } else { Arc::default() };
            self.losses.entry(own.name).or_default().add(own, (&whole, &entries), &*value);
        }
        state.values.insert(own.name, value, encoding);
        // Rebuild the group's indexes of the namespaces with waiting effects, and with values.
        outbox::list(group, own.name, shard.key(), ShardView { state: &state });
        group.with_usage(own.name, |usage| usage.namespaces.insert(shard.key().clone()));
        corrections.extend(changes);
        Ok(())
    }

    /// Ends the restore, and returns the state of the group's types.
    ///
    /// A shard has one row in `TABLE` for each of its replicated values, with the value's revision.
    /// Fails if the checkpoint had such a row without its value.
    pub(crate) fn finish(mut self, shards: &[Arc<Shard>]) -> Result<TypesState, RestoreError> {
        self.decode_pending()?;
        for shard in shards {
            let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
            // Skip a shard that is cold (moved to disk). It has no values, because a shard with
            // values always stays in memory.
            if state.cold.is_none()
                && (ShardView { state: &state }).len(TABLE) != state.values.len()
            {
                return Err(damaged("value", shard.key()));
            }
        }
        let catalog = self.types.group.catalog();
        // For each type, report which stored fields this program would drop or add.
        let edit = |own: &Type| {
            edits::of_checkpoint(own, &catalog, self.losses.remove(own.name).unwrap_or_default())
        };
        self.types.edits = self.registry.iter().filter_map(edit).collect();
        drop(catalog);
        Ok(self.types)
    }
}
