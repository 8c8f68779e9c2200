//! A TOML table deserializer that records the location of an error.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::de::{
    DeserializeSeed, Deserializer, IntoDeserializer, MapAccess, Visitor, value::StringDeserializer,
};
use serde::forward_to_deserialize_any;
use toml::Spanned;
use toml::de::{DeTable, DeValue, Error, ValueDeserializer};

/// Deserializes one table. An error's location is stored separately, because the error passes
/// through a [`Registry`](quorate_replicator::Registry), which keeps only its message.
pub(crate) struct Located<'de> {
    table: DeTable<'de>,
    location: ErrorLocation,
}

/// A shared handle to the span that the deserializer is reading, or at which it failed.
#[derive(Clone, Debug)]
pub(crate) struct ErrorLocation(Arc<Mutex<Range<usize>>>);

impl ErrorLocation {
    /// Returns the byte range in the source text.
    pub(crate) fn span(&self) -> Range<usize> {
        self.0.lock().clone()
    }

    fn set(&self, span: Range<usize>) {
        *self.0.lock() = span;
    }
}

impl<'de> Located<'de> {
    /// Wraps a table whose header is at `head`.
    pub(crate) fn new(table: DeTable<'de>, head: Range<usize>) -> Self {
        Self { table, location: ErrorLocation(Arc::new(Mutex::new(head))) }
    }

    /// Returns a handle that provides the location after an error.
    pub(crate) fn location(&self) -> ErrorLocation {
        self.location.clone()
    }
}

impl<'de> Deserializer<'de> for Located<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let head = self.location.span();
        let location = self.location.clone();
        let value = visitor.visit_map(Entries {
            rest: self.table.into_iter(),
            value: None,
            location,
            head,
        })?;
        Ok(value)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}

struct Entries<'de, I> {
    rest: I,
    value: Option<Spanned<DeValue<'de>>>,
    location: ErrorLocation,
    head: Range<usize>,
}

impl<'de, I> MapAccess<'de> for Entries<'de, I>
where
    I: Iterator<Item = (Spanned<std::borrow::Cow<'de, str>>, Spanned<DeValue<'de>>)>,
{
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        let Some((key, value)) = self.rest.next() else {
            // Attribute later errors, such as a missing key, to the table header.
            self.location.set(self.head.clone());
            return Ok(None);
        };
        self.location.set(key.span());
        self.value = Some(value);
        let key: StringDeserializer<Error> = key.into_inner().into_owned().into_deserializer();
        seed.deserialize(key).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let value = self.value.take().expect("serde asks for a value after its key");
        self.location.set(value.span());
        seed.deserialize(ValueDeserializer::from(value)).inspect_err(|error| {
            if let Some(span) = error.span() {
                self.location.set(span);
            }
        })
    }
}
