//! Shows encoded data as JSON, without its type.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

/// Unlike a `Value`, this also accepts bytes, and keys that are no strings.
pub(super) struct AnyJson(pub(super) Value);

impl<'de> Deserialize<'de> for AnyJson {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(AnyVisitor).map(Self)
    }
}

struct AnyVisitor;

macro_rules! scalars {
    ($($method:ident($kind:ty))*) => {$(
        fn $method<E>(self, scalar: $kind) -> Result<Value, E> {
            Ok(scalar.into())
        }
    )*};
}

impl<'de> Visitor<'de> for AnyVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars! {
        visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64)
        visit_str(&str) visit_bytes(&[u8])
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, source: D) -> Result<Value, D::Error> {
        source.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let elements = std::iter::from_fn(|| list.next_element().transpose());
        elements.map(|element| element.map(|AnyJson(value)| value)).collect()
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut entries = Vec::new();
        while let Some((AnyJson(key), AnyJson(value))) = map.next_entry()? {
            entries.push((key, value));
        }
        // A key within a key would be escaped again at each level.
        if entries.iter().any(|(key, _)| key.is_array() || key.is_object()) {
            return Ok(entries.into_iter().map(|(key, value)| vec![key, value]).collect());
        }
        let text = |key: Value| key.as_str().map_or_else(|| key.to_string(), Into::into);
        Ok(entries.into_iter().map(|(key, value)| (text(key), value)).collect())
    }
}
