//! Writes the catalog and the changed values to a checkpoint, and restores them.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

use quorate_replicator::{CheckpointPairs, GroupId, Pair, Position, RestoreError, ShardKey};

use super::catalog::{Catalog, GroupTypes};
use super::image::Image;
use super::registry::{Registry, Type};
use super::row::{self, TABLE};
use super::stored_map::{Encoded, Pairs};
use crate::shard::{Shard, ShardView};
use crate::shard_loader::damaged;
use crate::{envelope, layout};

/// The namespace and the type of a value.
type ValueId = (ShardKey, &'static str);

/// What the apply thread keeps about the types of its group.
#[derive(Debug)]
pub(crate) struct TypesState {
    pub(crate) group: Arc<GroupTypes>,
    /// The position that precedes the frames of the current batch.
    pub(crate) before_batch: Position,
    /// The values that have changed or gone since the last checkpoint.
    changed: BTreeMap<ValueId, Arc<Shard>>,
    /// The values of the last checkpoint.
    images: BTreeMap<ValueId, Image>,
    /// Turn the restored checkpoint into the one that this program would have written.
    corrections: Vec<Pair>,
}

impl TypesState {
    pub(crate) fn new() -> Self {
        Self {
            group: Arc::default(),
            before_batch: Position { group: GroupId::new(0), epoch: 0, index: 0, slot: 0 },
            changed: BTreeMap::new(),
            images: BTreeMap::new(),
            corrections: Vec::new(),
        }
    }

    pub(super) fn changed(&mut self, shard: &Arc<Shard>, name: &'static str) {
        self.changed.insert((shard.key().clone(), name), Arc::clone(shard));
    }

    pub(super) fn removed(&mut self, shard: &Arc<Shard>, name: &'static str) {
        self.group.with_usage(name, |usage| usage.values -= 1);
        let id = (shard.key().clone(), name);
        if self.images.contains_key(&id) {
            self.changed(shard, name);
        } else {
            self.changed.remove(&id);
        }
    }

    /// Encodes the fields of the changed values. The returned pairs compare and encode their maps.
    ///
    /// # Panics
    ///
    /// If a value cannot be encoded. This stops the group.
    pub(crate) fn begin_checkpoint(&mut self) -> CheckpointPairs {
        let mut changes = Vec::with_capacity(self.changed.len());
        for (id, shard) in std::mem::take(&mut self.changed) {
            let state = shard.state.read().unwrap_or_else(PoisonError::into_inner);
            let new = state.values.get(id.1).map(|value| {
                value.image().unwrap_or_else(|problem| {
                    panic!("the value of `{}` in {} cannot be encoded: {problem}", id.1, id.0)
                })
            });
            let old = match &new {
                Some(new) => self.images.insert(id.clone(), new.clone()),
                None => self.images.remove(&id),
            };
            changes.push((id, old.unwrap_or_default(), new.unwrap_or_default()));
        }
        let group = Arc::clone(&self.group);
        let changes = changes.into_iter().flat_map(move |(id, old, new)| {
            let (pairs, grown) = changed_pairs(&id, &old, &new);
            group.with_usage(id.1, |it| {
                it.stored_bytes = it.stored_bytes.wrapping_add_signed(grown)
            });
            pairs
        });
        let corrections = std::mem::take(&mut self.corrections);
        Box::new(self.catalog_pair().into_iter().chain(corrections).chain(changes))
    }

    fn catalog_pair(&self) -> Option<Pair> {
        let (catalog, mut encoded) = (self.group.catalog(), Vec::new());
        envelope::write_body(&mut encoded, &*catalog);
        (*catalog != Catalog::default()).then(|| Pair::put(layout::CATALOG_KEY, encoded))
    }
}

/// Returns the pairs that turn `old` into `new`, and the number of bytes that they add.
fn changed_pairs((shard, name): &ValueId, old: &Image, new: &Image) -> (Vec<Pair>, i64) {
    let (mut pairs, mut grown) = (Vec::new(), 0);
    let size =
        |pair: &Option<Encoded>| pair.as_ref().map_or(0, |it| it.0.len() + it.1.len()) as i64;
    new.compare(old, &mut |old, new| {
        grown += size(&new) - size(&old);
        let gone = old.filter(|old| new.as_ref().is_none_or(|new| new.0 != old.0));
        pairs.extend(gone.map(|(key, _)| Pair::remove(layout::value_key(shard, name, &key))));
        pairs.extend(new.map(|(key, it)| Pair::put(layout::value_key(shard, name, &key), it)));
    });
    (pairs, grown)
}

/// Restores the catalog and the values of a group. They follow all shards in a checkpoint.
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
