//! Whatever survives JSON survives a command, a reply and a checkpoint, and so do nested options.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;

use proptest::collection::{btree_map, hash_map, hash_set, vec};
use proptest::option;
use proptest::prelude::*;
use quorate_shard::ShardsInternals as _;
use quorate_shard::state::wire::{self, Encoding};
use quorate_shard::state::{Context, Map, Replicated};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{builder, here};
use crate::support::{Harness, cases, shard};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Shape {
    #[default]
    Unit,
    Scalars(i64, u64, f64, char, String),
    Empty(Option<()>, Option<Marker>, [u8; 0]),
    Address(IpAddr),
    Json(Option<Value>),
    Set(HashSet<u8>),
    Iterated(#[serde(serialize_with = "one_by_one")] HashSet<u8>),
    Options(Option<Option<Option<Box<Self>>>>),
    List(Vec<Self>),
    Table(HashMap<String, Self>),
    Large(Map<String, Self>),
    Internal(Box<Internal>),
    Adjacent(Box<Adjacent>),
    Untagged(Box<Untagged>),
    Attributes(Box<Attributes>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Marker;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Internal {
    Unit,
    Fields { inner: Shape },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "with")]
enum Adjacent {
    Unit,
    Pair(Option<Option<u8>>, Shape),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u64),
    Address(IpAddr),
    List(Vec<Shape>),
    Large(Map<String, Shape>),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
struct Attributes {
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    patch: Option<Option<u8>>,
    #[serde(flatten)]
    rest: HashMap<String, Shape>,
}

/// The usual way to tell a `null` in JSON from a missing field.
fn present<'de, D: Deserializer<'de>>(source: D) -> Result<Option<Option<u8>>, D::Error> {
    Option::deserialize(source).map(Some)
}

impl Replicated for Shape {
    const NAME: &str = "shape";
    type Command = Self;
    type Reply = Self;

    fn apply(&mut self, command: Self, _: &Context) -> Self {
        *self = command;
        self.clone()
    }
}

fn shape() -> impl Strategy<Value = Shape> {
    let untagged = |it| Shape::Untagged(Box::new(it));
    let json =
        proptest::sample::select(vec![json!(null), json!([null, -1, 0.5]), json!({"a": {}})]);
    let leaf = prop_oneof![
        any::<(i64, u64, i32, char, String)>().prop_map(|(a, b, c, d, e)| Shape::Scalars(
            a,
            b,
            c.into(),
            d,
            e
        )),
        any::<[Option<()>; 2]>().prop_map(|[a, b]| Shape::Empty(a, b.map(|()| Marker), [])),
        any::<IpAddr>().prop_map(Shape::Address),
        any::<IpAddr>().prop_map(Untagged::Address).prop_map(untagged),
        any::<u64>().prop_map(Untagged::Number).prop_map(untagged),
        option::of(json).prop_map(Shape::Json),
        hash_set(any::<u8>(), 0..5).prop_map(Shape::Set),
        hash_set(any::<u8>(), 0..5).prop_map(Shape::Iterated),
        Just(Shape::Internal(Box::new(Internal::Unit))),
        Just(Shape::Adjacent(Box::new(Adjacent::Unit))),
    ];
    leaf.prop_recursive(4, 32, 3, move |inner| {
        let table = || hash_map("[a-e]", inner.clone(), 0..4);
        let large = || btree_map("[a-e]", inner.clone(), 0..4).prop_map(Map::from_iter);
        prop_oneof![
            option::of(option::of(option::of(inner.clone().prop_map(Box::new))))
                .prop_map(Shape::Options),
            vec(inner.clone(), 0..3).prop_map(Shape::List),
            table().prop_map(Shape::Table),
            large().prop_map(Shape::Large),
            large().prop_map(Untagged::Large).prop_map(untagged),
            vec(inner.clone(), 0..3).prop_map(Untagged::List).prop_map(untagged),
            inner.clone().prop_map(|inner| Shape::Internal(Box::new(Internal::Fields { inner }))),
            (any::<Option<Option<u8>>>(), inner.clone())
                .prop_map(|(a, b)| Shape::Adjacent(Box::new(Adjacent::Pair(a, b)))),
            (any::<Option<Option<u8>>>(), table())
                .prop_map(|(patch, rest)| Shape::Attributes(Box::new(Attributes { patch, rest }))),
        ]
    })
}

proptest! {
    #![proptest_config(cases(1024))]

    #[test]
    fn every_shape_comes_back_and_has_the_same_bytes_on_two_nodes(shapes in vec(shape(), 1..4)) {
        let mut nodes = [(); 2].map(|()| Harness::new(builder::<Shape>()));
        for node in &mut nodes {
            node.op(&shard("quorate/0"), wire::definition::<Shape>());
        }
        for shape in shapes {
            let Ok(command) = wire::command::<Shape>(&shape) else {
                // Serde buffers flattened fields and tagged enums, and a buffer cannot suit both
                // `present` and nested options.
                let after_json = serde_json::from_value::<Shape>(json!(shape)).unwrap();
                let has_null_patch = format!("{shape:?}").contains("patch: Some(None)");
                prop_assert!(has_null_patch && after_json != shape);
                continue;
            };
            let replies = nodes.each_mut().map(|node| node.op(&here(), command.clone()));
            prop_assert_eq!(&replies[0], &replies[1]);
            prop_assert_eq!(&wire::reply::<Shape>(&replies[0]).unwrap(), &shape);
            for node in &mut nodes {
                node.checkpoint();
            }
            prop_assert!(nodes[0].store == nodes[1].store);
            nodes[1] = nodes[1].restored(builder::<Shape>());
            prop_assert_eq!(nodes[1].shards.read_value(&here(), Shape::clone).unwrap(), shape);
        }
    }
}

#[test]
fn raw_json_and_wide_numbers_come_back() {
    let raw = RawValue::from_string("{\"a\": 1}".into()).unwrap();
    let bytes = Encoding::Marked.encode(&(raw, u128::MAX, i128::MIN)).unwrap();
    let (raw, large, small): (Box<RawValue>, u128, i128) = wire::decode(&bytes).unwrap();
    assert_eq!((raw.get(), large, small), ("{\"a\": 1}", u128::MAX, i128::MIN));
}

#[test]
fn both_encodings_are_fixed() {
    let value = (Some(None::<u8>), IpAddr::from([1, 2, 3, 4]), BTreeMap::from([(1, Some(2))]));
    assert_eq!(
        Encoding::Plain.encode(&value).unwrap(),
        b"\x93\xc0\x81\xa2V4\x94\x01\x02\x03\x04\x81\x01\x02"
    );
    assert_eq!(
        Encoding::Marked.encode(&value).unwrap(),
        b"\xc1\x93\xc1\xc0\xa71.2.3.4\x81\x01\x02"
    );
}

fn one_by_one<S: serde::Serializer>(set: &HashSet<u8>, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(set.iter().copied())
}
