//! Decodes the MessagePack that clients and nodes write.
//!
//! The decoder of `rmp-serde` accepts every representation of a value, such as a struct as a map or
//! as a byte string. It compiles all of them for each of the protocol's 200 types and fields, which
//! more than doubles the code of this crate. This decoder accepts only the representation that the
//! encoder of `rmp-serde` writes:
//!
//! | type | representation |
//! |---|---|
//! | struct, tuple, list | an array |
//! | newtype struct, `Some` | the inner value |
//! | `None`, `()` | nil |
//! | unit variant | its name |
//! | other variant | a map from its name to its content |
//!
//! The type must determine the representation, so untagged enums and flattened fields fail.

use std::fmt::Display;

use rmp::{Marker, decode};
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{self, Deserialize, DeserializeSeed, Visitor};

/// Maximum nesting depth, so that a hostile body cannot overflow the stack.
const DEPTH_MAX: u32 = 16;

/// Decodes a body, and rejects trailing bytes.
pub(crate) fn decode_all<'de, T: Deserialize<'de>>(body: &'de [u8]) -> Result<T, Mismatch> {
    let mut decoder = Decoder { rest: body, depth: 0, variants: 0 };
    let value = T::deserialize(&mut decoder)?;
    if decoder.rest.is_empty() { Ok(value) } else { Err(Mismatch) }
}

/// The body is not a value of the expected type. Carries no details, to avoid echoing peer input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the body is not of the expected type")]
pub(crate) struct Mismatch;

impl de::Error for Mismatch {
    fn custom<T: Display>(_: T) -> Self {
        Self
    }
}

struct Decoder<'de> {
    rest: &'de [u8],
    /// Number of arrays and maps that are being decoded.
    depth: u32,
    /// Number of newtype variants that are being decoded. A boxed one can contain itself.
    variants: u32,
}

// These methods are not generic, so they are compiled once.
impl<'de> Decoder<'de> {
    fn peek(&self) -> Option<Marker> {
        self.rest.first().copied().map(Marker::from_u8)
    }

    fn nil(&mut self) -> Result<(), Mismatch> {
        decode::read_nil(&mut self.rest).map_err(|_| Mismatch)
    }

    fn bool(&mut self) -> Result<bool, Mismatch> {
        decode::read_bool(&mut self.rest).map_err(|_| Mismatch)
    }

    fn unsigned(&mut self) -> Result<u64, Mismatch> {
        decode::read_int(&mut self.rest).map_err(|_| Mismatch)
    }

    fn signed(&mut self) -> Result<i64, Mismatch> {
        decode::read_int(&mut self.rest).map_err(|_| Mismatch)
    }

    fn bytes(&mut self) -> Result<&'de [u8], Mismatch> {
        let length = decode::read_bin_len(&mut self.rest).map_err(|_| Mismatch)?;
        self.take(length)
    }

    fn str(&mut self) -> Result<&'de str, Mismatch> {
        let length = decode::read_str_len(&mut self.rest).map_err(|_| Mismatch)?;
        str::from_utf8(self.take(length)?).map_err(|_| Mismatch)
    }

    fn take(&mut self, length: u32) -> Result<&'de [u8], Mismatch> {
        self.rest.split_off(..length as usize).ok_or(Mismatch)
    }

    fn array(&mut self) -> Result<Items<'_, 'de>, Mismatch> {
        let length = decode::read_array_len(&mut self.rest).map_err(|_| Mismatch)?;
        self.items(length)
    }

    fn map(&mut self) -> Result<Items<'_, 'de>, Mismatch> {
        let length = decode::read_map_len(&mut self.rest).map_err(|_| Mismatch)?;
        self.items(length)
    }

    fn items(&mut self, length: u32) -> Result<Items<'_, 'de>, Mismatch> {
        let left = length as usize;
        // Each item takes at least one byte. A list reserves memory for its announced length.
        if self.depth == DEPTH_MAX || left > self.rest.len() {
            return Err(Mismatch);
        }
        self.depth += 1;
        Ok(Items { decoder: self, left })
    }

    fn variant(&mut self) -> Result<Variant<'_, 'de>, Mismatch> {
        let has_content = self.peek() == Some(Marker::FixMap(1));
        if has_content {
            self.take(1)?;
        }
        Ok(Variant { name: self.str()?, content: has_content.then_some(self) })
    }
}

/// Defines methods of a `Deserializer` that pass the result of `$read` to `$visit`.
macro_rules! scalars {
    ($($read:ident => $visit:ident: $($method:ident)+;)+) => {
        $($(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
            visitor.$visit(self.$read()?)
        })+)+
    };
}

impl<'de> de::Deserializer<'de> for &mut Decoder<'de> {
    type Error = Mismatch;

    fn is_human_readable(&self) -> bool {
        false
    }

    // The visitors of narrower integers check the range.
    scalars! {
        bool => visit_bool: deserialize_bool;
        unsigned => visit_u64: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64;
        signed => visit_i64: deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64;
        bytes => visit_borrowed_bytes: deserialize_bytes deserialize_byte_buf;
        str => visit_borrowed_str: deserialize_str deserialize_string;
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        self.nil()?;
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        if self.peek() != Some(Marker::Null) {
            return visitor.visit_some(self);
        }
        self.nil()?;
        visitor.visit_none()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let mut items = self.array()?;
        let value = visitor.visit_seq(&mut items);
        items.end()?;
        value
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        _length: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _length: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        let mut items = self.map()?;
        let value = visitor.visit_map(&mut items);
        items.end()?;
        value
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_enum(self.variant()?)
    }

    /// Fails: the protocol has no type that needs this method or those that forward to it.
    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Mismatch> {
        Err(Mismatch)
    }

    serde::forward_to_deserialize_any! { f32 f64 char unit_struct identifier ignored_any }
}

/// The remaining elements of an array, or entries of a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl Items<'_, '_> {
    /// Fails if the type has fewer items than the body.
    fn end(self) -> Result<(), Mismatch> {
        self.decoder.depth -= 1;
        if self.left == 0 { Ok(()) } else { Err(Mismatch) }
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Mismatch;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Mismatch> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        Ok(Some(seed.deserialize(&mut *self.decoder)?))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Mismatch;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Mismatch> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Mismatch> {
        seed.deserialize(&mut *self.decoder)
    }
}

/// An enum variant whose name has been read.
struct Variant<'a, 'de> {
    name: &'de str,
    /// `None` for a unit variant.
    content: Option<&'a mut Decoder<'de>>,
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Mismatch;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Mismatch> {
        Ok((seed.deserialize(BorrowedStrDeserializer::new(self.name))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Mismatch;

    fn unit_variant(self) -> Result<(), Mismatch> {
        if self.content.is_none() { Ok(()) } else { Err(Mismatch) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Mismatch> {
        let decoder = self.content.filter(|it| it.variants < DEPTH_MAX).ok_or(Mismatch)?;
        decoder.variants += 1;
        let value = seed.deserialize(&mut *decoder);
        decoder.variants -= 1;
        value
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Mismatch> {
        de::Deserializer::deserialize_seq(self.content.ok_or(Mismatch)?, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.tuple_variant(fields.len(), visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_shard::envelope;
    use serde::{Deserialize, Serialize};

    use super::{DEPTH_MAX, Mismatch, decode_all};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Unit,
        Newtype(Option<Wrapper>),
        Tuple(bool, i64, Result<(), u8>),
        Struct { text: String, bytes: Bytes, time: Duration, hash: [u8; 3] },
        List(Vec<Self>),
        Map(BTreeMap<u32, Pair>),
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Wrapper(u64);

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Pair(u8, #[serde(default)] u8);

    fn encode(value: &impl Serialize) -> Vec<u8> {
        let mut body = Vec::new();
        envelope::write_body(&mut body, value);
        body
    }

    /// Returns every shape, with strings and lists of `length` items.
    fn shapes(length: u32) -> Shape {
        let (text, time) = ("x".repeat(length as usize), Duration::new(u64::MAX, 7));
        Shape::List(vec![
            Shape::Newtype(None),
            Shape::Newtype(Some(Wrapper(u64::MAX))),
            Shape::Tuple(true, i64::MIN, Ok(())),
            Shape::Tuple(false, length.into(), Err(200)),
            Shape::Struct { bytes: text.clone().into(), text, time, hash: [0, 128, 255] },
            Shape::List((0..length).map(|_| Shape::Unit).collect()),
            Shape::Map((0..length).map(|key| (key, Pair(1, 2))).collect()),
        ])
    }

    #[test]
    fn every_shape_round_trips_at_every_width_of_a_length() {
        for length in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
            let value = shapes(length);
            assert!(decode_all(&encode(&value)) == Ok(value), "{length}");
        }
    }

    /// Peers of older versions decode with `rmp-serde`.
    #[test]
    fn altered_body_is_rejected_or_means_the_same_as_for_rmp_serde() {
        let body = encode(&shapes(2));
        for at in 0..body.len() {
            assert_eq!(decode_all::<Shape>(&body[..at]), Err(Mismatch), "cut at {at}");
            for byte in 0..=u8::MAX {
                let mut altered = body.clone();
                altered[at] = byte;
                if let Ok(value) = decode_all::<Shape>(&altered) {
                    assert_eq!(envelope::decode_body(&altered), Ok(value), "{byte} at {at}");
                }
            }
        }
    }

    #[test]
    fn only_fields_with_a_default_may_be_missing() {
        assert_eq!(decode_all(&encode(&[1])), Ok(Pair(1, 0)));
        assert_eq!(decode_all::<Pair>(&encode(&[0; 0])), Err(Mismatch));
        // The extra item must not pass for the next field of the outer tuple.
        assert_eq!(decode_all::<(Pair, u8)>(&[0x92, 0x93, 1, 2, 3]), Err(Mismatch));
    }

    #[test]
    fn nesting_is_limited() {
        let nested = |depth| (0..depth).fold(Shape::Unit, |inner, _| Shape::List(vec![inner]));
        assert_eq!(decode_all(&encode(&nested(DEPTH_MAX))), Ok(nested(DEPTH_MAX)));
        assert_eq!(decode_all::<Shape>(&encode(&nested(DEPTH_MAX + 1))), Err(Mismatch));
    }
}
