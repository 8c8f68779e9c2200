//! Writes the marked encoding. The bytes are stored and hashed, so they must not change.
//!
//! `rmp-serde` writes the scalars. The rest differs from it where it would lose something:
//!
//! - Types take their human-readable form, which is the one that serde's tagged enums expect.
//! - A `Some` around nil gets a mark, and a unit struct is nil.
//! - Hash tables are sorted wherever they are, and the nesting is limited.

use std::any::{Any, type_name};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::Range;

use quorate_replicator::msgpack::MARK;
use serde::ser::{self, Serialize, Serializer};

use super::guessed::{Order, Site, has_random_order};
use super::set_aside::{self, PLACEHOLDER};
use crate::limits::VALUE_DEPTH_MAX;

const NIL: u8 = 0xc0;

/// Why a value has no encoding. The text continues a sentence.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("has more than {0} bytes")]
    TooLarge(usize),
    #[error("is nested deeper than {VALUE_DEPTH_MAX} levels")]
    TooDeep,
    #[error("cannot be encoded: {0}")]
    Custom(String),
}

impl ser::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self::Custom(message.to_string())
    }
}

pub(crate) type Written = Result<(), Error>;

/// The serializer.
pub(crate) struct Writer {
    pub(crate) bytes: Vec<u8>,
    /// The maps that were [set aside](set_aside), if the caller wants that.
    pub(crate) maps: Option<Vec<Box<dyn Any>>>,
    /// The encoded names of all fields of structs, if the caller wants them.
    pub(crate) fields: Option<BTreeSet<Vec<u8>>>,
    pub(super) order: Order,
    bytes_max: usize,
    depth: usize,
    /// The name of the type that has begun last.
    owner: &'static str,
}

/// A list or a map.
#[derive(Clone, Copy)]
pub(crate) enum Header {
    List,
    Map,
}

impl Header {
    #[inline]
    pub(crate) fn write(self, length: usize, bytes: &mut Vec<u8>) {
        let length = u32::try_from(length).unwrap_or(u32::MAX);
        let written = match self {
            Self::List => rmp::encode::write_array_len(bytes, length),
            Self::Map => rmp::encode::write_map_len(bytes, length),
        };
        written.expect("writing to memory cannot fail");
    }
}

impl Writer {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let mut bytes = Vec::with_capacity(64);
        bytes.push(MARK);
        let order = Order::default();
        Self { bytes, maps: None, fields: None, order, bytes_max, depth: 0, owner: "" }
    }

    /// Appends a value.
    #[inline]
    pub(crate) fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        if self.depth == VALUE_DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        (self.depth, self.owner) = (self.depth + 1, type_name::<T>());
        value.serialize(&mut *self)?;
        self.depth -= 1;
        if self.bytes.len() > self.bytes_max {
            Err(Error::TooLarge(self.bytes_max))
        } else {
            Ok(())
        }
    }

    /// Runs `write`, whose bytes may be moved. Their maps stay in them, because the order of the
    /// placeholders numbers the maps.
    fn movable(&mut self, write: impl FnOnce(&mut Self) -> Written) -> Result<Range<usize>, Error> {
        let (start, maps) = (self.bytes.len(), self.maps.take());
        write(self)?;
        self.maps = maps;
        Ok(start..self.bytes.len())
    }

    #[inline]
    fn field_name<T: Serialize + ?Sized>(&mut self, name: &T) -> Written {
        let start = self.bytes.len();
        name.serialize(&mut *self)?;
        if let Some(fields) = &mut self.fields {
            fields.insert(self.bytes[start..].to_vec());
        }
        Ok(())
    }

    #[inline]
    fn variant(&mut self, name: &str) -> Result<&mut Self, Error> {
        Header::Map.write(1, &mut self.bytes);
        self.serialize_str(name).map(|()| self)
    }

    #[inline]
    fn begin(&mut self, header: Header, announced: usize) -> Items<'_> {
        let (start, owner) = (self.bytes.len(), self.owner);
        header.write(announced, &mut self.bytes);
        let at = start..self.bytes.len();
        let (run, site) = (Vec::new(), None);
        Items { writer: self, header, at, announced, count: 0, owner, is_set: false, run, site }
    }
}

type Name = &'static str;

macro_rules! scalars {
    ($($method:ident($kind:ty))*) => {$(
        #[inline]
        fn $method(self, value: $kind) -> Written {
            rmp_serde::Serializer::new(&mut self.bytes).$method(value).map_err(ser::Error::custom)
        }
    )*};
}

impl<'a> Serializer for &'a mut Writer {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Items<'a>;
    type SerializeTuple = Items<'a>;
    type SerializeTupleStruct = Items<'a>;
    type SerializeTupleVariant = Items<'a>;
    type SerializeMap = Items<'a>;
    type SerializeStruct = Items<'a>;
    type SerializeStructVariant = Items<'a>;

    scalars! {
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_f32(f32) serialize_f64(f64)
    }

    fn serialize_i128(self, number: i128) -> Written {
        match i64::try_from(number) {
            Ok(narrow) => self.serialize_i64(narrow),
            Err(_) => self.serialize_u128(number.cast_unsigned()),
        }
    }

    fn serialize_u128(self, number: u128) -> Written {
        match u64::try_from(number) {
            Ok(narrow) => self.serialize_u64(narrow),
            Err(_) => self.serialize_bytes(&number.to_be_bytes()),
        }
    }

    fn serialize_unit(self) -> Written {
        self.bytes.push(NIL);
        Ok(())
    }

    fn serialize_none(self) -> Written {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        let start = self.bytes.len();
        self.value(value)?;
        if let Some(&(NIL | MARK)) = self.bytes.get(start) {
            self.bytes.insert(start, MARK);
        }
        Ok(())
    }

    fn serialize_unit_struct(self, _: Name) -> Written {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Written {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Written {
        self.value(value)
    }

    fn serialize_newtype_variant<T>(self, _: Name, _: u32, variant: Name, value: &T) -> Written
    where
        T: Serialize + ?Sized,
    {
        self.variant(variant)?.value(value)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Items<'a>, Error> {
        let is_set = has_random_order(self.owner);
        Ok(Items { is_set, ..self.begin(Header::List, length.unwrap_or(0)) })
    }

    fn serialize_tuple(self, length: usize) -> Result<Items<'a>, Error> {
        Ok(self.begin(Header::List, length))
    }

    fn serialize_tuple_struct(self, _: Name, length: usize) -> Result<Items<'a>, Error> {
        self.serialize_tuple(length)
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Items<'a>, Error> {
        self.variant(variant)?.serialize_tuple(length)
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<Items<'a>, Error> {
        Ok(self.begin(Header::Map, length.unwrap_or(0)))
    }

    #[inline]
    fn serialize_struct(self, _: Name, length: usize) -> Result<Items<'a>, Error> {
        self.serialize_map(Some(length))
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Items<'a>, Error> {
        self.variant(variant)?.serialize_map(Some(length))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Written {
        self.owner = type_name::<I>();
        let mut elements = elements.into_iter();
        let mut items = self.serialize_seq(Some(elements.size_hint().0))?;
        elements.try_for_each(|element| items.element(&element))?;
        items.finish()
    }

    fn collect_map<K: Serialize, V: Serialize, I>(self, entries: I) -> Written
    where
        I: IntoIterator<Item = (K, V)>,
    {
        if let Some(maps) = &mut self.maps
            && let Some(map) = set_aside::take(type_name::<I>())
        {
            maps.push(map);
            self.bytes.extend_from_slice(&PLACEHOLDER);
            return Ok(());
        }
        let (entries, must_sort) = (entries.into_iter(), has_random_order(type_name::<I>()));
        let (mut items, mut unsorted) =
            (self.begin(Header::Map, entries.size_hint().0), Vec::new());
        for (key, value) in entries {
            items.count += 1;
            let key = items.writer.movable(|writer| writer.value(&key))?;
            match must_sort {
                true => unsorted.push((items.writer.bytes.split_off(key.start), value)),
                false => items.writer.value(&value)?,
            }
        }
        unsorted.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        for (key, value) in unsorted {
            items.writer.bytes.extend_from_slice(&key);
            items.writer.value(&value)?;
        }
        items.finish()
    }
}

/// A list or a map that is being written.
pub(crate) struct Items<'a> {
    writer: &'a mut Writer,
    header: Header,
    /// Where the header is. It has the length that the type has announced.
    at: Range<usize>,
    announced: usize,
    count: usize,
    owner: Name,
    is_set: bool,
    /// The last items, which may have to be sorted, and their site.
    run: Vec<Range<usize>>,
    site: Option<Site>,
}

impl Items<'_> {
    fn element<T: Serialize + ?Sized>(&mut self, element: &T) -> Written {
        self.count += 1;
        if !self.is_set {
            return self.writer.value(element);
        }
        self.writer.movable(|writer| writer.value(element)).map(|it| self.run.push(it))
    }

    fn field<K: Serialize + ?Sized, V: Serialize + ?Sized>(
        &mut self,
        name: &K,
        value: &V,
    ) -> Written {
        self.count += 1;
        self.writer.field_name(name)?;
        self.writer.value(value)
    }

    #[inline]
    fn end_run(&mut self) {
        if !self.run.is_empty() {
            self.writer.order.arrange(self.site, &mut self.writer.bytes, &self.run);
            self.run.clear();
        }
    }

    #[inline]
    fn finish(mut self) -> Written {
        self.end_run();
        if self.count != self.announced {
            let mut header = Vec::new();
            self.header.write(self.count, &mut header);
            self.writer.bytes.splice(self.at, header);
        }
        Ok(())
    }
}

macro_rules! items {
    ($($state:ident::$method:ident($($name:ident)?) => $own:ident;)*) => {$(
        impl ser::$state for Items<'_> {
            type Ok = ();
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Written {
                self.$own($($name,)? value)
            }

            #[inline]
            fn end(self) -> Written {
                self.finish()
            }
        }
    )*};
}

items! {
    SerializeSeq::serialize_element() => element;
    SerializeTuple::serialize_element() => element;
    SerializeTupleStruct::serialize_field() => element;
    SerializeTupleVariant::serialize_field() => element;
    SerializeStruct::serialize_field(name) => field;
    SerializeStructVariant::serialize_field(name) => field;
}

impl ser::SerializeMap for Items<'_> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<K: Serialize + ?Sized>(&mut self, key: &K) -> Written {
        self.end_run();
        self.element(key)
    }

    fn serialize_value<V: Serialize + ?Sized>(&mut self, value: &V) -> Written {
        self.writer.value(value)
    }

    fn serialize_entry<K, V>(&mut self, key: &K, value: &V) -> Written
    where
        K: Serialize + ?Sized,
        V: Serialize + ?Sized,
    {
        let types = [self.owner.trim_start_matches('&'), type_name::<K>(), type_name::<V>()];
        if self.site != Some(Site { types }) {
            self.end_run();
            self.site = Some(Site { types });
        }
        // A struct with a flattened field passes its other fields this way.
        if type_name::<K>() == type_name::<str>() {
            return self.field(key, value);
        }
        self.count += 1;
        let write = |writer: &mut Writer| writer.value(key).and_then(|()| writer.value(value));
        self.writer.movable(write).map(|entry| self.run.push(entry))
    }

    fn end(self) -> Written {
        self.finish()
    }
}
