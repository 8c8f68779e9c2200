//! Compares [`decode_all`] with `rmp-serde`. Both must accept the same bytes, because the refusal
//! of a frame enters the history hash.

use std::cell::RefCell;
use std::fmt;

use fastrand::Rng;
use rmp_serde::MSGPACK_EXT_STRUCT_NAME;
use serde::de::{EnumAccess, MapAccess, SeqAccess, VariantAccess as _, Visitor};
use serde::{Deserialize, Deserializer};

use super::decode_all;

thread_local! {
    static CHOICES: RefCell<Rng> = const { RefCell::new(Rng::with_seed(0)) };
}

fn choose(count: u8) -> u8 {
    CHOICES.with_borrow_mut(|random| random.u8(..count))
}

/// Stands for every type: it asks for a random shape, and records all calls of its visitor.
struct Record(String);

impl<'de> Deserialize<'de> for Record {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let is_human_readable = source.is_human_readable();
        let calls = match choose(40) {
            0 => source.deserialize_bool(Recorder),
            1 => source.deserialize_u8(Recorder),
            2 => source.deserialize_u64(Recorder),
            3 => source.deserialize_i32(Recorder),
            4 => source.deserialize_f64(Recorder),
            5 => source.deserialize_i128(Recorder),
            6 => source.deserialize_u128(Recorder),
            7 => source.deserialize_str(Recorder),
            8 => source.deserialize_bytes(Recorder),
            9 => source.deserialize_unit(Recorder),
            10 => source.deserialize_unit_struct("", Recorder),
            11 => source.deserialize_newtype_struct("", Recorder),
            12 => source.deserialize_newtype_struct(MSGPACK_EXT_STRUCT_NAME, Recorder),
            13 => source.deserialize_seq(Recorder),
            14 => source.deserialize_tuple(2, Recorder),
            15 => source.deserialize_tuple_struct("", 2, Recorder),
            16 => source.deserialize_struct("", &[], Recorder),
            17 => source.deserialize_map(Recorder),
            18 => source.deserialize_identifier(Recorder),
            19 => source.deserialize_ignored_any(Recorder),
            20..24 => source.deserialize_option(Recorder),
            24..30 => source.deserialize_enum("", &[], Recorder),
            _ => source.deserialize_any(Recorder),
        };
        Ok(Self(format!("({is_human_readable} {})", calls?)))
    }
}

struct Recorder;

macro_rules! record {
    ($($method:ident($($value:ident: $type:ty)?))+) => {
        $(fn $method<E>(self, $($value: $type)?) -> Result<String, E> {
            Ok(format!("{:?}", (stringify!($method), $($value)?)))
        })+
    };
}

impl<'de> Visitor<'de> for Recorder {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }

    record! {
        visit_unit() visit_none() visit_bool(it: bool) visit_f32(it: f32) visit_f64(it: f64)
        visit_u8(it: u8) visit_u16(it: u16) visit_u32(it: u32) visit_u64(it: u64)
        visit_i8(it: i8) visit_i16(it: i16) visit_i32(it: i32) visit_i64(it: i64)
        visit_u128(it: u128) visit_i128(it: i128)
        visit_borrowed_str(it: &'de str) visit_borrowed_bytes(it: &'de [u8])
    }

    fn visit_some<D: Deserializer<'de>>(self, source: D) -> Result<String, D::Error> {
        Ok(format!("some {}", Record::deserialize(source)?.0))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, source: D) -> Result<String, D::Error> {
        Ok(format!("newtype {}", Record::deserialize(source)?.0))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<String, A::Error> {
        let mut calls = String::from("list");
        // A tuple stops after its last field, wherever the list ends.
        while choose(10) > 0
            && let Some(Record(item)) = list.next_element()?
        {
            calls += &item;
        }
        Ok(calls)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<String, A::Error> {
        let mut calls = String::from("map");
        while choose(10) > 0
            && let Some((Record(key), Record(value))) = map.next_entry()?
        {
            calls += &(key + &value);
        }
        Ok(calls)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, source: A) -> Result<String, A::Error> {
        let (Record(name), variant) = source.variant()?;
        let content = match choose(4) {
            0 => variant.unit_variant().map(|()| String::new())?,
            1 => variant.newtype_variant::<Record>()?.0,
            2 => variant.tuple_variant(2, Self)?,
            _ => variant.struct_variant(&[], Self)?,
        };
        Ok(format!("enum {name} {content}"))
    }
}

/// Appends a value with a random marker.
fn generate(random: &mut Rng, bytes: &mut Vec<u8>, depth: u32) {
    let length = if random.u8(..30) == 0 { 16 } else { random.u8(..3) };
    let short = length % 16;
    let marker = match random.u8(..10) {
        _ if depth == 0 => random.u8(..0x80),
        0 | 1 => 0x80 + short,
        2 | 3 => 0x90 + short,
        4 => 0xa0 + length,
        5 => random.i8(-32..).cast_unsigned(),
        _ => random.u8(0xc0..0xe0),
    };
    // The bytes of the length, the bytes of data, and the number of nested values.
    let (width, data, values) = match marker {
        0x80..0x90 => (0, 0, 2 * short),
        0x90..0xa0 => (0, 0, short),
        0xa0..0xc0 => (0, length, 0),
        0xc4..=0xc6 => (1 << (marker - 0xc4), length, 0),
        0xc7..=0xc9 => (1 << (marker - 0xc7), 1 + length, 0),
        0xca..=0xd3 => (0, 1 << (marker % 4), 0),
        0xd4..=0xd8 => (0, 1 + (1 << (marker - 0xd4)), 0),
        0xd9..=0xdb => (1 << (marker - 0xd9), length, 0),
        0xdc | 0xdd => (2 << (marker % 2), 0, length),
        0xde | 0xdf => (2 << (marker % 2), 0, 2 * length),
        _ => (0, 0, 0),
    };
    bytes.push(marker);
    bytes.extend(&u32::from(length).to_be_bytes()[4 - width..]);
    bytes.extend((0..data).map(|_| random.u8(..)));
    (0..values).for_each(|_| generate(random, bytes, depth - 1));
}

/// What `decode_all` of the released versions does.
fn decode_with_rmp_serde(bytes: &[u8], depth_max: usize) -> Option<Option<Record>> {
    let mut decoder = rmp_serde::Deserializer::from_read_ref(bytes);
    decoder.set_max_depth(depth_max);
    let value = Record::deserialize(&mut decoder).ok()?;
    let next = <()>::deserialize(&mut decoder);
    Some(matches!(next, Err(rmp_serde::decode::Error::InvalidMarkerRead(_))).then_some(value))
}

#[test]
fn every_type_gets_the_same_value_or_refusal_as_from_rmp_serde() {
    let (seeds, mut accepted) = (quorate_conformance::budget(100_000, 1_000_000, 20_000_000), 0);
    for seed in 0..seeds {
        let (mut random, mut bytes) = (Rng::with_seed(seed), Vec::new());
        generate(&mut random, &mut bytes, 3);
        let at = random.usize(..bytes.len());
        match random.u8(..10) {
            0 => bytes.truncate(at),
            1 => bytes[at] = random.u8(..),
            2 => bytes.push(random.u8(..)),
            _ => {}
        }
        let depth_max = random.usize(1..6);
        let outcome = |decode: fn(&[u8], usize) -> Option<Option<Record>>| {
            CHOICES.set(random.clone());
            decode(&bytes, depth_max).map(|value| value.map(|it| it.0))
        };
        let ours = outcome(|bytes, depth_max| decode_all(bytes, depth_max).ok());
        assert_eq!(ours, outcome(decode_with_rmp_serde), "seed {seed}: {bytes:02x?}");
        accepted += u64::from(ours.flatten().is_some());
    }
    assert!(accepted > seeds / 4, "only {accepted} values were accepted");
}
