//! The values of the last checkpoint, and their digests.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_replicator::Pair;
use quorate_replicator::application::Digests;

use super::catalog::{GroupTypes, Unstorable, ValueId, describe, short_hash};
use super::encoding::Encoding;
use super::encoding::unstable::Unstable;
use super::image::{Encoded, EntryHashes, Image, Sketch};
use super::image_error::ImageError;
use super::map::Map;
use super::stored_map::Pairs;
use crate::store::layout;

/// A smaller value is not held against the size limit of its namespace.
const LARGE_BYTES: u64 = 4 << 10;

/// The values as of the last checkpoint. The thread that stores a checkpoint updates them.
#[derive(Debug, Default)]
pub(super) struct Stored {
    values: BTreeMap<ValueId, StoredValue>,
    /// The sum of the hashes of each value's pairs. Equal values can differ in the plain encoding,
    /// so only marked ones have a digest.
    digests: Map<ValueId, u64>,
    total: u64,
}

#[derive(Debug)]
struct StoredValue {
    image: Image,
    sum: Sum,
    entry_hashes: EntryHashes,
    /// The number of checkpoints that have changed it.
    turns: usize,
}

impl Stored {
    /// Returns the pairs that turn the stored value into `new`, if they can be read back.
    /// Otherwise nothing changes.
    pub(super) fn update(
        &mut self,
        id: &ValueId,
        new: Option<Sketch>,
        group: &GroupTypes,
    ) -> Result<Vec<Pair>, ImageError> {
        note(id, new.as_ref().and_then(Sketch::locked_map), group);
        let (old, new) = (self.values.get(id), new.map(Sketch::finish).transpose()?);
        let (mut changed, mut gone, mut change) = (Pairs::new(), Vec::new(), Change::default());
        let base =
            old.filter(|old| Some(old.image.encoding()) == new.as_ref().map(Image::encoding));
        match (base, old) {
            (Some(base), _) => base.image.recheck(&base.entry_hashes, base.turns)?,
            (None, Some(old)) => gone.extend(old.image.pairs()?.into_keys()),
            (None, None) => {}
        }
        change.has_base = base.is_some();
        let (base, hashes) = base.map(|it| (&it.image, &it.entry_hashes)).unzip();
        Image::compare([base, new.as_ref()], hashes, &mut |old, new| {
            change.add([old.as_ref(), new.as_ref()]);
            gone.extend(old.map(|it| it.key));
            changed.extend(new.map(|it| (it.key, it.value)));
        })?;
        let key = |key: &[u8]| layout::value_key(&id.0, id.1, key);
        let gone =
            gone.iter().filter(|it| !changed.contains_key(*it)).map(|it| Pair::remove(key(it)));
        let put = changed.iter().map(|(it, value)| Pair::put(key(it), value.clone()));
        let pairs: Vec<_> = gone.chain(put).collect();
        let has_failed = group.unstorable().contains_key(id);
        match &new {
            Some(new) if has_failed => note(id, new.read_back(new.pairs()?)?, group),
            Some(new) if !pairs.is_empty() => note(id, new.read_back(changed)?, group),
            _ => {}
        }
        self.record(id, new, change, group);
        Ok(pairs)
    }

    /// Adds a value that was restored from `found`. Returns corrections for the pairs that this
    /// program encodes differently. Later checkpoints store only changes, so without the
    /// corrections they could differ between nodes that run the same program.
    pub(super) fn restored(
        &mut self,
        id: &ValueId,
        image: Image,
        found: &Pairs,
        group: &GroupTypes,
    ) -> Result<Vec<Pair>, ImageError> {
        let (mut corrections, mut change, mut shared) = (Vec::new(), Change::default(), 0);
        Image::compare([None, Some(&image)], None, &mut |_, pair| {
            change.add([None, pair.as_ref()]);
            let Some(Encoded { key, value, .. }) = pair else { return };
            let stored = found.get(&key);
            shared += usize::from(stored.is_some());
            if stored != Some(&value) {
                corrections.push((key, value));
            }
        })?;
        let mut gone = Vec::new();
        if shared < found.len() {
            let written = image.pairs()?;
            gone.extend(found.keys().filter(|key| !written.contains_key(*key)));
        }
        if !corrections.is_empty() {
            match image.read_back(corrections.iter().cloned().collect()) {
                Ok(unstable) => note(id, unstable, group),
                Err(cause) => {
                    group.unstorable().insert(id.clone(), Unstorable { id: id.clone(), cause });
                }
            }
        }
        self.record(id, Some(image), change, group);
        let key = |key: &[u8]| layout::value_key(&id.0, id.1, key);
        let put = corrections.into_iter().map(|(it, value)| Pair::put(key(&it), value));
        Ok(put.chain(gone.into_iter().map(|it| Pair::remove(key(it)))).collect())
    }

    fn record(&mut self, id: &ValueId, new: Option<Image>, change: Change, group: &GroupTypes) {
        let old = self.values.remove(id);
        let bytes_before = old.as_ref().map_or(0, |old| old.sum.bytes);
        let base =
            old.filter(|_| change.has_base).map(|it| (it.sum, it.entry_hashes, it.turns + 1));
        let (mut sum, mut entry_hashes, turns) = base.unwrap_or_default();
        let Change { sums: [gone, added], entry_hashes: [gone_entries, added_entries], .. } =
            change;
        sum.bytes = (sum.bytes + added.bytes).saturating_sub(gone.bytes);
        sum.hash ^= gone.hash ^ added.hash;
        for hash in &gone_entries {
            entry_hashes.remove(hash);
        }
        entry_hashes.extend(added_entries);
        let bytes = sum.bytes;
        group.with_usage(id.1, |it| it.stored_bytes = it.stored_bytes + bytes - bytes_before);
        self.total ^= self.digests.remove(id).map_or(0, |sum| digest(id, sum));
        if new.as_ref().is_some_and(|new| new.encoding() != Encoding::Plain) {
            self.digests.insert(id.clone(), sum.hash);
            self.total ^= digest(id, sum.hash);
        }
        match bytes >= LARGE_BYTES {
            true => group.large().insert(id.clone(), bytes),
            false => group.large().remove(id),
        };
        self.values
            .extend(new.map(|image| (id.clone(), StoredValue { image, sum, entry_hashes, turns })));
    }

    pub(super) fn digests(&self, program: u64) -> Digests {
        let sums = self.digests.clone();
        let parts = move |max| {
            sums.iter().take(max).map(|(id, sum)| (describe(id), digest(id, *sum))).collect()
        };
        Digests { program, total: self.total, parts: Arc::new(parts) }
    }
}

fn note(id: &ValueId, unstable: Option<Unstable>, group: &GroupTypes) {
    unstable.into_iter().for_each(|it| group.note_unstable(format_args!("{}", describe(id)), &it));
}

fn digest((namespace, name): &ValueId, sum: u64) -> u64 {
    short_hash(&[namespace.as_str().as_bytes(), &[0], name.as_bytes(), &sum.to_le_bytes()])
}

/// The size and the combined hashes of some pairs.
#[derive(Clone, Copy, Debug, Default)]
struct Sum {
    bytes: u64,
    hash: u64,
}

/// The pairs that a checkpoint removes from a value, and those that it adds.
#[derive(Default)]
struct Change {
    /// Whether the other pairs stay. They do not if the value has gone, or has a new encoding.
    has_base: bool,
    sums: [Sum; 2],
    entry_hashes: [Vec<u64>; 2],
}

impl Change {
    fn add(&mut self, pairs: [Option<&Encoded>; 2]) {
        for (side, pair) in pairs.into_iter().enumerate() {
            let Some(Encoded { key, value, digest, entry_hash }) = pair else { continue };
            self.sums[side].bytes += (key.len() + value.len()) as u64;
            self.sums[side].hash ^= digest.unwrap_or_else(|| short_hash(&[key, value]));
            self.entry_hashes[side].extend(entry_hash);
        }
    }
}
