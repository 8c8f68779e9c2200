//! The paths that a refusal names, in the shapes that the generated programs lack.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate::state::{Context, Replicated};
use quorate_shard::ShardsBuilder;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::results::Machine;
use super::{Part, shard};

/// A command replaces the value with that of a JSON text.
#[derive(Default, Serialize, Deserialize)]
#[serde(transparent, bound = "")]
struct Holder<T: Part>(T);

impl<T: Part> Replicated for Holder<T> {
    const NAME: &str = "holder";
    type Command = String;
    type Reply = ();

    fn apply(&mut self, text: String, _: &Context) {
        self.0 = serde_json::from_str(&text).unwrap();
    }
}

/// Returns the paths that `New` would lose of a stored `Old`, as the refusal lists them.
async fn lost<Old: Part, New: Part>(value: Value) -> String {
    let machine = Machine::new("local");
    let node = machine.open(ShardsBuilder::register::<Holder<Old>>).await.unwrap();
    node.state::<Holder<Old>>(&shard()).propose(value.to_string()).await.unwrap();
    node.close().await.unwrap();
    let Err(refusal) = machine.open(ShardsBuilder::register::<Holder<New>>).await else {
        return String::new();
    };
    refusal.split(" stored field ").nth(1).expect(&refusal).split(" of type").next().unwrap().into()
}

macro_rules! parts {
    ($($(#[$attribute:meta])* $name:ident $body:tt)*) => {$(
        #[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[serde(default)]
        $(#[$attribute])*
        struct $name $body
    )*};
}

parts! {
    Two { a: u8, b: u8 }
    OnlyB { b: u8 }
    Swapped { b: u8, #[serde(alias = "a")] c: u8 }
    Tree { a: u8, children: Vec<Tree> }
    BareTree { children: Vec<BareTree> }
    Around { inner: Two }
    AliasAround { #[serde(alias = "inner")] outer: OnlyB }
    Random { #[serde(alias = "a")] c: u8, #[serde(default = "count")] id: u64 }
    Unread { a: u8, #[serde(skip_deserializing)] b: u8 }
    WritesMore { b: u8, #[serde(skip_deserializing)] c: u8 }
    Lossy { a: u8, #[serde(skip_serializing_if = "is_small")] b: u8 }
}

fn count() -> u64 {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    COUNT.fetch_add(1, Relaxed)
}

fn is_small(number: &u8) -> bool {
    *number < 10
}

#[tokio::test(start_paused = true)]
async fn reordered_hash_set_loses_only_the_field_that_is_gone() {
    let set = || Value::from_iter((1..200).map(|it| json!({"a": it, "b": 200 - it})));
    assert_eq!(lost::<HashSet<Two>, HashSet<Swapped>>(set()).await, "");
    assert_eq!(lost::<HashSet<Two>, HashSet<OnlyB>>(set()).await, "`*.a`");
}

#[tokio::test(start_paused = true)]
async fn paths_name_neither_data_nor_the_levels_of_a_recursive_type() {
    let tree = json!({"a": 1, "children": [{"a": 2, "children": [{"a": 3}]}]});
    assert_eq!(lost::<Tree, BareTree>(tree).await, "`a`");

    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Flat<T> {
        #[serde(flatten)]
        all: HashMap<String, T>,
    }
    let users = || Value::from_iter((1..2000).map(|it| (format!("user{it}"), json!({"a": 1}))));
    assert_eq!(lost::<Flat<Two>, Flat<OnlyB>>(users()).await, "`a`");
    assert_eq!(lost::<Flat<Two>, Flat<Swapped>>(users()).await, "");
    assert_eq!(lost::<BTreeMap<String, Two>, HashMap<String, OnlyB>>(users()).await, "`*.a`");
}

#[tokio::test(start_paused = true)]
async fn loss_shows_below_an_alias_beside_a_random_default_and_in_a_field_that_is_still_written() {
    let two = || json!({"a": 1, "b": 2});
    assert_eq!(lost::<Around, AliasAround>(json!({"inner": two()})).await, "`inner.a`");
    assert_eq!(lost::<Two, Random>(two()).await, "`b`");
    assert_eq!(lost::<Two, Unread>(two()).await, "`b`");
    assert_eq!(lost::<OnlyB, WritesMore>(json!({"b": 2})).await, "");
    assert_eq!(lost::<Vec<Two>, Vec<Lossy>>(json!([{"b": 0}, {"b": 4}])).await, "`*.b`");
}
