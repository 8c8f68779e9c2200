//! Decodes the *marked* encoding of an application's types.
//!
//! It is MessagePack in which types have the form that they have in JSON, and in which [`MARK`]
//! stands for a `Some` whose content would otherwise look like `None`.

use std::any::type_name;

use rmp::Marker;
use rmp_serde::decode::Error;
use serde::Deserialize;
use serde::de::value::SeqDeserializer;
use serde::de::{self, DeserializeSeed, Deserializer, Error as _, Unexpected, Visitor};

use super::reader::{Reader, Rest, Token, Wanted};

/// The one byte that begins no MessagePack value.
pub(crate) const MARK: u8 = 0xc1;

/// How many options and newtypes may nest for each allowed level of depth. They need their own
/// limit, because they consume stack without consuming input.
const WRAPPERS_PER_LEVEL: usize = 4;

/// Decodes `bytes`, whose lists, maps and variants may nest `depth_max` levels deep.
pub(crate) fn decode_marked<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    depth_max: usize,
) -> Result<T, Error> {
    let (mut unmarked, mut first_error) = (Vec::new(), None);
    loop {
        let mut decoder = Decoder {
            reader: Reader::new(bytes, usize::MAX),
            left: [depth_max, depth_max * WRAPPERS_PER_LEVEL],
            unmarked,
            last_marked: None,
        };
        let error = match T::deserialize(&mut decoder) {
            Ok(value) if decoder.reader.is_at_end() => return Ok(value),
            Ok(_) => Error::custom("bytes follow the value"),
            Err(error) => first_error.unwrap_or(error),
        };
        // To distinguish null from absent in JSON, a field may deserialize one `Option` fewer than
        // it serializes. Such a type fails at a mark, so retry with the marks hidden from the type
        // that saw the last one.
        let Some(failed) = decoder.last_marked else { return Err(error) };
        (unmarked, first_error) = (decoder.unmarked, Some(error));
        unmarked.push(failed);
    }
}

struct Decoder<'de> {
    reader: Reader<'de>,
    /// How many more of each [`Nesting`] may follow.
    left: [usize; 2],
    /// The names of the types from which marks are hidden.
    unmarked: Vec<&'static str>,
    /// The type that got the last mark.
    last_marked: Option<&'static str>,
}

#[derive(Clone, Copy)]
enum Nesting {
    Level,
    Wrapper,
}

type Visited<'de, V> = Result<<V as Visitor<'de>>::Value, Error>;

/// Defines `Deserializer` methods that all call `visit` with the same `Wanted` variant, which says
/// what kind of value the type has asked for.
///
/// The input is the variant, a colon, and the method names. Parentheses after a name list the types
/// of the method's extra arguments, which it ignores.
macro_rules! wanting {
    ($wanted:ident: $($method:ident $(($($unused:ty),+))?)+) => {
        $(fn $method<V: Visitor<'de>>(self, $($(_: $unused,)+)? visitor: V) -> Visited<'de, V> {
            self.visit(Wanted::$wanted, visitor)
        })+
    };
}

impl<'de> Decoder<'de> {
    fn nested<T>(
        &mut self,
        nesting: Nesting,
        visit: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let left = self.left[nesting as usize];
        self.left[nesting as usize] = left.checked_sub(1).ok_or(Error::DepthLimitExceeded)?;
        let visited = visit(self);
        self.left[nesting as usize] = left;
        visited
    }

    /// Consumes a mark, and returns whether there was one. If marks are hidden from the type
    /// `name`, skips them all and returns `false`.
    #[inline]
    fn take_mark(&mut self, name: &'static str) -> Result<bool, Error> {
        while self.reader.skip(Marker::Reserved)? {
            if !self.unmarked.contains(&name) {
                self.last_marked = Some(name);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn visit<V: Visitor<'de>>(&mut self, wanted: Wanted, visitor: V) -> Visited<'de, V> {
        if self.take_mark(type_name::<V::Value>())? {
            return self.nested(Nesting::Wrapper, |this| visitor.visit_some(this));
        }
        match self.reader.token(Wanted::Any)? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::F32(number) => visitor.visit_f32(number),
            Token::F64(number) => visitor.visit_f64(number),
            Token::Str(text) => visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) if matches!(wanted, Wanted::List) => {
                SeqDeserializer::new(bytes.iter().copied()).deserialize_any(visitor)
            }
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            token @ (Token::List(rest) | Token::Map(rest)) => self.nested(Nesting::Level, |this| {
                let mut items = Items(this, rest);
                let value = match token {
                    Token::List(_) => visitor.visit_seq(&mut items),
                    _ => visitor.visit_map(&mut items),
                }?;
                items.0.reader.end_items(items.1).map(|()| value)
            }),
            token => match token.integer() {
                Some(number @ 0..) => visitor.visit_u64(number as u64),
                Some(number) => visitor.visit_i64(number as i64),
                None => Err(Error::custom("it has an extension type")),
            },
        }
    }
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    wanting! {
        List: deserialize_seq deserialize_tuple(usize) deserialize_tuple_struct(&str, usize)
    }
    wanting! {
        Any: deserialize_bool deserialize_f32 deserialize_f64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_unit deserialize_unit_struct(&str)
        deserialize_map deserialize_struct(&str, &[&str]) deserialize_bytes deserialize_byte_buf
        deserialize_char deserialize_ignored_any
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        match self.reader.short_text() {
            Some(text) => visitor.visit_borrowed_str(text),
            None => self.visit(Wanted::Any, visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        self.deserialize_str(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        self.deserialize_str(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        // An untagged enum would take such bytes for a string. In JSON they are a list.
        let next = self.reader.clone().token(Wanted::Any);
        let is_like_text = matches!(next, Ok(Token::Bytes(it)) if str::from_utf8(it).is_ok());
        self.visit(if is_like_text { Wanted::List } else { Wanted::Any }, visitor)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        visitor.visit_i128(self.reader.wide_integer()?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        visitor.visit_u128(self.reader.wide_integer()?.cast_unsigned())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Visited<'de, V> {
        if !self.take_mark(type_name::<V::Value>())? && self.reader.skip(Marker::Null)? {
            return visitor.visit_none();
        }
        self.nested(Nesting::Wrapper, |this| visitor.visit_some(this))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &str,
        visitor: V,
    ) -> Visited<'de, V> {
        // `RawValue` asks for a newtype, but writes and expects a struct.
        if name.starts_with("$serde_json::") {
            return self.visit(Wanted::Any, visitor);
        }
        self.nested(Nesting::Wrapper, |this| visitor.visit_newtype_struct(this))
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Visited<'de, V> {
        let has_content = self.reader.begin_variant()?;
        let nesting = if has_content { Nesting::Level } else { Nesting::Wrapper };
        self.nested(nesting, |decoder| visitor.visit_enum(Variant { decoder, has_content }))
    }
}

/// The elements of a list, or the entries of a map.
struct Items<'a, 'de>(&'a mut Decoder<'de>, Rest<'de>);

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        self.0.reader.next_item(&mut self.1)?.then(|| seed.deserialize(&mut *self.0)).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.1.len())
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
        seed.deserialize(&mut *self.0)
    }
}

/// The variant of an enum.
struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Decoder<'de>, Error> {
        let missing = || Error::invalid_type(Unexpected::UnitVariant, &"a variant with content");
        self.has_content.then_some(self.decoder).ok_or_else(missing)
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        if self.has_content { <()>::deserialize(self.decoder) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Visited<'de, V> {
        self.content()?.visit(Wanted::List, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Visited<'de, V> {
        self.content()?.visit(Wanted::Any, visitor)
    }
}
