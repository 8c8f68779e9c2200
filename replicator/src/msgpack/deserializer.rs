//! Passes tokens to serde's visitors. This is compiled for each type, so it does little else.

use rmp::Marker;
use rmp_serde::MSGPACK_EXT_STRUCT_NAME;
use rmp_serde::decode::Error;
use serde::de::{self, DeserializeSeed, Error as _, Unexpected, Visitor};

use super::reader::{Reader, Rest, Token, Wanted};

type Visited<'de, V> = Result<<V as Visitor<'de>>::Value, Error>;

impl<'de> Reader<'de> {
    fn visit<V: Visitor<'de>>(&mut self, wanted: Wanted, visitor: V) -> Visited<'de, V> {
        match self.token(wanted)? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::U8(number) => visitor.visit_u8(number),
            Token::U16(number) => visitor.visit_u16(number),
            Token::U32(number) => visitor.visit_u32(number),
            Token::U64(number) => visitor.visit_u64(number),
            Token::I8(number) => visitor.visit_i8(number),
            Token::I16(number) => visitor.visit_i16(number),
            Token::I32(number) => visitor.visit_i32(number),
            Token::I64(number) => visitor.visit_i64(number),
            Token::F32(number) => visitor.visit_f32(number),
            Token::F64(number) => visitor.visit_f64(number),
            Token::Str(text) => visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::List(rest) => self.visit_list(rest, visitor),
            Token::Map(mut rest) => {
                let value = visitor.visit_map(Items { reader: self, rest: &mut rest })?;
                self.end_items(rest)?;
                Ok(value)
            }
            Token::Extension => visitor.visit_newtype_struct(self),
        }
    }

    /// Like `visit`, but compiles only the tokens that can lack a marker.
    fn visit_unmarked<V: Visitor<'de>>(&mut self, visitor: V) -> Visited<'de, V> {
        match self.unmarked.take() {
            Some(Token::U8(number)) => visitor.visit_u8(number),
            Some(Token::I8(number)) => visitor.visit_i8(number),
            Some(Token::Bytes(bytes)) => visitor.visit_borrowed_bytes(bytes),
            Some(Token::List(rest)) => self.visit_list(rest, visitor),
            _ => unreachable!("all other tokens have a marker"),
        }
    }

    fn visit_list<V: Visitor<'de>>(&mut self, mut rest: Rest<'de>, visitor: V) -> Visited<'de, V> {
        let value = visitor.visit_seq(Items { reader: self, rest: &mut rest })?;
        self.end_items(rest)?;
        Ok(value)
    }
}

/// Defines methods of a `Deserializer` that differ only in what they ask the reader for.
macro_rules! wanting {
    ($wanted:ident: $($method:ident $(($($unused:ty),+))?)+) => {
        $(fn $method<V: Visitor<'de>>(self, $($(_: $unused,)+)? visitor: V) -> Visited<'de, V> {
            self.visit(Wanted::$wanted, visitor)
        })+
    };
}

impl<'de> de::Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    /// `rmp-serde` leaves tokens without a marker to deserializers that answer `true`.
    fn is_human_readable(&self) -> bool {
        self.unmarked.is_some()
    }

    wanting! {
        Number: deserialize_bool deserialize_f32 deserialize_f64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
    }

    wanting! {
        List: deserialize_seq deserialize_tuple(usize) deserialize_tuple_struct(&str, usize)
        deserialize_struct(&str, &[&str])
    }

    wanting! {
        Any: deserialize_any deserialize_unit deserialize_map
        deserialize_bytes deserialize_byte_buf deserialize_ignored_any
        deserialize_char deserialize_str deserialize_string deserialize_identifier
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        match self.unmarked {
            None => visitor.visit_i128(self.wide_integer()?),
            Some(Token::U8(_)) => self.visit_unmarked(visitor),
            Some(_) => Err(Error::custom("i128 is not supported")),
        }
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        match self.unmarked {
            None => visitor.visit_u128(self.wide_integer()?.cast_unsigned()),
            Some(_) => self.deserialize_i128(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        if self.unmarked.is_some() {
            return self.visit_unmarked(visitor);
        }
        if self.skip(Marker::Null)? { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Visited<'de, V> {
        if self.unmarked.is_none() && self.skip(Marker::FixArray(0))? {
            return visitor.visit_unit();
        }
        self.visit(Wanted::Any, visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &str,
        visitor: V,
    ) -> Visited<'de, V> {
        if self.unmarked.is_some() {
            return self.visit_unmarked(visitor);
        }
        if name == MSGPACK_EXT_STRUCT_NAME {
            let marker = self.marker()?;
            self.begin_extension(marker)?;
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Visited<'de, V> {
        if self.unmarked.is_some() {
            return self.visit_unmarked(visitor);
        }
        visitor.visit_enum(Variant { has_content: self.begin_variant()?, reader: self })
    }
}

/// The elements of a list, or the entries of a map.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    rest: &'a mut Rest<'de>,
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        if !self.reader.next_item(self.rest)? {
            return Ok(None);
        }
        Ok(Some(seed.deserialize(&mut *self.reader)?))
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

/// The variant of an enum.
struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Reader<'de>, Error> {
        if !self.has_content {
            return Err(Error::invalid_type(Unexpected::UnitVariant, &"a variant with content"));
        }
        Ok(self.reader)
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if !self.has_content {
            return Ok(());
        }
        match self.reader.marker()? {
            Marker::Null => Ok(()),
            marker => Err(Error::TypeMismatch(marker)),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Visited<'de, V> {
        self.content()?.visit(Wanted::List, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Visited<'de, V> {
        self.content()?.visit(Wanted::List, visitor)
    }
}
