//! A value as it was when a checkpoint began, and its pairs.
//!
//! ```text
//! 0 u32 BE | chunk u32 BE    a chunk of the encoded fields, in which each map is only its number
//! number u32 BE | key        an entry of that map: (key, value)
//! ```

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::{decode, encode};
use super::stored_map::{self, Encoded, Frozen, Pairs, Visit};

/// The fields are cut into chunks, because the values of a checkpoint are limited.
const CHUNK_BYTES: usize = 1 << 20;

/// The parts of a value: its fields, and then its maps. An absent value has none.
#[derive(Clone, Default)]
pub(crate) struct Image(Vec<Arc<dyn Frozen>>);

impl Image {
    /// Encodes the fields of `value`, and freezes its maps in constant time.
    pub(super) fn of(value: &impl Serialize) -> Result<Self, String> {
        let (fields, mut parts) = stored_map::collecting(|| encode(value));
        parts.insert(0, Arc::new(Fields(fields?)));
        Ok(Self(parts))
    }

    /// Calls `visit` with the old and the new form of each pair that differs from `old`.
    pub(super) fn compare(&self, old: &Self, visit: Visit<'_>) {
        for number in 0..self.0.len().max(old.0.len()) {
            let prefix = u32::try_from(number).expect("maps are numbered in 32 bits").to_be_bytes();
            let numbered = |(key, value): Encoded| ([&prefix[..], &key].concat(), value);
            let mut visit = |old: Option<Encoded>, new: Option<Encoded>| {
                if old != new {
                    visit(old.map(numbered), new.map(numbered));
                }
            };
            match (old.0.get(number), self.0.get(number)) {
                (Some(old), Some(new)) => new.compare(&**old, &mut visit),
                (Some(old), None) => old.for_each(&mut |pair| visit(Some(pair), None)),
                (None, new) => new.into_iter().for_each(|new| {
                    new.for_each(&mut |pair| visit(None, Some(pair)));
                }),
            }
        }
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Image").field("parts", &self.0.len()).finish()
    }
}

/// Decodes a value from its pairs.
pub(super) fn restore<T: DeserializeOwned>(pairs: &Arc<Pairs>) -> Result<T, String> {
    let fields = stored_map::values_of(pairs, 0).collect::<Vec<_>>().concat();
    stored_map::restoring(pairs, || decode(&fields))
}

/// The encoded fields of a value.
struct Fields(Vec<u8>);

impl Fields {
    fn chunk(&self, number: usize) -> Option<Encoded> {
        let key = u32::try_from(number).ok()?.to_be_bytes();
        Some((key.to_vec(), self.0.chunks(CHUNK_BYTES).nth(number)?.to_vec()))
    }
}

impl Frozen for Fields {
    fn for_each(&self, visit: &mut dyn FnMut(Encoded)) {
        (0..).map_while(|number| self.chunk(number)).for_each(visit);
    }

    fn compare(&self, old: &dyn Frozen, visit: Visit<'_>) {
        let old: &Self = (old as &dyn std::any::Any).downcast_ref().expect("fields come first");
        for number in 0..self.0.len().max(old.0.len()).div_ceil(CHUNK_BYTES) {
            visit(old.chunk(number), self.chunk(number));
        }
    }
}
