//! One entry of a checkpoint.

use bytes::Bytes;

/// A checkpoint entry: a key with its value, or the removal of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The key; keys are ordered by their bytes.
    pub key: Bytes,
    /// The value; `None` if the key was removed.
    pub value: Option<Bytes>,
}

impl Pair {
    /// Returns a pair that sets `key` to `value`.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { key: key.into(), value: Some(value.into()) }
    }

    /// Returns a pair that removes `key`.
    pub fn remove(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), value: None }
    }
}
