//! The encoder keeps the order of ordered collections, and sorts all others, so that all nodes get
//! the same bytes.

use std::collections::{BTreeSet, BinaryHeap, HashMap, HashSet};
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use hashlink::LinkedHashSet;
use indexmap::{IndexMap, IndexSet};
use quorate_shard::ShardsInternals as _;
use quorate_shard::state::Map;
use quorate_shard::state::wire::{self, Encoding, Request};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize, Serializer};

use super::{Cell, active, builder, here, review};

/// Serde passes the content to the encoder through a buffer, without its types.
#[derive(Serialize, Deserialize)]
struct Buffered<T> {
    #[serde(flatten)]
    variant: Variant<T>,
}

#[derive(Serialize, Deserialize)]
enum Variant<T> {
    Named { content: T },
    Tuple(String, T),
}

fn buffered<T>(content: T) -> Buffered<T> {
    Buffered { variant: Variant::Named { content } }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Flat<M> {
    middle: u8,
    #[serde(flatten)]
    rest: M,
}

/// Returns a map with these characters as its keys.
fn map<M: FromIterator<(String, u8)>>(keys: &str) -> M {
    keys.chars().map(|key| (key.into(), 0)).collect()
}

fn flat<M: FromIterator<(String, u8)>>(keys: &str) -> Flat<M> {
    Flat { middle: 0, rest: map(keys) }
}

fn bytes<T: Serialize + DeserializeOwned>(value: &T) -> Vec<u8> {
    Encoding::Marked.encode(value).unwrap()
}

#[track_caller]
fn assert_keeps_order<T: Serialize + DeserializeOwned + 'static>(value: &T) {
    let json = |value: &T| serde_json::to_string(value).unwrap();
    for bytes in [&bytes(value), Request::of(value).unwrap().bytes()] {
        assert_eq!(json(&wire::decode(bytes).unwrap()), json(value));
    }
}

#[track_caller]
fn assert_one_encoding<T: Serialize + DeserializeOwned + 'static>(make: impl Fn(usize) -> T) {
    let encode = |it: T| (bytes(&it), Request::of(&it).unwrap().without_defaults());
    let encodings = BTreeSet::from_iter((0..24).map(make).map(encode));
    assert_eq!(encodings.len(), 1, "{encodings:x?}");
}

#[test]
fn ordered_collections_keep_their_order_whatever_their_name_or_place() {
    assert_keeps_order(&LinkedHashSet::<u8>::from_iter([3, 1, 2]));
    assert_keeps_order(&buffered(IndexSet::from([2, 1])));
    assert_keeps_order(&buffered(vec![vec![2, 1], vec![1, 2], vec![2, 1]]));
    assert_keeps_order(&buffered(BinaryHeap::from([5, 1, 4, 2, 3])));
    for keys in ["za", "zabcdefghijklnopqrs"] {
        assert_keeps_order(&flat::<IndexMap<_, _>>(keys));
        assert_keeps_order(&buffered(flat::<IndexMap<_, _>>(keys)));
    }
}

#[test]
fn order_that_decoding_keeps_in_part_stays_whole() {
    /// Sorted by score, and among equals by arrival.
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(from = "Vec<(u8, u8)>", into = "Vec<(u8, u8)>")]
    struct Ranking(IndexMap<u8, u8>);
    impl From<Vec<(u8, u8)>> for Ranking {
        fn from(mut scores: Vec<(u8, u8)>) -> Self {
            scores.sort_by_key(|(_, score)| *score);
            Self(scores.into_iter().collect())
        }
    }
    impl From<Ranking> for Vec<(u8, u8)> {
        fn from(ranking: Ranking) -> Self {
            ranking.0.into_iter().collect()
        }
    }
    assert_keeps_order(&Ranking::from(vec![(90, 1), (12, 1), (40, 2), (8, 2), (5, 3)]));
}

#[test]
fn long_trial_leaves_out_the_bulk_of_the_value() {
    static DECODED: AtomicUsize = AtomicUsize::new(0);
    #[derive(Serialize, Deserialize)]
    struct Counted(#[serde(deserialize_with = "count")] u8);
    fn count<'de, D: serde::Deserializer<'de>>(source: D) -> Result<u8, D::Error> {
        DECODED.fetch_add(1, Relaxed);
        u8::deserialize(source)
    }
    let value = |bulk| {
        let hidden = (flat::<IndexMap<_, _>>("ba"), buffered(HashSet::<u8>::from_iter(0..20)));
        (Vec::from_iter((0..bulk).map(|_| Counted(0))), hidden)
    };
    let encoded = bytes(&value(5000));
    assert!(DECODED.load(Relaxed) < 5 * 5000, "{DECODED:?}");
    assert!(encoded.ends_with(&bytes(&value(0).1)[1..]));
}

#[test]
fn ordered_map_keeps_its_order_in_the_place_of_a_hash_map() {
    assert_one_encoding(|_| buffered(map::<HashMap<_, _>>("zam")));
    assert_keeps_order(&buffered(map::<IndexMap<_, _>>("zam")));
}

#[test]
fn hidden_hash_tables_have_one_encoding() {
    #[derive(Serialize, Deserialize)]
    struct Copied(#[serde(serialize_with = "copy")] HashSet<u8>);
    fn copy<S: Serializer>(set: &HashSet<u8>, to: S) -> Result<S::Ok, S::Error> {
        Vec::from_iter(set).serialize(to)
    }
    for count in [2, 20] {
        assert_one_encoding(|_| buffered(HashSet::<u8>::from_iter(0..count)));
        assert_one_encoding(|_| Copied((0..count).collect()));
        assert_one_encoding(|_| Buffered {
            variant: Variant::Tuple("z".into(), HashSet::<u8>::from_iter(0..count)),
        });
    }
    assert_one_encoding(|_| buffered(HashSet::from([vec![1, 2], vec![2, 1]])));
    assert_one_encoding(|_| buffered(Vec::from([(); 2].map(|()| HashSet::from([1, 2])))));
    assert_one_encoding(|_| buffered(flat::<HashMap<_, _>>("zab")));
}

#[test]
fn list_that_refuses_a_repeated_element_keeps_its_order_beside_a_hidden_hash_set() {
    #[derive(Serialize, Deserialize)]
    struct Point(#[serde(serialize_with = "as_list")] [u8; 3]);
    fn as_list<S: Serializer>(point: &[u8; 3], to: S) -> Result<S::Ok, S::Error> {
        point.to_vec().serialize(to)
    }
    assert_keeps_order(&Point([3, 1, 2]));
    assert_one_encoding(|_| (Point([3, 1, 2]), buffered(HashSet::from([1, 2]))));
    assert_one_encoding(|_| (Point([3, 1, 2]), buffered(HashSet::from([vec![1, 2], vec![2, 1]]))));
    let sets = || [vec![9], vec![1, 2], vec![1, 2], vec![0]].map(HashSet::<u8>::from_iter).to_vec();
    assert_one_encoding(|_| (Point([3, 1, 2]), buffered(sets())));
}

#[test]
fn flattened_map_with_a_fixed_hasher_has_one_encoding() {
    assert_one_encoding(|spare| {
        let mut value = flat::<HashMap<_, _, BuildHasherDefault<DefaultHasher>>>("abcdefghijkl");
        value.rest.reserve(16 * spare);
        value
    });
}

#[test]
fn hashed_bytes_are_fixed() {
    let known = map::<HashMap<_, _>>("b").into_iter().chain([("aa".into(), 0)]);
    let known = HashMap::<_, _>::from_iter(known);
    assert_eq!(bytes(&known), b"\xc1\x82\xa1b\0\xa2aa\0");
    assert_eq!(bytes(&BTreeSet::from([-1, 1])), b"\xc1\x92\xff\x01");
    let json = Request::of(&serde_json::json!({ "aa": 0, "b": 0 })).unwrap();
    let released =
        Encoding::Guessed.encode(&wire::decode::<serde_json::Value>(json.bytes()).unwrap());
    assert_eq!(json.without_defaults(), released.unwrap());
    let hidden = Flat { middle: 0, rest: known };
    assert_eq!(bytes(&hidden), b"\xc1\x83\xa6middle\0\xa2aa\0\xa1b\0");
    let released = b"\xc1\x83\xa6middle\0\xa1b\0\xa2aa\0";
    assert_eq!(Encoding::Guessed.encode(&hidden).unwrap(), released);
    assert_eq!(Request::of(&hidden).unwrap().without_defaults(), released);
}

#[test]
fn entries_of_a_map_have_the_same_pairs_on_two_nodes() {
    type Records = Cell<Map<u8, Flat<HashMap<String, u8>>>>;
    let command = wire::command::<Records>(&(0..20).map(|key| (key, flat("abc"))).collect());
    let [one, other] = [(); 2].map(|()| {
        let mut node = active::<Records>(builder::<Records>());
        node.op(&here(), command.as_ref().unwrap().clone());
        (review(&mut node).unwrap(), node.shards.unstable_encoding(), node.store)
    });
    assert_eq!((&one, &one.1), (&other, &None));
}

#[test]
fn protocol_5_sorts_as_released_and_the_first_checkpoint_under_6_rewrites_the_value() {
    type Queue = Cell<LinkedHashSet<u8>>;
    let command = wire::command::<Queue>(&[3, 1, 2].into_iter().collect()).unwrap();
    let mut node = active::<Queue>(builder::<Queue>());
    node.checkpoint();
    node = node.restored(builder::<Queue>());
    node.protocol = 5;
    node.op(&here(), command.clone());
    for (protocol, expected) in [(5, [1, 2, 3]), (6, [3, 1, 2])] {
        node.protocol = protocol;
        node.pass(1);
        let digest = review(&mut node);
        let mut restarted = node.restored(builder::<Queue>());
        let held = restarted.shards.read_value(&here(), |it: &Queue| Vec::from_iter(it.0.clone()));
        assert_eq!(held.unwrap(), expected);
        assert_eq!((review(&mut restarted), &restarted.store), (digest, &node.store));
        let reply = wire::reply::<Queue>(&node.op(&here(), command.clone())).unwrap();
        assert_eq!(Vec::from_iter(reply), expected);
        node.checkpoint();
    }
}

/// The encoder knows `Map` by its path, and these bytes are hashed. So the type must stay in the
/// crate `quorate_shard`.
#[test]
fn map_is_hashed_in_the_order_of_its_keys_and_not_of_their_bytes() {
    let map = Map::<String, u8>::from_iter([("aa".into(), 1), ("b".into(), 2)]);
    let plain = b"\x82\xa2aa\x01\xa1b\x02";
    let marked = [b"\xc1", &plain[..]].concat();
    assert_eq!(Encoding::Plain.encode(&map).unwrap(), plain);
    assert_eq!(Encoding::Guessed.encode(&map).unwrap(), marked);
    assert_eq!(bytes(&map), marked);
    assert_eq!(Request::of(&map).unwrap().bytes(), marked);
}
