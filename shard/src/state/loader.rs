//! Restores the catalog and the values of a group from a checkpoint.

use std::sync::{Arc, PoisonError};

use quorate_replicator::{Pair, RestoreError, ShardKey};

use super::catalog::Catalog;
use super::checkpoint::{TypesState, ValueId};
use super::image::Image;
use super::registry::{Registry, Type};
use super::row::{self, TABLE};
use super::stored_map::Pairs;
use crate::shard::{Shard, ShardView};
use crate::shard_loader::damaged;
use crate::{envelope, layout};

/// Reads the pairs of the catalog and of the values, which follow all shards in a checkpoint.
pub(crate) struct ValueLoader<'a> {
    registry: &'a Registry,
    types: TypesState,
    current: Option<(Arc<Shard>, &'a Type, Pairs)>,
}

impl<'a> ValueLoader<'a> {
    pub(crate) fn new(registry: &'a Registry) -> Self {
        Self { registry, types: TypesState::new(), current: None }
    }

    pub(crate) fn catalog(&mut self, value: &[u8]) -> Result<(), RestoreError> {
        let catalog: Catalog = envelope::decode_body(value).map_err(|_| {
            RestoreError::new(
                "the list of types is damaged; restore this node from another one or from a backup",
            )
        })?;
        for (name, active) in &catalog.active {
            self.registry.check(name, active).map_err(RestoreError::new)?;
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
        if self.current.as_ref().is_none_or(|(it, own, _)| it.key() != shard || own.name != name) {
            self.finish_value()?;
            let index = shards.binary_search_by(|it| it.key().cmp(shard)).ok();
            let is_active = self.types.group.catalog().active.contains_key(name);
            let index = index.filter(|_| is_active).ok_or_else(|| damaged("value", shard))?;
            let own = self.registry.get(name).map_err(RestoreError::new)?;
            self.current = Some((Arc::clone(&shards[index]), own, Pairs::new()));
        }
        let (.., pairs) = self.current.as_mut().expect("it was just set");
        pairs.insert(key.into(), value.into());
        Ok(())
    }

    fn finish_value(&mut self) -> Result<(), RestoreError> {
        let Some((shard, own, pairs)) = self.current.take() else { return Ok(()) };
        let (id, pairs) = ((shard.key().clone(), own.name), Arc::new(pairs));
        let restored = (own.restore)(&pairs).and_then(|value| Ok((value.image()?, value)));
        let (image, value) = restored.map_err(|problem| {
            RestoreError::new(format!(
                "this program cannot decode the value of `{}` in {}: {problem}; if another version \
                 of the program has stored it, give new fields a `#[serde(default)]`, and keep \
                 the names and types of the others",
                id.1, id.0
            ))
        })?;
        let mut state = shard.state.write().unwrap_or_else(PoisonError::into_inner);
        let row = state.cold.is_none().then(|| state.row(TABLE, own.name.as_bytes())).flatten();
        if !row.is_some_and(|row| row::is_valid(row.view())) || state.values.get(id.1).is_some() {
            return Err(damaged("value", &id.0));
        }
        state.values.insert(own.name, value);
        self.correct(&id, Arc::unwrap_or_clone(pairs), &image);
        self.types.images.insert(id, image);
        Ok(())
    }

    /// Notes where another program has encoded a value differently. Later checkpoints store only
    /// changes, and must be equal on all nodes that run this program.
    fn correct(&mut self, (shard, name): &ValueId, mut stored: Pairs, image: &Image) {
        let (corrections, mut bytes) = (&mut self.types.corrections, 0);
        image.compare(&Image::default(), &mut |_, pair| {
            let (key, value) = pair.expect("nothing was removed");
            bytes += (key.len() + value.len()) as u64;
            if stored.remove(&key).as_ref() != Some(&value) {
                corrections.push(Pair::put(layout::value_key(shard, name, &key), value));
            }
        });
        corrections
            .extend(stored.keys().map(|it| Pair::remove(layout::value_key(shard, name, it))));
        self.types.group.with_usage(name, |usage| {
            (usage.values, usage.stored_bytes) = (usage.values + 1, usage.stored_bytes + bytes);
        });
    }

    /// Checks that each row that stands for a value has one.
    pub(crate) fn finish(mut self, shards: &[Arc<Shard>]) -> Result<TypesState, RestoreError> {
        self.finish_value()?;
        for shard in shards {
            let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
            // A shard with such rows is never cold.
            if state.cold.is_none()
                && (ShardView { state: &state }).len(TABLE) != state.values.len()
            {
                return Err(damaged("value", shard.key()));
            }
        }
        Ok(self.types)
    }
}
