//! Finds a field of a JSON object by its name or dotted path.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// The fields of a JSON object, including duplicates. The values stay unparsed, so that large
/// numbers lose no digits.
#[derive(Default)]
pub(super) struct Fields<'a>(pub(super) Vec<(String, &'a RawValue)>);

impl<'a> Fields<'a> {
    /// Returns the values of all fields named `path`. If there is none, treats `path` as a dotted
    /// path into nested objects, such as `user.id`.
    ///
    /// Each value is returned as JSON text. Several values mean that the object has the field
    /// twice.
    pub(super) fn find(&self, path: &str) -> Vec<&'a str> {
        let named = self.0.iter().filter(|(name, _)| name == path).map(|(_, raw)| raw.get());
        let nested = self.0.iter().filter_map(|(name, raw)| {
            let rest = path.strip_prefix(name.as_str())?.strip_prefix('.')?;
            Some(serde_json::from_str::<Self>(raw.get()).ok()?.find(rest))
        });
        let named = Vec::from_iter(named);
        if named.is_empty() { nested.flatten().collect() } else { named }
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self::default())
    }
}

/// `Fields` is its own visitor: an empty list collects the object's entries in their order.
impl<'de> Visitor<'de> for Fields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}
