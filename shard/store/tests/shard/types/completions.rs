//! The command that the handler of an effect returns, and the drop of one effect.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_replicator::application::Step;
use quorate_replicator::{Bytes, ErrorKind, StateMachine as _};
use quorate_shard::envelope::{decode_body, encode_op, open_answer};
use quorate_shard::state::wire::{self, EffectId, Request};
use quorate_shard::state::{Context, Emits, Replicated};
use quorate_shard::{Refusal, ShardsBuilder};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes as ByteString;

use super::{active, builder, here};
use crate::support::Harness;

#[derive(Default, Serialize, Deserialize)]
struct Mailer;

impl Replicated for Mailer {
    const NAME: &str = "mailer";
    /// The number of mails to emit, and their text.
    type Command = (usize, String);
    /// The number of mails that it has emitted.
    type Reply = usize;

    fn apply(&mut self, (count, text): Self::Command, context: &Context) -> usize {
        assert_ne!(text, "poison");
        (0..count).take_while(|_| context.emit::<Self>(&text).is_ok()).count()
    }
}

impl Emits for Mailer {
    type Effect = String;
}

fn mailer(builder: ShardsBuilder, commands: usize, mails: usize) -> Harness {
    let mut node = active::<Mailer>(builder);
    let command = wire::command::<Mailer>(&(mails, "hello".into())).unwrap();
    (0..commands).for_each(|_| drop(node.op(&here(), command.clone())));
    node
}

fn waiting(node: &Harness) -> Vec<EffectId> {
    let answer = node.shards.query(&here(), &encode_op(wire::EFFECTS, &(Mailer::NAME,))).unwrap();
    let page: Vec<(_, Bytes)> = decode_body(open_answer(&answer).unwrap().unwrap()).unwrap();
    page.into_iter().map(|(id, _)| id).collect()
}

fn completion(id: EffectId, count: usize, text: &str) -> Bytes {
    let command = Request::of(&(count, text.to_owned())).unwrap();
    encode_op(wire::COMPLETE_EFFECT, &(Mailer::NAME, id, ByteString::new(command.bytes())))
}

/// Returns the reply, if the command has run.
fn complete(node: &mut Harness, id: EffectId, count: usize, text: &str) -> Option<usize> {
    let reply = wire::reply::<Mailer>(&node.op(&here(), completion(id, count, text)));
    assert_eq!(node.outcomes.voids().is_empty(), reply.is_ok());
    reply.map_err(|error| assert_eq!(error.kind(), ErrorKind::ReplyLost, "{error}")).ok()
}

#[test]
fn command_runs_once_and_not_for_a_dropped_effect() {
    let mut node = mailer(builder::<Mailer>(), 1, 4);
    let ids = waiting(&node);
    node.op(&here(), encode_op(wire::DROP_EFFECT, &(Mailer::NAME, ids[1])));
    assert_eq!(complete(&mut node, ids[1], 0, ""), None);
    assert_eq!(waiting(&node), [ids[0], ids[2], ids[3]]);
    assert_eq!([(); 2].map(|()| complete(&mut node, ids[2], 5, "")), [Some(5), None]);
    assert_eq!((waiting(&node)[0], waiting(&node).len()), (ids[3], 6));
}

#[test]
fn command_passes_a_full_outbox_but_does_not_grow_it() {
    let mut by_count = mailer(builder::<Mailer>(), 10, 1000);
    let small = builder::<Mailer>().limit(|it| it.state_bytes_max = 4000);
    let mut by_size = mailer(small, 1, 100);
    for (node, larger) in [(&mut by_count, 1), (&mut by_size, 0)] {
        let ids = waiting(node);
        assert_eq!(complete(node, ids[0], 2, "hello"), Some(1));
        assert_eq!(complete(node, ids[1], 2, "hello again"), Some(larger));
    }
}

#[test]
fn skip_of_the_command_still_removes_its_effect() {
    let mut node = mailer(builder::<Mailer>(), 1, 2);
    node.checkpoint();
    let (ids, mut rewound) = (waiting(&node), node.restored(builder::<Mailer>()));
    catch_unwind(AssertUnwindSafe(|| complete(&mut node, ids[0], 0, "poison"))).unwrap_err();
    let culprit = node.machine.application().unwrap().take_culprit().unwrap();
    let Step::Value(step) = culprit.step else { panic!("{culprit:?}") };
    rewound.machine.application().unwrap().skip(&step);
    assert_eq!(complete(&mut rewound, ids[0], 0, "poison"), None);
    assert_eq!(waiting(&rewound), [ids[1]]);
}

#[test]
fn both_operations_begin_with_protocol_version_6() {
    let mut node = mailer(builder::<Mailer>(), 1, 1);
    let ids = waiting(&node);
    node.protocol = 5;
    for it in [completion(ids[0], 0, ""), encode_op(wire::DROP_EFFECT, &(Mailer::NAME, ids[0]))] {
        assert!(matches!(open_answer(&node.op(&here(), it)), Ok(Err(Refusal::UnknownKind { .. }))));
    }
    assert_eq!(waiting(&node), ids);
}
