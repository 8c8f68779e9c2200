//! Reading back tolerates a zero that loses its sign, and names the path of any other difference.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use indexmap::IndexMap;
use quorate_replicator::StateMachine as _;
use quorate_shard::ShardsInternals as _;
use quorate_shard::state::wire::{self, Encoding, Request};
use quorate_shard::state::{Context, Map, Replicated};
use rust_decimal::Decimal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;

use super::{Cell, active, builder, here, review};
use crate::support::Harness;

#[track_caller]
fn assert_refused<T: Serialize + DeserializeOwned + 'static>(request: &T, words: &str) {
    let refusal = Request::of(request).unwrap_err().to_string();
    assert!(refusal.contains(words), "{refusal}");
}

#[derive(Clone, Serialize, Deserialize)]
struct Swapped {
    #[serde(rename(deserialize = "to"))]
    from: u8,
    #[serde(rename(deserialize = "from"))]
    to: u8,
}

#[test]
fn swapped_fields_and_a_lost_order_are_named() {
    #[derive(Serialize, Deserialize)]
    struct Sorted {
        #[serde(deserialize_with = "sorted")]
        places: Vec<u8>,
    }
    fn sorted<'de, D: Deserializer<'de>>(source: D) -> Result<Vec<u8>, D::Error> {
        let mut places = Vec::deserialize(source)?;
        places.sort_unstable();
        Ok(places)
    }
    assert_refused(&vec![Swapped { from: 1, to: 1 }, Swapped { from: 1, to: 2 }], "`self[1].from`");
    assert_refused(&Sorted { places: vec![2, 1] }, "`self.places`");
    Request::of(&Sorted { places: vec![1, 2] }).unwrap();
}

#[test]
fn hidden_map_that_decoding_reverses_is_not_taken_for_a_hash_table() {
    #[derive(Serialize, Deserialize)]
    struct Recent {
        #[serde(flatten, deserialize_with = "reversed")]
        pages: IndexMap<char, u8>,
    }
    fn reversed<'de, D: Deserializer<'de>>(source: D) -> Result<IndexMap<char, u8>, D::Error> {
        Ok(IndexMap::<_, _>::deserialize(source)?.into_iter().rev().collect())
    }
    assert_refused(&[Recent { pages: [('b', 0), ('c', 0), ('a', 0)].into() }], "`self[0]`");
}

#[test]
fn extension_type_passes_only_if_it_returns_as_one() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename = "_ExtStruct")]
    struct Extension((i8, ByteBuf));
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Any {
        Pair(i8, ByteBuf),
        Extension(Extension),
    }
    let extension = || Extension((7, ByteBuf::from([0xff])));
    Request::of(&extension()).unwrap();
    let lost = (0, Any::Extension(extension()));
    assert_refused(&lost, "extension type of MessagePack at `self[1]`");
    Encoding::Marked.encode_answer(&lost).unwrap_err();
}

#[derive(Default, Serialize, Deserialize)]
struct Ledger {
    postings: Vec<Decimal>,
    by_amount: Map<Decimal, HashMap<Decimal, String>>,
    transfers: Map<String, Swapped>,
}

impl Replicated for Ledger {
    const NAME: &str = "ledger";
    type Command = Option<Decimal>;
    type Reply = (Vec<Decimal>, String);

    fn apply(&mut self, amount: Option<Decimal>, _: &Context) -> Self::Reply {
        if let Some(amount) = amount {
            self.postings.push(-amount);
            let notes = [-amount, Decimal::new(100, 2)].map(|it| (it, "-0".into()));
            self.by_amount.insert(-amount, notes.into());
        } else {
            self.transfers.insert("rent".into(), Swapped { from: 1, to: 2 });
        }
        (self.postings.clone(), "-0.00".into())
    }
}

#[test]
fn negative_zero_is_stored_as_written_and_hashed_as_read() {
    let book = |cents| wire::command::<Ledger>(&Some(-Decimal::new(cents, 2))).unwrap();
    let mut node = active::<Ledger>(builder::<Ledger>());
    node.op(&here(), book(0));
    review(&mut node).unwrap();
    assert!(node.store.0.values().any(|it| it.starts_with(b"\xc1\x83\xa8postings\x91\xa5-0.00")));
    let [running, restarted] = [node.restored(builder::<Ledger>()), node].map(|mut node| {
        (node.op(&here(), book(1)), review(&mut node).unwrap(), node.shards.unstable_encoding())
    });
    assert_eq!((&running, &running.2), (&restarted, &None));
    assert_eq!(wire::reply::<Ledger>(&running.0).unwrap().1, "-0.00", "a string keeps its sign");
}

#[test]
fn value_that_decoding_changes_is_not_stored() {
    let mut node = active::<Ledger>(builder::<Ledger>());
    node.op(&here(), wire::command::<Ledger>(&None).unwrap());
    let problem = review(&mut node).unwrap_err();
    assert!(problem.contains("`self.transfers.rent.from`"), "{problem}");
}

#[test]
fn hash_set_that_looks_like_a_field_is_stored_and_named() {
    #[derive(Default, Deserialize)]
    struct Tags {
        tags: HashSet<u8>,
    }
    impl Serialize for Tags {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.collect_map([("tags", Vec::from_iter(&self.tags))])
        }
    }
    let command = wire::command::<Cell<Tags>>(&Tags { tags: (0..40).collect() }).unwrap();
    for (commands, place) in [(1, "the value of `cell` in acme/shop"), (2, "a reply of `cell`")] {
        let mut node = active::<Cell<Tags>>(builder::<Cell<Tags>>());
        (0..commands).for_each(|_| drop(node.op(&here(), command.clone())));
        review(&mut node).unwrap();
        let problem = node.shards.unstable_encoding().unwrap();
        assert!(problem.starts_with(&format!("in {place}, `self.tags`")), "{problem}");
    }
}

#[test]
fn hash_set_within_a_text_or_a_list_with_repeats_is_stored_and_hides_no_mistake() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(from = "(String, Vec<char>)", into = "(String, Vec<char>)")]
    struct Letters(HashSet<char>);
    impl From<(String, Vec<char>)> for Letters {
        fn from((text, _): (String, Vec<char>)) -> Self {
            Self(text.chars().collect())
        }
    }
    impl From<Letters> for (String, Vec<char>) {
        fn from(Letters(set): Letters) -> Self {
            (set.iter().collect(), set.iter().flat_map(|it| [*it; 2]).collect())
        }
    }
    let letters = Letters(('a'..='z').collect());
    let mut node = active::<Cell<Letters>>(builder::<Cell<Letters>>());
    node.op(&here(), wire::command::<Cell<Letters>>(&letters).unwrap());
    review(&mut node).unwrap();
    assert!(node.shards.unstable_encoding().unwrap().contains("`self[0]`"));
    assert_refused(&(letters, Swapped { from: 1, to: 2 }), "`self[1].from`");
}

/// A balance that its clones share. Its encoding may hide the lock.
#[derive(Clone, Default)]
struct Shared<const SHOWS_LOCK: bool>(Arc<Mutex<u32>>);

impl<const SHOWS_LOCK: bool> Serialize for Shared<SHOWS_LOCK> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match SHOWS_LOCK {
            true => to.serialize_newtype_struct("Shared", &*self.0),
            false => self.0.serialize(to),
        }
    }
}

impl<'de, const SHOWS_LOCK: bool> Deserialize<'de> for Shared<SHOWS_LOCK> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        Mutex::deserialize(source).map(|balance| Self(balance.into()))
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Bank<const SHOWS_LOCK: bool> {
    accounts: Map<u16, Shared<SHOWS_LOCK>>,
}

const LAST_ACCOUNT: u16 = 1500;

impl<const SHOWS_LOCK: bool> Replicated for Bank<SHOWS_LOCK> {
    const NAME: &str = "bank";
    /// Whether the map learns of the deposit.
    type Command = bool;
    type Reply = u32;

    fn apply(&mut self, touches: bool, _: &Context) -> u32 {
        if self.accounts.is_empty() {
            self.accounts.extend((0..=LAST_ACCOUNT).map(|it| (it, Shared::default())));
        }
        if touches {
            self.accounts.get_mut(&LAST_ACCOUNT);
        }
        let mut balance = self.accounts.get(&LAST_ACCOUNT).unwrap().0.lock().unwrap();
        *balance += 1;
        *balance
    }
}

fn deposit(node: &mut Harness, touches: bool) -> u32 {
    let command = wire::command::<Bank<true>>(&touches).unwrap();
    wire::reply::<Bank<true>>(&node.op(&here(), command)).unwrap()
}

#[test]
fn map_whose_entries_have_a_lock_loses_and_repeats_nothing_and_is_named() {
    let mut node = active::<Bank<true>>(builder::<Bank<true>>());
    for _ in 0..2 {
        deposit(&mut node, false);
        let pairs = node.machine.begin_checkpoint();
        let balance = deposit(&mut node, false);
        node.store.merge(pairs);
        assert_eq!(deposit(&mut node.restored(builder::<Bank<true>>()), false), balance);
    }
    assert!(node.shards.unstable_encoding().unwrap().contains("`self.accounts` have a lock"));
}

#[test]
fn entry_that_changes_in_the_last_checkpoint_ends_the_checkpoints() {
    for (touches, stored) in [(true, 1), (false, 2)] {
        let mut node = active::<Bank<false>>(builder::<Bank<false>>());
        let mut reviews =
            std::iter::repeat_with(|| (deposit(&mut node, touches), review(&mut node)).1);
        let problem = reviews.nth(stored).unwrap().unwrap_err();
        assert!(problem.contains("`self.accounts[1500]`"), "{problem}");
    }
}
