//! The values of the last checkpoint, and their digests.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_replicator::Pair;
use quorate_replicator::application::Digests;

use super::catalog::{GroupTypes, ValueId, describe, short_hash};
use super::encoding::Encoding;
use super::image::Image;
use super::map::Map;
use super::stored_map::{Encoded, Pairs};
use crate::checkpoint::layout;

/// A smaller value is not held against the size limit of its namespace.
const LARGE_BYTES: u64 = 4 << 10;

/// The thread that stores a checkpoint brings this up to date.
#[derive(Debug, Default)]
pub(super) struct Stored {
    /// Each with the size of its pairs.
    images: BTreeMap<ValueId, (Image, u64)>,
    /// The sum of the hashes of each value's pairs. Equal values can differ in the plain encoding,
    /// so only marked ones have a digest.
    digests: Map<ValueId, u64>,
    total: u64,
}

impl Stored {
    /// Returns the pairs that turn the stored value into `new`, if they can be read back.
    /// Otherwise nothing changes.
    pub(super) fn update(
        &mut self,
        id: &ValueId,
        new: Option<Image>,
        group: &GroupTypes,
    ) -> Result<Vec<Pair>, String> {
        let old = self.images.get(id).map(|(image, _)| image);
        let (mut changed, mut gone, mut sums) = (Pairs::new(), Vec::new(), [Sum::default(); 2]);
        Image::compare(old, new.as_ref(), &mut |old, new: Option<Encoded>| {
            old.iter().for_each(|(key, value)| sums[0].add(key, value));
            new.iter().for_each(|(key, value)| sums[1].add(key, value));
            gone.extend(old.map(|(key, _)| key));
            changed.extend(new);
        })?;
        let key = |key: &[u8]| layout::value_key(&id.0, id.1, key);
        let gone =
            gone.iter().filter(|it| !changed.contains_key(*it)).map(|it| Pair::remove(key(it)));
        let put = changed.iter().map(|(it, value)| Pair::put(key(it), value.clone()));
        let pairs: Vec<_> = gone.chain(put).collect();
        let has_failed = group.unstorable().contains_key(id);
        match &new {
            Some(new) if has_failed => new.read_back(new.pairs()?)?,
            Some(new) if !pairs.is_empty() => new.read_back(changed)?,
            _ => {}
        }
        self.record(id, new, sums, group);
        Ok(pairs)
    }

    /// Adds a value that was restored from `found`. Returns the pairs in which this program encodes
    /// it differently: later checkpoints store only changes, and must be equal on all its nodes.
    pub(super) fn restored(
        &mut self,
        id: &ValueId,
        image: Image,
        mut found: Pairs,
        group: &GroupTypes,
    ) -> Result<Vec<Pair>, String> {
        let (mut corrections, mut sum) = (Vec::new(), Sum::default());
        Image::compare(None, Some(&image), &mut |_, pair| {
            let Some((key, value)) = pair else { return };
            sum.add(&key, &value);
            if found.remove(&key).as_ref() != Some(&value) {
                corrections.push((key, value));
            }
        })?;
        if !corrections.is_empty()
            && let Err(problem) = image.read_back(corrections.iter().cloned().collect())
        {
            group.unstorable().insert(id.clone(), unstorable(id, &problem));
        }
        self.record(id, Some(image), [Sum::default(), sum], group);
        let key = |key: &[u8]| layout::value_key(&id.0, id.1, key);
        let put = corrections.into_iter().map(|(it, value)| Pair::put(key(&it), value));
        Ok(put.chain(found.keys().map(|it| Pair::remove(key(it)))).collect())
    }

    fn record(
        &mut self,
        id: &ValueId,
        new: Option<Image>,
        [gone, added]: [Sum; 2],
        group: &GroupTypes,
    ) {
        group.with_usage(id.1, |it| {
            it.stored_bytes = (it.stored_bytes + added.bytes).saturating_sub(gone.bytes)
        });
        let before = self.digests.remove(id);
        self.total ^= before.map_or(0, |sum| digest(id, sum));
        if new.as_ref().is_some_and(|new| new.encoding() == Encoding::Marked) {
            let sum = before.map_or(0, |sum| sum ^ gone.hash) ^ added.hash;
            self.digests.insert(id.clone(), sum);
            self.total ^= digest(id, sum);
        }
        let bytes =
            (self.images.get(id).map_or(0, |it| it.1) + added.bytes).saturating_sub(gone.bytes);
        match bytes >= LARGE_BYTES {
            true => group.large().insert(id.clone(), bytes),
            false => group.large().remove(id),
        };
        match new {
            Some(new) => self.images.insert(id.clone(), (new, bytes)),
            None => self.images.remove(id),
        };
    }

    pub(super) fn digests(&self, program: u64) -> Digests {
        let sums = self.digests.clone();
        let parts = move |max| {
            sums.iter().take(max).map(|(id, sum)| (describe(id), digest(id, *sum))).collect()
        };
        Digests { program, total: self.total, parts: Arc::new(parts) }
    }
}

/// Describes a value that cannot be read back.
pub(super) fn unstorable(id: &ValueId, problem: &str) -> String {
    format!("{} cannot be stored: {problem:.500}", describe(id))
}

fn digest((namespace, name): &ValueId, sum: u64) -> u64 {
    short_hash(&[namespace.as_str().as_bytes(), &[0], name.as_bytes(), &sum.to_le_bytes()])
}

/// The size and the combined hashes of some pairs.
#[derive(Clone, Copy, Default)]
struct Sum {
    bytes: u64,
    hash: u64,
}

impl Sum {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.bytes += (key.len() + value.len()) as u64;
        self.hash ^= short_hash(&[key, value]);
    }
}
