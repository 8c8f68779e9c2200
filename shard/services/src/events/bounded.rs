//! Limits the length of a list while it is decoded, so that a small input cannot cause a large
//! allocation.

use quorate_shard::envelope::Bounded;
use serde::{Deserialize, Deserializer};

pub(crate) fn list<'de, const MAX: usize, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    Bounded::<T, MAX>::deserialize(from).map(|list| list.0)
}
