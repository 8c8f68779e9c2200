//! Reads of many keys.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The approximate size of a key-value pair in a reply, excluding the key and the value.
pub(crate) const PAIR_BYTES: usize = 32;

/// One version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created the key.
    pub created: i64,
    /// The revision that wrote this version.
    pub modified: i64,
    /// The number of puts since the creation, including that one. A delete has 0.
    pub version: i64,
    /// The lease, or 0.
    pub lease: i64,
}

impl KeyValue {
    /// Returns about how many bytes the pair takes in a reply.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.value.len() + PAIR_BYTES
    }
}

/// Consecutive keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange<'a> {
    /// The first key.
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// The key after the last. Empty selects only `key`, and a zero byte all keys from it on.
    #[serde(with = "serde_bytes")]
    pub end: &'a [u8],
}

impl<'a> KeyRange<'a> {
    /// All keys.
    pub const ALL: Self = Self { key: &[0], end: &[0] };

    /// Returns whether `key` is in the range.
    pub fn contains(self, key: &[u8]) -> bool {
        RangeBounds::<[u8]>::contains(&self.bounds(), key)
    }

    pub(crate) const fn bounds(self) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
        let to = match self.end {
            [] => Bound::Included(self.key),
            [0] => Bound::Unbounded,
            end => Bound::Excluded(end),
        };
        (Bound::Included(self.key), to)
    }
}

/// The field by which a [`Range`] sorts. Equal ones stay in the order of their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each is a field of `KeyValue`")]
#[non_exhaustive]
pub enum SortBy {
    #[default]
    Key,
    Version,
    Created,
    Modified,
    Value,
}

/// A read: it selects keys, counts them, filters them, sorts them, and returns the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range<'a> {
    /// The keys.
    #[serde(borrow)]
    pub keys: KeyRange<'a>,
    /// The revision to read at, or `None` for the newest.
    pub revision: Option<i64>,
    /// The filter for [`KeyValue::created`]: its least and its greatest value.
    pub created: (i64, i64),
    /// The same for [`KeyValue::modified`].
    pub modified: (i64, i64),
    /// The order.
    pub sort_by: SortBy,
    /// Whether the greatest come first.
    pub is_descending: bool,
    /// The most pairs to return.
    pub limit: u64,
    /// Whether the pairs have their values.
    pub with_values: bool,
}

impl<'a> Range<'a> {
    /// Returns the read of all `keys` at the newest revision.
    pub const fn new(keys: KeyRange<'a>) -> Self {
        Self {
            keys,
            revision: None,
            created: (0, i64::MAX),
            modified: (0, i64::MAX),
            sort_by: SortBy::Key,
            is_descending: false,
            limit: u64::MAX,
            with_values: true,
        }
    }

    /// Returns whether the result is in the ascending order of its keys.
    pub fn is_in_key_order(&self) -> bool {
        self.sort_by == SortBy::Key && !self.is_descending
    }

    /// Sorts `pairs`, cuts them to the limit, and removes unwanted values.
    pub fn arrange(&self, pairs: &mut Vec<KeyValue>) {
        if !self.is_in_key_order() {
            pairs.sort_by(|a, b| {
                let order = match self.sort_by {
                    SortBy::Key => a.key.cmp(&b.key),
                    SortBy::Version => a.version.cmp(&b.version),
                    SortBy::Created => a.created.cmp(&b.created),
                    SortBy::Modified => a.modified.cmp(&b.modified),
                    SortBy::Value => a.value.cmp(&b.value),
                };
                if self.is_descending { order.reverse() } else { order }
            });
        }
        pairs.truncate(usize::try_from(self.limit).unwrap_or(usize::MAX));
        if !self.with_values {
            pairs.iter_mut().for_each(|pair| pair.value = Bytes::new());
        }
    }
}

/// The result of a [`Range`] over its keys before `next`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The pairs to return.
    pub pairs: Vec<KeyValue>,
    /// The number of keys.
    pub count: u64,
    /// The number of keys that pass the filters.
    pub matched: u64,
    /// The first key that was not examined, or `None` if there is none.
    pub next: Option<Bytes>,
}
