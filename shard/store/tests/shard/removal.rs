//! Removing empty namespaces.

use proptest::prelude::*;
use quorate_replicator::{Bytes, LogTime};
use quorate_shard::envelope::{decode_body, encode_op, open_answer};
use quorate_shard::kv::{Op, Reply};
use quorate_shard::{Refusal, Shards, ShardsBuilder};

use crate::support::{Harness, Written, cases, shard};

/// Logs store this operation, so the tests repeat its kind.
pub(crate) fn removal() -> Bytes {
    encode_op(131, &())
}

fn remove(harness: &mut Harness, name: &str) -> Result<bool, Refusal> {
    Ok(decode_body(open_answer(&harness.op(&shard(name), removal())).unwrap()?).unwrap())
}

fn builder() -> ShardsBuilder {
    Shards::builder().history_bytes(1000).limit(|limits| limits.changes_max = 3)
}

#[test]
fn only_an_empty_namespace_is_removed_and_its_revisions_never_return() {
    let (mut harness, name) = (Harness::new(builder()), shard("a/b"));
    assert_eq!(remove(&mut harness, "a/b"), Ok(false));
    harness.op(&name, Op::put(b"k", b"v").encode());
    assert!(remove(&mut harness, "a/b").unwrap_err().to_string().contains("not empty"));
    harness.op(&name, Op::delete(b"k").encode());
    harness.checkpoint();
    assert_eq!(remove(&mut harness, "a/b"), Ok(true));
    harness.checkpoint();

    for mut harness in [harness.restored(builder()), harness] {
        assert_eq!((harness.shards.state_bytes(), harness.shards.orgs(None, 9)), (0, vec![]));
        let reply = Reply::decode(&harness.op(&name, Op::put(b"k", b"v").encode()));
        assert_eq!(reply, Ok(Reply::Put { revision: 4, created: 4 }));
    }
}

proptest! {
    #![proptest_config(cases(128))]

    /// One machine never restarts, and the other restores its checkpoint after some batches.
    #[test]
    fn removals_within_batches_keep_replies_and_checkpoints_equal(
        batches in prop::collection::vec(
            (prop::collection::vec((0..2_usize, 0..3_usize), 0..8), any::<bool>()),
            1..12,
        ),
    ) {
        let names = [shard("a/0"), shard("a/1")];
        let payloads = [Op::put(b"k", b"v").encode(), Op::delete(b"k").encode(), removal()];
        let (mut steady, mut restarted) = (Harness::new(builder()), Harness::new(builder()));
        let mut latest = [0; 2];
        for (steps, restarts) in batches {
            let ops = steps.iter().map(|(name, op)| (names[*name].clone(), payloads[*op].clone()));
            let batch = Written { log_time: LogTime::ZERO, ops: ops.collect() };
            let replies = steady.apply(&batch);
            prop_assert_eq!(&restarted.apply(&batch), &replies);
            for ((name, _), reply) in steps.into_iter().zip(replies) {
                if let Ok(Reply::Put { revision, .. }) = Reply::decode(&reply) {
                    prop_assert!(std::mem::replace(&mut latest[name], revision) < revision);
                }
            }
            restarted.checkpoint();
            if restarts {
                restarted = restarted.restored(builder());
            }
        }
        steady.checkpoint();
        prop_assert_eq!(&steady.store, &restarted.store);
        let restored = steady.restored(builder());
        prop_assert_eq!(steady.shards.state_bytes(), restored.shards.state_bytes());
    }
}
