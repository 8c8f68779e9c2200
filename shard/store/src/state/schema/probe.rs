//! A deserializer that leads a type to one of its parts, and reports what the type asks for there.

use std::any::type_name;
use std::fmt::Display;

use serde::de::{self, DeserializeSeed, Deserializer, Visitor};

pub(super) type Name = &'static str;

/// How deep a made-up value may nest.
const SAMPLE_DEPTH: u8 = 8;

/// What a type asks its deserializer for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Request {
    Any,
    Identifier,
    Scalar,
    Text,
    Integer(i64, u64),
    Optional,
    Newtype,
    List,
    Map,
    Tuple(usize),
    Struct(&'static [Name]),
    Enum(&'static [Name]),
}

/// How a probe has ended.
#[derive(Debug, thiserror::Error)]
#[error("the type was only probed")]
pub(super) enum End {
    /// The request at the end of the path, and the names that identify the requesting type.
    Reached(Request, Option<[Name; 2]>),
    MissingField(Name),
    DuplicateField(Name),
    UnknownField,
    UnknownVariant(&'static [Name]),
    Refused,
}

impl de::Error for End {
    fn custom<T: Display>(_: T) -> Self {
        Self::Refused
    }

    fn missing_field(name: Name) -> Self {
        Self::MissingField(name)
    }

    fn duplicate_field(name: Name) -> Self {
        Self::DuplicateField(name)
    }

    fn unknown_field(_: &str, _: &'static [Name]) -> Self {
        Self::UnknownField
    }

    fn unknown_variant(_: &str, known: &'static [Name]) -> Self {
        Self::UnknownVariant(known)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Probe<'a> {
    /// Enters the parts with these numbers, and then ends or becomes another probe.
    Path(&'a [usize], Option<&'a Self>),
    /// Makes up a value, for a part that precedes the wanted one.
    Sample(u8),
    Nil,
    False,
    Number(u64),
    Text(Name),
    EmptyList,
    /// Alternating keys and values.
    Entries(&'a [Self]),
}

type Visited<'de, V> = Result<<V as Visitor<'de>>::Value, End>;

impl Probe<'_> {
    fn answer<'de, V: Visitor<'de>>(self, request: Request, visitor: V) -> Visited<'de, V> {
        let items = |items: Vec<_>| Items(items.into_iter());
        let sample = Self::Sample(SAMPLE_DEPTH);
        let (part, inner) = match self {
            Self::Path([], None) => {
                return Err(End::Reached(
                    request,
                    Some([type_name::<V>(), type_name::<V::Value>()]),
                ));
            }
            Self::Path([], Some(next)) => return next.answer(request, visitor),
            Self::Path([part, rest @ ..], next) => (Some(*part), Self::Path(rest, next)),
            Self::Sample(depth) => (None, Self::Sample(depth.checked_sub(1).ok_or(End::Refused)?)),
            Self::Nil => return visitor.visit_unit(),
            Self::False => return visitor.visit_bool(false),
            Self::Number(number) => return visitor.visit_u64(number),
            Self::Text(text) => return visitor.visit_str(text),
            Self::EmptyList => return visitor.visit_seq(items(vec![])),
            Self::Entries(entries) => return visitor.visit_map(items(entries.to_vec())),
        };
        let named = |names: &[Name]| {
            let name = names.get(part.unwrap_or(0)).ok_or(End::Refused)?;
            Ok(items(vec![Self::Text(name), inner]))
        };
        let up_to_part = part.map(|part| [vec![sample; part], vec![inner]].concat());
        match (request, part) {
            (Request::Newtype, _) => visitor.visit_newtype_struct(inner),
            (Request::Optional, Some(_)) => visitor.visit_some(inner),
            (Request::Enum(names), _) => visitor.visit_enum(named(names)?),
            (Request::Struct(names), Some(_)) => visitor.visit_map(named(names)?),
            (Request::Struct(names), None) => visitor.visit_seq(items(vec![inner; names.len()])),
            (Request::Tuple(length), None) => visitor.visit_seq(items(vec![inner; length])),
            (Request::Tuple(_) | Request::List, _) => {
                visitor.visit_seq(items(up_to_part.unwrap_or_default()))
            }
            (Request::Map, _) => visitor.visit_map(items(up_to_part.unwrap_or_default())),
            (Request::Integer(..) | Request::Scalar, _) => visitor.visit_u64(1),
            (Request::Text | Request::Identifier, _) => visitor.visit_str("a"),
            (Request::Any | Request::Optional, _) => visitor.visit_unit(),
        }
    }

    /// Like `answer`, for the content of a variant. All variants of an enum have the same names.
    fn content<'de, V: Visitor<'de>>(self, request: Request, visitor: V) -> Visited<'de, V> {
        match self {
            Self::Path([], None) => Err(End::Reached(request, None)),
            _ => self.answer(request, visitor),
        }
    }
}

macro_rules! requests {
    ($($($method:ident($($name:tt: $kind:ty),*))+ => $request:expr;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, $($name: $kind,)* visitor: V) -> Visited<'de, V> {
            self.answer($request, visitor)
        }
    )+)*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = End;

    requests! {
        deserialize_any() deserialize_ignored_any() => Request::Any;
        deserialize_identifier() => Request::Identifier;
        deserialize_bool() deserialize_f32() deserialize_f64() deserialize_i128() deserialize_u128()
        deserialize_bytes() deserialize_byte_buf() deserialize_unit()
        deserialize_unit_struct(_: Name) => Request::Scalar;
        deserialize_char() deserialize_str() deserialize_string() => Request::Text;
        deserialize_u8() => Request::Integer(0, u8::MAX.into());
        deserialize_u16() => Request::Integer(0, u16::MAX.into());
        deserialize_u32() => Request::Integer(0, u32::MAX.into());
        deserialize_u64() => Request::Integer(0, u64::MAX);
        deserialize_i8() => Request::Integer(i8::MIN.into(), i8::MAX as u64);
        deserialize_i16() => Request::Integer(i16::MIN.into(), i16::MAX as u64);
        deserialize_i32() => Request::Integer(i32::MIN.into(), i32::MAX as u64);
        deserialize_i64() => Request::Integer(i64::MIN, i64::MAX as u64);
        deserialize_option() => Request::Optional;
        deserialize_newtype_struct(_: Name) => Request::Newtype;
        deserialize_seq() => Request::List;
        deserialize_map() => Request::Map;
        deserialize_tuple(length: usize) => Request::Tuple(length);
        deserialize_tuple_struct(_: Name, length: usize) => Request::Tuple(length);
        deserialize_struct(_: Name, fields: &'static [Name]) => Request::Struct(fields);
        deserialize_enum(_: Name, variants: &'static [Name]) => Request::Enum(variants);
    }
}

/// The elements of a list, the keys and values of a map, or the name and content of a variant.
struct Items<'a>(std::vec::IntoIter<Probe<'a>>);

impl<'de> de::SeqAccess<'de> for Items<'_> {
    type Error = End;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, End> {
        self.0.next().map(|probe| seed.deserialize(probe)).transpose()
    }
}

impl<'de> de::MapAccess<'de> for Items<'_> {
    type Error = End;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, End> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, End> {
        seed.deserialize(self.0.next().ok_or(End::Refused)?)
    }
}

impl<'a, 'de> de::EnumAccess<'de> for Items<'a> {
    type Error = End;
    type Variant = Probe<'a>;

    fn variant_seed<V: DeserializeSeed<'de>>(
        mut self,
        seed: V,
    ) -> Result<(V::Value, Probe<'a>), End> {
        Ok((de::MapAccess::next_value_seed(&mut self, seed)?, self.0.next().ok_or(End::Refused)?))
    }
}

impl<'de> de::VariantAccess<'de> for Probe<'_> {
    type Error = End;

    fn unit_variant(self) -> Result<(), End> {
        self.content(Request::Tuple(0), de::IgnoredAny).map(drop)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, End> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Visited<'de, V> {
        self.content(Request::Tuple(length), visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [Name],
        visitor: V,
    ) -> Visited<'de, V> {
        self.content(Request::Struct(fields), visitor)
    }
}
