//! Lists and maps in JSON whose parsing stops at their limit.
//!
//! An item of three bytes can take hundreds in memory, so the limit on the body is not enough.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// The start of the error. Serde's errors have no other way to carry their kind.
const EXCEEDED: &str = "too many items";

/// Returns whether parsing has stopped at a limit.
pub(super) fn is_exceeded(error: &serde_json::Error) -> bool {
    error.to_string().starts_with(EXCEEDED)
}

/// Reads a list of at most `MAX` items.
pub(super) fn list<'de, const MAX: usize, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    from.deserialize_seq(AtMost::<Vec<T>>(MAX, PhantomData))
}

/// Reads a map of at most `MAX` texts.
pub(super) fn map<'de, const MAX: usize, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    from.deserialize_map(AtMost::<BTreeMap<String, String>>(MAX, PhantomData))
}

struct AtMost<C>(usize, PhantomData<C>);

impl<C> AtMost<C> {
    fn check<E: Error>(&self, count: usize) -> Result<(), E> {
        if count > self.0 {
            return Err(E::custom(format_args!("{EXCEEDED}: at most {} are allowed", self.0)));
        }
        Ok(())
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for AtMost<Vec<T>> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
            self.check(list.len())?;
        }
        Ok(list)
    }
}

impl<'de> Visitor<'de> for AtMost<BTreeMap<String, String>> {
    type Value = BTreeMap<String, String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = BTreeMap::new();
        while let Some((name, value)) = entries.next_entry()? {
            map.insert(name, value);
            self.check(map.len())?;
        }
        Ok(map)
    }
}
