//! Application rules: activating versions and validating frames.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_replicator::{Bytes, Frame, FrameId, SessionId, StateMachine};
use quorate_shard::kv::{Op, Transaction, TransactionOp};
use quorate_shard::{Rules, ShardView, Shards, ShardsBuilder};

use crate::support::{Harness, shard};

/// Limits the number of keys, and each key to 8 bytes.
#[derive(Debug)]
struct Quota(usize);

/// The table of the KV.
const KEYS: u8 = 1;

impl Rules for Quota {
    fn check(&self, frame: &Frame, shard: ShardView<'_>) -> Result<(), String> {
        match Op::decode(&frame.payload) {
            Ok(Op::Put { key, .. }) if key.len() > 8 => Err("the key is too long".into()),
            Ok(Op::Put { .. }) if shard.len(KEYS) >= self.0 => {
                Err(format!("{} keys are enough", self.0))
            }
            _ => Ok(()),
        }
    }
}

fn builder() -> ShardsBuilder {
    Shards::builder().rules(1, Quota(2)).rules(7, Quota(3))
}

/// Encodes the operation that activates rules, as [`quorate_shard::Kv::set_rules`] does.
fn set(version: u32) -> Bytes {
    quorate_shard::envelope::encode_op(100, &(version,))
}

fn allowed(harness: &Harness, payload: Bytes) -> Result<(), String> {
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    harness.machine.validate(&Frame::new(id, shard("acme/orders"), payload))
}

fn known(harness: &Harness, payload: Bytes) -> Result<(), String> {
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    harness.machine.knows(&Frame::new(id, shard("acme/orders"), payload))
}

fn put(key: &str) -> Bytes {
    Op::put(key.as_bytes(), b"").encode()
}

#[test]
fn active_rules_check_frames_against_the_prior_state() {
    let mut harness = Harness::new(builder());
    let orders = shard("acme/orders");
    assert_eq!(allowed(&harness, put("a very long key")), Ok(()), "no rules are active");
    let answer = harness.op(&orders, set(1));
    assert_eq!(answer[2..], 1_u64.to_le_bytes(), "setting rules takes a revision");
    assert_eq!(allowed(&harness, put("a very long key")), Err("the key is too long".into()));
    for key in ["a", "b"] {
        assert_eq!(allowed(&harness, put(key)), Ok(()));
        harness.op(&orders, put(key));
    }
    assert_eq!(allowed(&harness, put("c")), Err("2 keys are enough".into()));
    assert_eq!(allowed(&harness, Op::delete(b"a").encode()), Ok(()));

    harness.op(&orders, set(7));
    assert_eq!(allowed(&harness, put("c")), Ok(()));
    assert_eq!(harness.shards.read(&orders, |view| view.rules()).unwrap(), Some(7));
    harness.checkpoint();
    let mut restored = harness.restored(builder());
    restored.op(&orders, put("c"));
    assert_eq!(allowed(&restored, put("d")), Err("3 keys are enough".into()));

    let answer = restored.op(&orders, set(0));
    assert_eq!(allowed(&restored, put("a very long key")), Ok(()));
    assert_eq!(restored.op(&orders, set(0)), answer, "nothing changed, so no revision was taken");
}

#[test]
fn unregistered_version_is_unknown_and_refused_deterministically() {
    for (builder, registered) in [(builder(), "1, 7"), (Shards::builder(), "none")] {
        let harness = Harness::new(builder);
        let problem = known(&harness, set(2)).unwrap_err();
        assert_eq!(
            problem,
            format!(
                "rules version 2 is not registered in this program, which has: {registered}; \
                 register it on all nodes first"
            )
        );
        // The replicated refusal does not depend on which versions are registered.
        let refusal = Err("rules of this version are not registered".into());
        assert_eq!(allowed(&harness, set(2)), refusal);
        // A malformed version passes both checks and is refused when applied.
        let nonsense = quorate_shard::envelope::encode_op(100, &"two");
        assert_eq!(
            (known(&harness, nonsense.clone()), allowed(&harness, nonsense)),
            (Ok(()), Ok(()))
        );
    }
}

/// A later version may implement the kind, and would execute an operation that this one refused.
#[test]
fn unimplemented_kinds_are_unknown() {
    let harness = Harness::new(builder());
    for (kind, is_known) in
        [(1, true), (4, true), (5, false), (99, false), (100, true), (499, false)]
    {
        let known = known(&harness, quorate_shard::envelope::encode_op(kind, &()));
        assert_eq!(known.is_ok(), is_known, "kind {kind}: {known:?}");
    }
}

#[test]
fn rules_see_what_a_transaction_may_put() {
    let put = |key, value| TransactionOp::Put { key, value, ttl_ms: None };
    let transaction = Transaction {
        then: vec![put(&b"a"[..], &b"1"[..]), TransactionOp::Delete { key: b"b" }],
        otherwise: vec![put(b"c", b"2")],
        ..Transaction::default()
    };
    let puts = |op: Op<'static>| op.puts().collect::<Vec<_>>();
    assert_eq!(puts(Op::Transaction(transaction)), [(&b"a"[..], &b"1"[..]), (b"c", b"2")]);
    assert_eq!(puts(Op::put(b"a", b"1")), [(&b"a"[..], &b"1"[..])]);
    assert_eq!(puts(Op::delete(b"a")), []);
}

#[test]
fn restore_fails_if_the_active_rules_are_not_registered() {
    let mut harness = Harness::new(builder());
    harness.op(&shard("acme/orders"), set(7));
    harness.checkpoint();
    let mut other = Harness::new(Shards::builder().rules(1, Quota(2)));
    let error = other.machine.restore(&mut harness.store.reader()).unwrap_err().to_string();
    assert!(error.contains("active rules of shard acme/orders"), "{error}");
    assert!(error.contains("version 7 is not registered in this program, which has: 1"), "{error}");
}

#[test]
fn inactive_rules_need_not_stay_registered() {
    let mut harness = Harness::new(builder());
    for version in [1, 7] {
        harness.op(&shard("acme/orders"), set(version));
    }
    harness.checkpoint();
    // The change list still refers to version 1.
    let restored = harness.restored(Shards::builder().rules(7, Quota(3)));
    assert_eq!(allowed(&restored, put("a very long key")), Err("the key is too long".into()));
}

#[test]
fn registering_version_zero_or_a_duplicate_panics() {
    for version in [0, 1] {
        let twice = || drop(Shards::builder().rules(1, Quota(1)).rules(version, Quota(2)));
        assert!(catch_unwind(AssertUnwindSafe(twice)).is_err(), "version {version}");
    }
}
