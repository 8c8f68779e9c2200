//! Writes the catalog and the changed values to a checkpoint.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError};

use quorate_replicator::{CheckpointPairs, GroupId, Pair, Position, ShardKey};

use super::catalog::{Catalog, GroupTypes};
use super::image::Image;
use super::stored_map::Encoded;
use crate::shard::Shard;
use crate::{envelope, layout};

/// The namespace and the type of a value.
pub(super) type ValueId = (ShardKey, &'static str);

/// What the apply thread keeps about the types of its group.
#[derive(Debug)]
pub(crate) struct TypesState {
    pub(crate) group: Arc<GroupTypes>,
    /// The position that precedes the frames of the current batch.
    pub(crate) before_batch: Position,
    /// The values that have changed or gone since the last checkpoint.
    changed: BTreeMap<ValueId, Arc<Shard>>,
    /// The values of the last checkpoint.
    pub(super) images: BTreeMap<ValueId, Image>,
    /// Turn the restored checkpoint into the one that this program would have written.
    pub(super) corrections: Vec<Pair>,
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

    /// Returns whether the next checkpoint encodes a value, whose size is unknown until then.
    pub(crate) fn has_changed_values(&self) -> bool {
        !self.changed.is_empty()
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
