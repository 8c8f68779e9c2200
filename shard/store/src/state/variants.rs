//! The names of the variants of a command.

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Deserializer, Error as _, Visitor};

/// Returns the variants of `T`, or none if serde does not encode it as an enum.
pub(super) fn of_type<T: DeserializeOwned>() -> &'static [&'static str] {
    let mut variants = &[][..];
    // The probe has no data, so it always fails.
    let _ = T::deserialize(Probe(&mut variants));
    variants
}

/// Returns the variant of an encoded enum: a string, or the key of a map with one entry.
pub(super) fn of_encoded(bytes: &[u8]) -> Option<&str> {
    const MAP_OF_ONE: u8 = 0x81;
    let bytes = bytes.strip_prefix(&[crate::msgpack::MARK]).unwrap_or(bytes);
    rmp_serde::from_slice(bytes.strip_prefix(&[MAP_OF_ONE]).unwrap_or(bytes)).ok()
}

/// Records the variants that a type offers to its deserializer.
struct Probe<'a>(&'a mut &'static [&'static str]);

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = variants;
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _visitor: V) -> Result<V::Value, Error> {
        Err(Error::custom("a probe has no data"))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}
