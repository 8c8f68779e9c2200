//! Writes the marked encoding. The bytes are stored and hashed, so they must not change.
//!
//! `rmp-serde` writes the scalars. The rest differs from it where it would lose something:
//!
//! - Types take their human-readable form, which is the one that serde's tagged enums expect.
//! - A `Some` around nil gets a mark, and a unit struct is nil.
//! - Known hash tables are sorted, and the nesting is limited.
//!
//! Lists and maps of unknown types keep their order, and are noted as [`Findings`].

use std::any::{Any, type_name};
use std::collections::BTreeSet;
use std::ops::Range;

use serde::ser::{self, Serialize, Serializer};

use super::error::EncodeError;
use super::findings::{Doubt, FindingSource, Findings};
use super::known_types::{Order, has_lock};
use super::legacy::guessed::{Guesses, Site, has_random_order};
use super::set_aside::{self, PLACEHOLDER};
use super::spelling::is_negative_zero;
use crate::limits::{REQUEST_DEPTH_MAX, VALUE_DEPTH_MAX};
use crate::msgpack::MARK;

const NIL: u8 = 0xc0;

/// Begins every marked encoding.
pub(super) const MARKED: &[u8] = &[MARK];

pub(crate) type Written = Result<(), EncodeError>;

/// The serializer.
pub(crate) struct Writer {
    pub(crate) bytes: Vec<u8>,
    /// The maps that were [set aside](set_aside), if the caller wants that.
    pub(crate) maps: Option<Vec<Box<dyn Any>>>,
    /// The encoded names of all fields of structs, if the caller wants them.
    pub(crate) fields: Option<BTreeSet<Vec<u8>>>,
    pub(crate) findings: Findings,
    /// Set under protocol version 5, which sorts by guesses, and notes no doubts.
    pub(super) guesses: Option<Box<Guesses>>,
    /// Whether a type with a lock was written, if the caller wants to know.
    has_lock: Option<bool>,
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
        Self {
            bytes,
            bytes_max,
            depth: 0,
            owner: "",
            maps: None,
            fields: None,
            findings: Findings::default(),
            guesses: None,
            has_lock: None,
        }
    }

    /// Returns a writer with the lower nesting limit of commands, so that it is safe to use on a
    /// thread with an ordinary stack.
    pub(crate) fn shallow(bytes_max: usize) -> Self {
        // Start so deep that only `REQUEST_DEPTH_MAX` levels remain below the limit.
        let mut writer =
            Self { depth: VALUE_DEPTH_MAX - REQUEST_DEPTH_MAX, ..Self::new(bytes_max) };
        writer.findings.depth = writer.depth;
        writer
    }

    /// Appends the encoding of a value. Fails if it exceeds the limit on nesting or on size.
    #[inline]
    pub(crate) fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        // `findings.depth` is the greatest depth so far, so check the limit only when going beyond
        // it.
        if self.depth == self.findings.depth {
            if self.depth == VALUE_DEPTH_MAX {
                return Err(EncodeError::TooDeep);
            }
            self.findings.depth += 1;
        }
        (self.depth, self.owner) = (self.depth + 1, type_name::<T>());
        // If the caller has asked, note whether any written type is a lock or an atomic. Such a
        // value can change behind a shared reference.
        if self.has_lock == Some(false) {
            self.has_lock = Some(has_lock(self.owner));
        }
        value.serialize(&mut *self)?;
        self.depth -= 1;
        if self.bytes.len() > self.bytes_max {
            Err(EncodeError::TooLarge(self.bytes_max))
        } else {
            Ok(())
        }
    }

    /// Runs `write` for bytes that sorting may move later, and returns their range.
    ///
    /// For a checkpoint, the writer usually sets each `Map` aside, and writes only a placeholder.
    /// That is suspended during `write`: the maps are numbered by the order of their placeholders,
    /// which sorting would change.
    fn movable(
        &mut self,
        write: impl FnOnce(&mut Self) -> Written,
    ) -> Result<Range<usize>, EncodeError> {
        let (start, maps) = (self.bytes.len(), self.maps.take());
        write(self)?;
        self.maps = maps;
        Ok(start..self.bytes.len())
    }

    /// Appends the key of an entry. No hash table can be a key, so nothing in it is in doubt.
    fn key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<Range<usize>, EncodeError> {
        self.movable(|it| it.value(key)).inspect(|key| self.findings.drop_from(key.start))
    }

    /// Returns what is known about a collection that the current type writes.
    #[inline]
    fn order_of(&self, collection: Name) -> Order {
        match self.guesses {
            None => Order::of(collection, self.owner),
            Some(_) if has_random_order(collection) => Order::Random,
            Some(_) => Order::Kept,
        }
    }

    /// Sets the offered map of this type aside, if the caller wants that. Returns whether it has.
    fn set_aside(&mut self, name: Name, first_entry: Option<&impl Serialize>) -> bool {
        let Some(maps) = &mut self.maps else { return false };
        let Some(map) = set_aside::take(name) else { return false };
        // Later commands would change such entries while another thread encodes them.
        if self.guesses.is_none() && begins_with_lock(&first_entry) {
            self.findings.locked_maps.push(self.bytes.len());
            return false;
        }
        maps.push(map);
        self.bytes.extend_from_slice(&PLACEHOLDER);
        true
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
    fn variant(&mut self, name: &str) -> Result<&mut Self, EncodeError> {
        Header::Map.write(1, &mut self.bytes);
        self.serialize_str(name).map(|()| self)
    }

    #[inline]
    fn begin(&mut self, header: Header, announced: usize) -> Items<'_> {
        let (start, owner) = (self.bytes.len(), self.owner);
        header.write(announced, &mut self.bytes);
        let at = start..self.bytes.len();
        let (count, order, run, first, site) = (0, Order::Kept, Vec::new(), 0, None);
        Items { writer: self, header, at, announced, count, owner, order, run, first, site }
    }
}

/// Returns whether the first 4 KiB of a value contain a type with a lock. The search is limited
/// because commands wait for it.
fn begins_with_lock(value: &impl Serialize) -> bool {
    let mut probe = Writer { has_lock: Some(false), ..Writer::new(4 << 10) };
    let _may_be_larger = probe.value(value);
    probe.has_lock == Some(true)
}

type Name = &'static str;

macro_rules! scalars {
    ($($method:ident($kind:ty $(, $is_negative_zero:expr)?))*) => {$(
        #[inline]
        fn $method(self, value: $kind) -> Written {
            $(self.findings.has_negative_zero |= $is_negative_zero(value);)?
            rmp_serde::Serializer::new(&mut self.bytes).$method(value).map_err(ser::Error::custom)
        }
    )*};
}

impl<'a> Serializer for &'a mut Writer {
    type Ok = ();
    type Error = EncodeError;
    type SerializeSeq = Items<'a>;
    type SerializeTuple = Items<'a>;
    type SerializeTupleStruct = Items<'a>;
    type SerializeTupleVariant = Items<'a>;
    type SerializeMap = Items<'a>;
    type SerializeStruct = Items<'a>;
    type SerializeStructVariant = Items<'a>;

    scalars! {
        serialize_bool(bool) serialize_char(char) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_f32(f32, |it: f32| it == 0.0 && it.is_sign_negative())
        serialize_f64(f64, |it: f64| it == 0.0 && it.is_sign_negative())
        serialize_str(&str, is_negative_zero)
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

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: Name, value: &T) -> Written {
        if name == rmp_serde::MSGPACK_EXT_STRUCT_NAME && self.guesses.is_none() {
            self.findings.extensions.push(self.bytes.len());
        }
        self.value(value)
    }

    fn serialize_newtype_variant<T>(self, _: Name, _: u32, variant: Name, value: &T) -> Written
    where
        T: Serialize + ?Sized,
    {
        self.variant(variant)?.value(value)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Items<'a>, EncodeError> {
        let order = self.order_of(self.owner);
        Ok(Items { order, ..self.begin(Header::List, length.unwrap_or(0)) })
    }

    fn serialize_tuple(self, length: usize) -> Result<Items<'a>, EncodeError> {
        Ok(self.begin(Header::List, length))
    }

    fn serialize_tuple_struct(self, _: Name, length: usize) -> Result<Items<'a>, EncodeError> {
        self.serialize_tuple(length)
    }

    fn serialize_tuple_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Items<'a>, EncodeError> {
        self.variant(variant)?.serialize_tuple(length)
    }

    #[inline]
    fn serialize_map(self, length: Option<usize>) -> Result<Items<'a>, EncodeError> {
        Ok(self.begin(Header::Map, length.unwrap_or(0)))
    }

    #[inline]
    fn serialize_struct(self, _: Name, length: usize) -> Result<Items<'a>, EncodeError> {
        self.serialize_map(Some(length))
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        _: Name,
        _: u32,
        variant: Name,
        length: usize,
    ) -> Result<Items<'a>, EncodeError> {
        self.variant(variant)?.serialize_map(Some(length))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Written {
        let (mut elements, order) = (elements.into_iter(), self.order_of(type_name::<I>()));
        let mut items = Items { order, ..self.begin(Header::List, elements.size_hint().0) };
        elements.try_for_each(|element| items.element(&element))?;
        items.finish()
    }

    fn collect_map<K: Serialize, V: Serialize, I>(self, entries: I) -> Written
    where
        I: IntoIterator<Item = (K, V)>,
    {
        let mut entries = entries.into_iter().peekable();
        let (order, announced) = (self.order_of(type_name::<I>()), entries.size_hint().0);
        if self.set_aside(type_name::<I>(), entries.peek()) {
            return Ok(());
        }
        let (mut items, mut unsorted) = (self.begin(Header::Map, announced), Vec::new());
        // The entries of a known hash table are sorted before their values are written.
        items.order = if order == Order::Random { Order::Kept } else { order };
        for (key, value) in entries {
            items.count += 1;
            let key = items.writer.key(&key)?;
            match order {
                Order::Random => unsorted.push((items.writer.bytes.split_off(key.start), value)),
                _ => items.value(&value)?,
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
    /// The order of the *run*: all elements of a list, or the last entries with the same types.
    order: Order,
    /// The items of the run, if the writer sorts them itself.
    run: Vec<Range<usize>>,
    /// The number of items before the run.
    first: usize,
    site: Option<Site>,
}

impl Items<'_> {
    fn element<T: Serialize + ?Sized>(&mut self, element: &T) -> Written {
        self.count += 1;
        self.value(element)
    }

    fn value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        if self.order == Order::Kept {
            return self.writer.value(value);
        }
        let written = self.writer.movable(|writer| writer.value(value))?;
        self.run.extend((self.order == Order::Random).then_some(written));
        Ok(())
    }

    /// Begins a run, unless the last entry has a key and a value of these types, too.
    fn enter(&mut self, key: Name, value: Name) {
        let site = Some(Site { types: [self.owner.trim_start_matches('&'), key, value] });
        if self.site != site {
            self.end_run();
            // A struct with a flattened field passes the names of its other fields as `str`.
            let is_kept = key == type_name::<str>()
                || self.writer.guesses.is_some()
                || self.writer.order_of(self.owner) == Order::Kept;
            (self.site, self.first) = (site, self.count);
            self.order = if is_kept { Order::Kept } else { Order::Unknown };
        }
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
        if self.order != Order::Kept || !self.run.is_empty() {
            self.arrange_run();
            self.run.clear();
        }
    }

    fn arrange_run(&mut self) {
        let Writer { bytes, findings, guesses, .. } = &mut *self.writer;
        let source = match (guesses, self.order, self.site) {
            (Some(guesses), ..) => return guesses.arrange(self.site, bytes, &self.run),
            _ if self.count < self.first + 2 => return,
            (_, Order::Random, _) if findings.has_any_behind(self.at.start) => {
                FindingSource::HashSet
            }
            (_, Order::Random, _) => return Guesses::default().arrange(None, bytes, &self.run),
            // A flattened or tagged map passes references to its keys and values.
            (.., Some(Site { types: [_, key, value] }))
                if key.starts_with('&') && value.starts_with('&') =>
            {
                FindingSource::Table
            }
            _ => FindingSource::Unknown,
        };
        findings.doubts.push(Doubt { at: self.at.start, items: self.first..self.count, source });
    }

    #[inline]
    fn finish(mut self) -> Written {
        self.end_run();
        if self.count != self.announced {
            let mut header = Vec::new();
            self.header.write(self.count, &mut header);
            self.writer.findings.resize(&self.at, header.len());
            self.writer.bytes.splice(self.at, header);
        }
        Ok(())
    }
}

macro_rules! items {
    ($($state:ident::$method:ident($($name:ident)?) => $own:ident;)*) => {$(
        impl ser::$state for Items<'_> {
            type Ok = ();
            type Error = EncodeError;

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
    type Error = EncodeError;

    fn serialize_key<K: Serialize + ?Sized>(&mut self, key: &K) -> Written {
        self.enter(type_name::<K>(), "");
        if self.writer.guesses.is_some() {
            return self.element(key);
        }
        self.count += 1;
        self.writer.key(key).map(drop)
    }

    fn serialize_value<V: Serialize + ?Sized>(&mut self, value: &V) -> Written {
        let start = self.writer.bytes.len();
        self.value(value)?;
        // This is how serde passes the fields of a flattened variant, which no trial may repeat.
        if type_name::<V>().starts_with("serde::") {
            self.writer.findings.doubts.pop_if(|doubt| doubt.at == start);
        }
        Ok(())
    }

    fn serialize_entry<K, V>(&mut self, key: &K, value: &V) -> Written
    where
        K: Serialize + ?Sized,
        V: Serialize + ?Sized,
    {
        self.enter(type_name::<K>(), type_name::<V>());
        if type_name::<K>() == type_name::<str>() {
            return self.field(key, value);
        }
        self.count += 1;
        if self.writer.guesses.is_none() {
            return self.writer.key(key).and_then(|_| self.value(value));
        }
        let write = |writer: &mut Writer| writer.value(key).and_then(|()| writer.value(value));
        self.writer.movable(write).map(|entry| self.run.push(entry))
    }

    fn end(self) -> Written {
        self.finish()
    }
}
