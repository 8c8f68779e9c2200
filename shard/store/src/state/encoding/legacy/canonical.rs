//! Sorts the hash tables of the plain encoding, whose order differs from node to node.
//!
//! Other maps and sequences keep their order, because it is part of their value.

use std::any::type_name;

use serde::ser::{self, Error as _, Serialize, Serializer};

use super::guessed::is_hash_table;

/// Wraps a serializer, or one of its states, and passes itself on to all nested values.
pub(super) struct Canonical<S>(pub(super) S);

/// A value within another.
struct Nested<T>(T);

impl<T: Serialize> Serialize for Nested<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Canonical(serializer))
    }
}

/// Returns the entries in the order of their encoded keys.
fn sorted<K: Serialize, V>(
    entries: impl IntoIterator<Item = (K, V)>,
) -> Result<impl Iterator<Item = (K, V)>, rmp_serde::encode::Error> {
    let encoded = |(key, value)| Ok((rmp_serde::to_vec(&Nested(&key))?, key, value));
    let entries: Result<Vec<_>, rmp_serde::encode::Error> =
        entries.into_iter().map(encoded).collect();
    let mut entries = entries?;
    entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Ok(entries.into_iter().map(|(_, key, value)| (key, value)))
}

macro_rules! forward {
    (values: $($method:ident($($name:ident: $kind:ty),*);)*) => {$(
        fn $method(self, $($name: $kind),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($name),*)
        }
    )*};
    (wrappers: $($method:ident($($name:ident: $kind:ty),*);)*) => {$(
        fn $method<T>(self, $($name: $kind,)* value: &T) -> Result<S::Ok, S::Error>
        where
            T: Serialize + ?Sized,
        {
            self.0.$method($($name,)* &Nested(value))
        }
    )*};
    (collections: $($method:ident($($name:ident: $kind:ty),*) -> $state:ident;)*) => {$(
        type $state = Canonical<S::$state>;

        fn $method(self, $($name: $kind),*) -> Result<Self::$state, S::Error> {
            self.0.$method($($name),*).map(Canonical)
        }
    )*};
    (states: $($state:ident { $($method:ident($($name:ident: $kind:ty)?))* })*) => {$(
        impl<S: ser::$state> ser::$state for Canonical<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T>(&mut self, $($name: $kind,)? value: &T) -> Result<(), S::Error>
            where
                T: Serialize + ?Sized,
            {
                self.0.$method($($name,)? &Nested(value))
            })*

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

type Name = &'static str;

impl<S: Serializer> Serializer for Canonical<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn collect_seq<I>(self, items: I) -> Result<S::Ok, S::Error>
    where
        I: IntoIterator<Item: Serialize>,
    {
        if !is_hash_table(type_name::<I>()) {
            return self.0.collect_seq(items.into_iter().map(Nested));
        }
        let items = sorted(items.into_iter().map(|item| (item, ()))).map_err(S::Error::custom)?;
        self.0.collect_seq(items.map(|(item, ())| Nested(item)))
    }

    fn collect_map<K, V, I>(self, entries: I) -> Result<S::Ok, S::Error>
    where
        K: Serialize,
        V: Serialize,
        I: IntoIterator<Item = (K, V)>,
    {
        let nested = |(key, value)| (Nested(key), Nested(value));
        if !is_hash_table(type_name::<I>()) {
            return self.0.collect_map(entries.into_iter().map(nested));
        }
        self.0.collect_map(sorted(entries).map_err(S::Error::custom)?.map(nested))
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }

    forward! { values:
        serialize_bool(value: bool); serialize_char(value: char);
        serialize_i8(value: i8); serialize_i16(value: i16); serialize_i32(value: i32);
        serialize_i64(value: i64); serialize_i128(value: i128);
        serialize_u8(value: u8); serialize_u16(value: u16); serialize_u32(value: u32);
        serialize_u64(value: u64); serialize_u128(value: u128);
        serialize_f32(value: f32); serialize_f64(value: f64);
        serialize_str(value: &str); serialize_bytes(value: &[u8]);
        serialize_none(); serialize_unit(); serialize_unit_struct(name: Name);
        serialize_unit_variant(name: Name, index: u32, variant: Name);
    }

    forward! { wrappers:
        serialize_some();
        serialize_newtype_struct(name: Name);
        serialize_newtype_variant(name: Name, index: u32, variant: Name);
    }

    forward! { collections:
        serialize_seq(length: Option<usize>) -> SerializeSeq;
        serialize_tuple(length: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, length: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, length: usize)
            -> SerializeTupleVariant;
        serialize_map(length: Option<usize>) -> SerializeMap;
        serialize_struct(name: Name, length: usize) -> SerializeStruct;
        serialize_struct_variant(name: Name, index: u32, variant: Name, length: usize)
            -> SerializeStructVariant;
    }
}

forward! { states:
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(name: Name) }
    SerializeStructVariant { serialize_field(name: Name) }
}
