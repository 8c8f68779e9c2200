//! A program does not apply a command of which it would ignore a field that serde hides.

use quorate_replicator::{Frame, FrameId, NodeId, SessionId, StateMachine as _};
use quorate_shard::Guards;
use quorate_shard::envelope::encode_op;
use quorate_shard::state::wire::Encoding;
use quorate_shard::state::{Context, Replicated, wire};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Cell, builder, here};
use crate::support::{Harness, shard};

#[derive(Default, Serialize, Deserialize)]
struct Price {
    #[serde(alias = "sum")]
    amount: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Flattened<T> {
    #[serde(flatten)]
    inner: T,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    #[default]
    Nothing,
    Sell(Price),
    Return {
        price: Price,
    },
}

#[derive(Default, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    #[default]
    Nothing,
    Sell(Price),
}

#[derive(Default, Serialize, Deserialize)]
struct Pieces {
    amount: u64,
    #[serde(default = "one")]
    pieces: u64,
}

const fn one() -> u64 {
    1
}

fn defined<T: Replicated>() -> Harness {
    let mut own = Harness::new(builder::<T>());
    own.op(&shard("quorate/0"), wire::definition::<T>());
    own
}

/// Returns the frame with a command that another program has written.
fn frame(command: Value) -> Frame {
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    Frame::new(id, here(), wire::command::<Cell<Value>>(&command).unwrap())
}

fn knows<T>(command: Value) -> Result<(), String>
where
    T: Default + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    defined::<Cell<T>>().machine.knows(&frame(command))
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
    let (guards, _) = Guards::new::<Cell<Flattened<Price>>>("till", None);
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
fn default_that_would_stop_old_members_waits_for_the_announcement() {
    #[derive(Default, Serialize, Deserialize)]
    struct Next(Flattened<Pieces>);

    impl Replicated for Next {
        const NAME: &str = "cell";
        const VERSION: u32 = 2;
        type Command = Flattened<Pieces>;
        type Reply = ();

        fn apply(&mut self, _: Self::Command, _: &Context) {}
    }

    type First = Cell<Flattened<Price>>;
    let mut old = defined::<First>();
    old.checkpoint();
    let mut new = old.restored(builder::<Next>());
    let sale = frame(json!({"amount": 9, "pieces": 1}));
    old.machine.knows(&sale).unwrap_err();
    assert!(new.machine.admits(&sale, u8::MAX).unwrap_err().starts_with("not active yet"));

    let members = [1, 2].map(NodeId::new);
    let types = new.shards.types();
    let announcement = wire::announcement(members[0], members.into(), &types);
    for node in [&mut old, &mut new] {
        node.op(&shard("quorate/0"), encode_op(wire::ANNOUNCE, &announcement));
    }
    old.machine.knows(&sale).unwrap();
    new.machine.admits(&sale, u8::MAX).unwrap();
}
