//! The copying of rows after the state has shrunk.

use quorate_replicator::StateMachine as _;
use quorate_shard::Shards;
use quorate_shard::kv::Op;

use crate::support::{Harness, shard};

#[test]
fn rows_are_copied_once_and_only_after_most_others_have_gone() {
    let (mut harness, name) = (Harness::new(Shards::builder()), shard("acme/orders"));
    for key in 0..=u8::MAX {
        harness.op(&name, Op::put(&[key], &vec![key; 100_000]).encode());
    }
    let value = |it: &Harness| it.shards.kv().get(&name, &[0]).unwrap().entry.unwrap().value;
    for (deleted, is_copied) in [(100..=255, false), (3..=99, true), (2..=2, false)] {
        let before = value(&harness);
        deleted.for_each(|key| drop(harness.op(&name, Op::delete(&[key]).encode())));
        assert_eq!(harness.machine.checkpoint_may_block(), is_copied);
        harness.checkpoint();
        assert_eq!(value(&harness).as_ptr() != before.as_ptr(), is_copied);
        assert_eq!([value(&harness), value(&harness.restored(Shards::builder()))], [&before; 2]);
    }
}
