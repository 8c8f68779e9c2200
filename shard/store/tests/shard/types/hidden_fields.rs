//! A program does not apply a command of which it would ignore a field that serde hides.

use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;

use quorate_replicator::{Bytes, Frame, FrameId, NodeId, SessionId, StateMachine as _};
use quorate_shard::Guards;
use quorate_shard::envelope::encode_op;
use quorate_shard::state::wire::Encoding;
use quorate_shard::state::{Context, Replicated, wire};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{builder, here};
use crate::support::{Harness, shard};

#[derive(Serialize, Deserialize)]
struct Price {
    #[serde(alias = "sum")]
    amount: u64,
}

#[derive(Serialize, Deserialize)]
struct Flattened<T> {
    #[serde(flatten)]
    inner: T,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Nothing,
    Sell(Price),
    Return { price: Price },
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Nothing,
    Sell(Price),
}

#[derive(Serialize, Deserialize)]
struct Pieces {
    amount: u64,
    #[serde(default = "one")]
    pieces: u64,
}

const fn one() -> u64 {
    1
}

const fn is_one(number: &u64) -> bool {
    *number == 1
}

/// Version `V` of a type with the command `C`.
#[derive(Serialize, Deserialize)]
struct Till<C, const V: u32>(PhantomData<C>);

impl<C, const V: u32> Default for Till<C, V> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

trait Command: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<C: Serialize + DeserializeOwned + Send + Sync + 'static> Command for C {}

impl<C: Command, const V: u32> Replicated for Till<C, V> {
    const NAME: &str = "till";
    const VERSION: u32 = V;
    type Command = C;
    type Reply = ();

    fn apply(&mut self, _: C, _: &Context) {}
}

fn first<C: Command>() -> Harness {
    let mut own = Harness::new(builder::<Till<C, 1>>());
    own.op(&shard("quorate/0"), wire::definition::<Till<C, 1>>());
    own
}

/// Returns nodes with versions 1 and 2, in a group that uses version 1.
fn upgrading<Old: Command, New: Command>() -> (Harness, Harness) {
    let mut old = first::<Old>();
    old.checkpoint();
    let new = old.restored(builder::<Till<New, 2>>());
    (old, new)
}

fn announcement(node: &Harness) -> Bytes {
    let members = [1, 2].map(NodeId::new);
    encode_op(wire::ANNOUNCE, &wire::announcement(members[0], members.into(), &node.shards.types()))
}

/// Returns the frame with a command that another program has written.
fn frame(command: Value) -> Frame {
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    Frame::new(id, here(), wire::command::<Till<Value, 1>>(&command).unwrap())
}

fn knows<C: Command>(command: Value) -> Result<(), String> {
    first::<C>().machine.knows(&frame(command))
}

#[test]
fn field_is_found_wherever_serde_hides_it() {
    let price = json!({"amount": 9, "discount": 1});
    for known in [
        knows::<Flattened<Price>>(price.clone()),
        knows::<Vec<Untagged>>(json!([null, price])),
        knows::<Tagged>(json!({"kind": "Sell", "amount": 9, "discount": 1})),
        knows::<Tagged>(json!({"kind": "Return", "price": price})),
    ] {
        assert!(known.unwrap_err().ends_with("lacks the field `discount`"));
    }
}

#[test]
fn database_finds_the_field_too() {
    let (mut guards, _) = Guards::new::<Till<Flattened<Price>, 1>>("till", None);
    guards.restored_under(6);
    let knows = |command: Value| {
        let mut frame = frame(Value::Null);
        let command = Encoding::Marked.encode(&command).unwrap();
        frame.payload = [&b"till\0"[..], &command].concat().into();
        guards.knows(&frame)
    };
    knows(json!({"amount": 9})).unwrap();
    let refusal = knows(json!({"amount": 9, "discount": 1})).unwrap_err();
    assert!(refusal.ends_with("lacks the field `discount`"), "{refusal}");
}

#[test]
fn aliases_blank_fields_and_visible_fields_pass() {
    knows::<Flattened<Price>>(json!({"sum": 9})).unwrap();
    knows::<Flattened<Price>>(json!({"amount": 9, "discount": 0, "note": ""})).unwrap();
    // The node that receives such a command knows the fields of the other members.
    knows::<(Price, Untagged)>(json!([{"amount": 9, "pieces": 1}, null])).unwrap();
}

#[test]
fn known_field_passes_although_this_program_writes_it_otherwise() {
    #[derive(Serialize, Deserialize)]
    struct Skipped {
        #[serde(default = "one", skip_serializing_if = "is_one")]
        pieces: u64,
    }

    #[derive(Serialize, Deserialize)]
    struct Renamed {
        #[serde(default = "one", alias = "pieces")]
        count: u64,
    }

    knows::<Flattened<Skipped>>(json!({"pieces": 1})).unwrap();
    knows::<Flattened<Renamed>>(json!({"pieces": 1})).unwrap();
}

/// A hash set may change its order by chance, so nodes with the same program would disagree.
#[test]
fn order_of_a_set_does_not_matter() {
    #[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Line {
        Coupon {
            code: u64,
        },
        Item {
            #[serde(default = "one", deserialize_with = "one_if_invalid")]
            pieces: u64,
        },
    }

    fn one_if_invalid<'de, D: serde::Deserializer<'de>>(source: D) -> Result<u64, D::Error> {
        Ok(Value::deserialize(source)?.as_u64().unwrap_or(1))
    }

    knows::<BTreeSet<Line>>(json!([{"pieces": 1}, {"code": 2}])).unwrap();
}

#[test]
fn default_that_would_stop_old_members_waits_for_the_announcement() {
    let (mut old, mut new) = upgrading::<Flattened<Price>, Flattened<Pieces>>();
    let sale = frame(json!({"amount": 9, "pieces": 1}));
    old.machine.knows(&sale).unwrap_err();
    assert!(new.machine.admits(&sale, u8::MAX).unwrap_err().starts_with("not active yet"));

    let announcement = announcement(&new);
    for node in [&mut old, &mut new] {
        node.op(&shard("quorate/0"), announcement.clone());
    }
    old.machine.knows(&sale).unwrap();
    new.machine.admits(&sale, u8::MAX).unwrap();
}

/// Otherwise a new program would stop while it replays the log or a backup of the old one.
#[test]
fn dropped_field_passes_until_the_activation() {
    let (_, mut new) = upgrading::<Flattened<Pieces>, Flattened<Price>>();
    let sale = frame(json!({"amount": 9, "pieces": 2}));
    new.machine.knows(&sale).unwrap();
    new.op(&shard("quorate/0"), wire::definition::<Till<Flattened<Price>, 2>>());
    assert!(new.machine.knows(&sale).unwrap_err().ends_with("lacks the field `pieces`"));
}

/// The operator can activate a version while the commands of an old member are on their way.
#[test]
fn dropped_field_passes_while_a_member_has_the_old_version() {
    let (old, mut new) = upgrading::<Flattened<Pieces>, Flattened<Price>>();
    new.op(&shard("quorate/0"), announcement(&old));
    new.op(&shard("quorate/0"), wire::definition::<Till<Flattened<Price>, 2>>());
    new.machine.knows(&frame(json!({"amount": 9, "pieces": 2}))).unwrap();
}

#[test]
fn new_field_waits_although_a_required_one_has_its_name() {
    #[derive(Serialize, Deserialize)]
    struct Order<T> {
        amount: u64,
        shipping: T,
    }

    #[derive(Serialize, Deserialize)]
    struct Free {}

    #[derive(Serialize, Deserialize)]
    struct Charged {
        #[serde(default)]
        amount: u64,
    }

    let (_, new) = upgrading::<Flattened<Order<Free>>, Flattened<Order<Charged>>>();
    let order = |amount: u64| frame(json!({"amount": 9, "shipping": {"amount": amount}}));
    new.machine.admits(&order(0), u8::MAX).unwrap();
    assert!(new.machine.admits(&order(5), u8::MAX).unwrap_err().contains("the field `amount`"));
}

#[test]
fn entries_of_a_new_flattened_map_wait() {
    #[derive(Serialize, Deserialize)]
    struct WithFees {
        amount: u64,
        #[serde(flatten)]
        fees: BTreeMap<String, u64>,
    }

    let (_, new) = upgrading::<Price, WithFees>();
    new.machine.admits(&frame(json!({"amount": 9})), u8::MAX).unwrap();
    let refusal = new.machine.admits(&frame(json!({"amount": 9, "tip": 5})), u8::MAX);
    assert!(refusal.unwrap_err().contains("the field `tip`"));
}
