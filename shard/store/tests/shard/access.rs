//! Access control in the state machine: rights, limits, signatures and checkpoints.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;
use quorate_conformance::fake::FakeReplicator;
use quorate_replicator::{Backend, Bytes, Frame, FrameId, Session, SessionId, StateMachine as _};
use quorate_shard::access::{
    Access, AccessError, Attributed, Caller, DenialKind, EVERYONE, Limit, Pattern, Policy,
    PolicyError, PrincipalKey, ROOT, Right,
};
use quorate_shard::envelope::{decode_body, encode_op, open_answer};
use quorate_shard::kv::{Condition, Op, Transaction, TransactionOp};
use quorate_shard::{Kv, Rules, ShardView, Shards, ShardsBuilder};

use crate::idempotency::keyed;
use crate::support::{Direct, Harness, cases, shard};

const WITHIN: Duration = Duration::from_secs(60);

// Operation kinds that `quorate-shard` does not export.
const SET_RULES: u16 = 100;
const STATE_LIMIT: u16 = 101;
const ATTRIBUTED: u8 = 110;
const CHANGE: u16 = 111;
const READ_POLICY: u16 = 112;
const REMOVE: u16 = 131;

/// The session of all frames that a `Harness` applies.
const SESSION: SessionId = SessionId::new([1; 16]);

struct GuardedStore {
    direct: Arc<FakeReplicator<Direct>>,
    shards: Shards,
}

impl GuardedStore {
    fn new(builder: ShardsBuilder) -> Self {
        let (direct, shards) = Direct::new(builder);
        Self { direct, shards }
    }

    fn access(&self, principal: &str) -> Access {
        let replicator = Arc::clone(&self.direct) as Arc<dyn Backend>;
        let caller = Caller::new(replicator, &self.shards, principal);
        Access::new(Kv::new(Arc::new(Session::new(Arc::new(caller)).unwrap()), &self.shards))
    }

    async fn change(&self, edit: impl Fn(&mut Policy) -> Result<(), PolicyError>) {
        self.access(ROOT).change(edit, WITHIN).await.unwrap();
    }

    fn validate(&self, namespace: &str, payload: Bytes) -> Result<(), String> {
        let frame = Frame::new(FrameId { session: SESSION, serial: 1 }, shard(namespace), payload);
        self.direct.harness().machine.validate(&frame)
    }
}

fn pattern(text: &str) -> Pattern {
    text.parse().unwrap()
}

/// Encodes an attributed operation by hand, because logs store this format.
fn signed(principal: &str, signature: &[u8], operation: &[u8]) -> Bytes {
    let lengths = (principal.len() as u8, (signature.len() as u16).to_le_bytes());
    [&[1, ATTRIBUTED, 0, lengths.0], principal.as_bytes(), &lengths.1, signature, operation]
        .concat()
        .into()
}

fn by(principal: &str, operation: &[u8]) -> Bytes {
    signed(principal, &[], operation)
}

fn put(key: &str, bytes: usize) -> Bytes {
    Op::put(key.as_bytes(), &vec![7; bytes]).encode()
}

/// Applies a write, and returns the message of its denial.
fn denial(harness: &mut Harness, principal: &str, namespace: &str, op: Bytes) -> Option<String> {
    let answer = harness.op(&shard(namespace), by(principal, &op));
    open_answer(&answer).unwrap().err().map(|refusal| refusal.denial().unwrap().message)
}

fn limit(writes: u64, bytes: u64, stored_bytes: Option<u64>) -> Option<Limit> {
    let mut limit = Limit::default();
    limit.writes_per_second = NonZeroU64::new(writes);
    limit.bytes_per_second = NonZeroU64::new(bytes);
    limit.stored_bytes = stored_bytes;
    Some(limit)
}

fn is_unsafe(result: Result<Policy, AccessError>) -> bool {
    result.is_err_and(|error| error.denial().is_some_and(|it| it.kind == DenialKind::UnsafeChange))
}

#[test]
fn patterns_match_whole_organisations_and_prefixes() {
    let matches = |text: &str| {
        ["acme/a", "acme/ab", "acme/b", "acme2/a"].map(|it| pattern(text).matches(&shard(it)))
    };
    assert_eq!(matches("*"), [true, true, true, true]);
    assert_eq!(matches("acme/*"), [true, true, true, false]);
    assert_eq!(matches("acme/a*"), [true, true, false, false]);
    assert_eq!(matches("acme/a"), [true, false, false, false]);
    for invalid in ["", "acme", "acme*", "acme/", "*/a", "*/*", "acme/a*b", "acme/a/b", "a/\n"] {
        assert!(invalid.parse::<Pattern>().is_err(), "{invalid:?}");
    }
}

#[test]
fn rights_on_an_organisation_differ_from_rights_in_it() {
    let mut policy = Policy::default();
    policy.grant("alice", pattern("whole/*"), &[Right::Read]).unwrap();
    policy.grant("alice", pattern("part/a*"), &[Right::Read]).unwrap();
    let orgs = ["whole", "part", "who"];
    assert_eq!(orgs.map(|org| policy.allows_org("alice", Right::Read, org)), [true, false, false]);
    assert_eq!(orgs.map(|it| policy.allows_in_org("alice", Right::Read, it)), [true, true, false]);
    assert!(policy.allows_any("alice", Right::Read) && !policy.allows_any("alice", Right::Watch));
    assert!(!policy.allows_all("alice", Right::Read));
}

#[tokio::test]
async fn each_operation_needs_the_rights_for_what_it_changes_and_reveals() {
    let cluster = GuardedStore::new(Shards::builder());
    cluster
        .change(|policy| {
            policy.grant("reader", pattern("acme/*"), &[Right::Read, Right::Watch])?;
            policy.grant("writer", pattern("acme/*"), &[Right::Write])?;
            policy.grant("both", pattern("acme/*"), &[Right::Read, Right::Write])?;
            policy.grant("owner", pattern("acme/*"), &[Right::Admin])?;
            policy.grant("operator", Pattern::all(), &[Right::Admin])?;
            policy.grant(EVERYONE, pattern("public/*"), &[Right::Write])
        })
        .await;
    let allowed = |namespace: &str, op: Bytes| {
        let mut names = vec!["nobody", "reader", "writer", "both", "owner", "operator", ROOT];
        names.retain(|name| cluster.validate(namespace, by(name, &op)).is_ok());
        names
    };
    let all = allowed("public/a", put("k", 1));
    assert_eq!(all.len(), 7);
    assert_eq!(allowed("acme/a", put("k", 1)), all[2..]);
    assert_eq!(allowed("acme/a", Op::delete_prefix(b"").encode()), all[2..]);
    let condition = Some(Condition::Value(b"guess"));
    assert_eq!(allowed("acme/a", Op::Delete { key: b"k", condition }.encode()), all[3..]);
    let get = Transaction { then: vec![TransactionOp::Get { key: b"k" }], ..Default::default() };
    assert_eq!(allowed("acme/a", Op::Transaction(get).encode()), all[3..]);
    assert_eq!(allowed("acme/a", encode_op(200, &())), all[3..]);
    assert_eq!(allowed("acme/a", encode_op(SET_RULES, &(0,))), all[4..]);
    assert_eq!(allowed("acme/a", encode_op(STATE_LIMIT, &(1,))), all[5..]);
    assert_eq!(allowed("acme/a", encode_op(CHANGE, &())), all[5..]);
    assert_eq!(allowed("other/a", put("k", 1)), all[5..]);
    assert!(cluster.validate("public/a", put("k", 1)).is_err(), "it names no principal");
}

#[tokio::test]
async fn denial_does_not_depend_on_the_namespace_and_rules_see_the_operation() {
    #[derive(Debug)]
    struct OnlyShortPuts;
    impl Rules for OnlyShortPuts {
        fn check(&self, frame: &Frame, _: ShardView<'_>) -> Result<(), String> {
            if frame.payload == put("k", 1) { Ok(()) } else { Err("too long".into()) }
        }
    }
    let cluster = GuardedStore::new(Shards::builder().rules(1, OnlyShortPuts));
    cluster.change(|policy| policy.grant("alice", pattern("acme/*"), &[Right::Write])).await;
    let expected = Err("access denied: bob has no write right on acme/a".into());
    assert_eq!(cluster.validate("acme/a", by("bob", &put("k", 2))), expected);
    cluster.direct.harness().op(&shard("acme/a"), by(ROOT, &encode_op(SET_RULES, &(1,))));
    assert_eq!(cluster.validate("acme/a", by("bob", &put("k", 2))), expected);
    assert_eq!(cluster.validate("acme/a", by("alice", &put("k", 2))), Err("too long".into()));
    assert_eq!(cluster.validate("acme/a", by("alice", &put("k", 1))), Ok(()));
}

#[tokio::test]
async fn changes_that_lock_out_or_open_up_need_force() {
    let cluster = GuardedStore::new(Shards::builder());
    let alice = cluster.access("alice");
    assert!(is_unsafe(alice.grant("bob", Pattern::all(), &[Right::Admin], WITHIN).await));
    alice.grant("alice", Pattern::all(), &[Right::Admin], WITHIN).await.unwrap();
    assert!(is_unsafe(alice.revoke("alice", Pattern::all(), &Right::ALL, WITHIN).await));
    alice.grant("bob", pattern("acme/*"), &[Right::Read], WITHIN).await.unwrap();
    assert!(is_unsafe(alice.revoke("alice", Pattern::all(), &Right::ALL, WITHIN).await));
    let typo = alice.revoke("bob", pattern("acme/a"), &Right::ALL, WITHIN).await;
    assert!(matches!(typo, Err(AccessError::Invalid(_))));

    alice.clone().forced().revoke("alice", Pattern::all(), &Right::ALL, WITHIN).await.unwrap();
    let locked_out = alice.disable(WITHIN).await.unwrap_err();
    assert_eq!(locked_out.denial().unwrap().kind, DenialKind::Forbidden);
    assert!(!cluster.access(ROOT).disable(WITHIN).await.unwrap().is_enforced());
    assert_eq!(cluster.validate("acme/a", put("k", 1)), Ok(()));
}

#[tokio::test]
async fn rates_follow_log_time_for_each_principal_and_namespace() {
    let cluster = GuardedStore::new(Shards::builder());
    cluster
        .change(|policy| {
            policy.limit_principal(EVERYONE, limit(3, 0, None))?;
            policy.limit_principal("bulk", limit(0, 0, None))?;
            policy.limit_namespaces(pattern("slow/*"), limit(0, 1000, None))?;
            policy.limit_namespaces(pattern("slow/exempt"), limit(0, 0, None))
        })
        .await;
    let harness = &mut *cluster.direct.harness();
    let admitted = |harness: &mut Harness, principal: &str, namespace: &str, bytes: usize| {
        (0..10).filter(|_| denial(harness, principal, namespace, put("k", bytes)).is_none()).count()
    };
    let counts = ["alice", "bob", "bulk", ROOT].map(|name| admitted(harness, name, "acme/a", 1));
    assert_eq!(counts, [3, 3, 10, 10]);
    assert_eq!(
        denial(harness, "alice", "acme/b", put("k", 1)).unwrap(),
        "rate limit exceeded: alice is limited to 3 writes per second; retry in 334 ms"
    );
    harness.pass(333);
    assert_eq!(admitted(harness, "alice", "acme/a", 1), 0);
    harness.pass(1);
    assert_eq!(admitted(harness, "alice", "acme/a", 1), 1);

    let counts = ["slow/a", "slow/b", "slow/exempt"].map(|it| admitted(harness, "bulk", it, 400));
    assert_eq!(counts, [2, 2, 10]);
    // The namespace refuses these writes, so they cost their principal nothing.
    assert_eq!(admitted(harness, "carol", "slow/a", 400), 0);
    assert_eq!(admitted(harness, "carol", "acme/a", 1), 3);
    // A write that exceeds a second's worth is admitted once, and then paid off.
    assert_eq!(admitted(harness, "bulk", "slow/c", 5000), 1);
    harness.pass(4000);
    assert_eq!(admitted(harness, "bulk", "slow/c", 1), 0);
}

#[tokio::test]
async fn namespace_cannot_grow_beyond_its_size_but_can_shrink() {
    let cluster = GuardedStore::new(Shards::builder());
    assert_eq!(denial(&mut cluster.direct.harness(), "alice", "acme/a", put("old", 9000)), None);
    cluster.change(|it| it.limit_namespaces(pattern("acme/*"), limit(0, 0, Some(2000)))).await;
    let mut write = {
        let mut harness = cluster.direct.harness();
        move |namespace: &str, op| denial(&mut harness, "alice", namespace, op)
    };
    assert_eq!(
        write("acme/a", put("new", 1)).unwrap(),
        "size limit exceeded: acme/a may hold 2000 bytes; delete something, or raise the limit"
    );
    assert_eq!(write("acme/a", put("old", 8000)), None);
    assert_eq!(write("acme/a", Op::delete(b"old").encode()), None);
    // The history of changes does not count.
    assert!((0..5).all(|_| write("acme/a", put("new", 1500)).is_none()));
    assert!(write("acme/b", put("new", 2000)).is_some());
    assert_eq!(cluster.shards.namespaces("acme", None, 10), [shard("acme/a")]);
}

fn total(bytes: u64) -> Option<Limit> {
    let mut limit = Limit::default();
    limit.total_bytes = Some(bytes);
    Some(limit)
}

#[tokio::test]
async fn total_counts_namespaces_and_follows_deletion_expiry_removal_and_restore() {
    let cluster = GuardedStore::new(Shards::builder());
    assert_eq!(denial(&mut cluster.direct.harness(), "alice", "shop/0", put("k", 1)), None);
    cluster
        .change(|policy| {
            policy.limit_namespaces(pattern("shop/*"), total(4100))?;
            policy.limit_namespaces(pattern("shop/3"), total(1 << 20))
        })
        .await;
    let original = &mut *cluster.direct.harness();
    let fits = |harness: &mut Harness, name: &str, op| denial(harness, "alice", name, op).is_none();
    let created = ["shop/1", "shop/2", "shop/3"].map(|name| fits(original, name, put("k", 1)));
    assert_eq!(created, [true, true, false]);
    let expiring = Op::Put { key: b"t", value: &[0; 200], ttl_ms: Some(5), condition: None };
    assert!(fits(original, "shop/1", expiring.encode()));
    original.checkpoint();
    let restored = &mut original.restored(Shards::builder());
    for harness in [original, restored] {
        assert_eq!(
            denial(harness, "alice", "shop/2", put("l", 200)).unwrap(),
            "size limit exceeded: shop/* may hold 4100 bytes in all; delete something, remove a \
             namespace, or raise the limit"
        );
        assert!(fits(harness, "other/a", put("k", 9000)));
        harness.pass(5);
        assert!(fits(harness, "shop/2", put("l", 200)));
        assert!(fits(harness, "shop/0", Op::delete(b"k").encode()));
        assert!(fits(harness, "shop/3", Op::delete(b"k").encode()), "it creates nothing");
        assert!(!fits(harness, "shop/3", put("k", 1)), "an empty namespace counts");
        assert!(fits(harness, "shop/0", encode_op(REMOVE, &())));
        assert!(fits(harness, "shop/3", put("k", 1)));
    }
}

#[tokio::test]
async fn older_client_neither_sees_nor_drops_totals() {
    let cluster = GuardedStore::new(Shards::builder());
    cluster.change(|policy| policy.limit_namespaces(pattern("shop/*"), total(4000))).await;
    let answer = cluster.shards.query(&shard("a/b"), &encode_op(READ_POLICY, &())).unwrap();
    let seen: Bytes = decode_body(open_answer(&answer).unwrap().unwrap()).unwrap();
    assert_eq!(seen, b"\x95\x02\x90\x90\x91\x92\xa6shop/*\x93\xc0\xc0\xc0\x90"[..]);
    let next = Bytes::from([&[0x95, 3], &seen[2..]].concat());
    let change = encode_op(CHANGE, &(seen, next, false));
    assert_eq!(denial(&mut cluster.direct.harness(), ROOT, "a/b", change), None);
    let policy = &cluster.shards.policies()[0];
    assert_eq!(policy.version(), 3);
    assert_eq!(policy.namespace_limits().next().map(|(_, limit)| limit), total(4000));
}

#[tokio::test]
async fn revoked_key_outlasts_an_older_client_and_the_end_of_all_rules() {
    let (cluster, key_id) = (GuardedStore::new(Shards::builder()), "0f".repeat(32));
    cluster.change(|policy| policy.revoke_key(&key_id, "app")).await;
    let answer = cluster.shards.query(&shard("a/b"), &encode_op(READ_POLICY, &())).unwrap();
    let seen: Bytes = decode_body(open_answer(&answer).unwrap().unwrap()).unwrap();
    assert_eq!(seen, b"\x95\x01\x90\x90\x90\x90"[..]);
    let next = Bytes::from([&[0x95, 2], &seen[2..]].concat());
    let change = encode_op(CHANGE, &(seen, next, false));
    assert_eq!(denial(&mut cluster.direct.harness(), ROOT, "a/b", change), None);
    let mut policy = (*cluster.shards.policies()[0]).clone();
    policy.clear();
    assert_eq!((policy.version(), policy.revoked_keys().next()), (2, Some((&*key_id, "app"))));
    assert!(policy.revoke_key("0F", "app").is_err() && policy.revoke_key(&key_id, "\n").is_err());
}

#[tokio::test]
async fn change_of_a_large_policy_logs_only_the_difference() {
    let cluster = GuardedStore::new(Shards::builder());
    let grant = |policy: &mut Policy, number: usize| {
        policy.grant(&format!("tenant{number}"), pattern(&format!("t{number}/*")), &[Right::Read])
    };
    cluster.change(|policy| (0..1000).try_for_each(|number| grant(policy, number))).await;
    let mut expected = Policy::clone(&cluster.shards.policies()[0]);
    let edit = |policy: &mut Policy| {
        grant(policy, 1000)?;
        policy.grant("tenant1", pattern("t1/*"), &[Right::Write])?;
        policy.remove("tenant2")
    };
    edit(&mut expected).unwrap();
    let before = cluster.direct.harness().payload_bytes;
    cluster.change(edit).await;
    let logged = cluster.direct.harness().payload_bytes - before;
    assert!(logged < 250, "{logged}");
    assert!(cluster.shards.policies()[0].rules().eq(expected.rules()));
}

#[tokio::test]
async fn principal_cannot_use_the_idempotency_key_of_another() {
    let cluster = GuardedStore::new(Shards::builder());
    cluster.change(|policy| policy.grant(EVERYONE, pattern("acme/*"), &[Right::Write])).await;
    let validate = |name: &str, op| cluster.validate("acme/a", by(name, &keyed("ann", op)));
    let (put, rules) = (put("k", 1), encode_op(SET_RULES, &(0,)));
    assert_eq!(validate("ann", &put), Ok(()));
    assert!(validate("bob", &put).is_err() && validate("ann", &rules).is_err());
}

#[tokio::test]
async fn restored_machine_has_the_same_policy_rates_and_checkpoints() {
    let cluster = GuardedStore::new(Shards::builder());
    cluster.direct.harness().checkpoint();
    assert_eq!(cluster.direct.harness().store.0.len(), 2, "only the format and the state limit");
    cluster
        .change(|policy| {
            policy.grant("alice", pattern("acme/*"), &[Right::Write])?;
            policy.limit_principal("alice", limit(2, 5000, None))?;
            policy.limit_namespaces(Pattern::all(), limit(3, 0, Some(4000)))
        })
        .await;
    let original = &mut *cluster.direct.harness();
    let step = |harness: &mut Harness, number: usize| {
        harness.pass(170);
        let namespace = format!("acme/{}", number % 2);
        let denied = denial(harness, "alice", &namespace, put(&number.to_string(), 700));
        harness.checkpoint();
        denied
    };
    let mut denials = 0;
    for number in 0..40 {
        original.checkpoint();
        let mut restored = original.restored(Shards::builder());
        assert!(restored.shards.has_policy());
        assert_eq!(restored.shards.policies(), original.shards.policies());
        let denied = step(original, number);
        assert_eq!(step(&mut restored, number), denied);
        assert_eq!(restored.store, original.store);
        denials += usize::from(denied.is_some());
    }
    assert!((10..40).contains(&denials), "{denials}");
}

/// A signature is the public key, followed by the message.
fn verify(key: &str, message: &[u8], signature: &[u8]) -> bool {
    signature == [key.as_bytes(), message].concat()
}

fn signature(principal: &str, key: &str, session: SessionId) -> Vec<u8> {
    [key.as_bytes(), b"quorate.access.1", session.as_bytes(), principal.as_bytes()].concat()
}

#[tokio::test]
async fn policy_with_keys_accepts_only_sessions_that_the_principal_signed() {
    let cluster = GuardedStore::new(Shards::builder().verifier(verify));
    let key = PrincipalKey::new("alice", |_| Ok(signature("alice", "k:a", SESSION)));
    let alice = cluster.access("alice").signed_by(key);
    let grant = async || alice.grant("alice", Pattern::all(), &[Right::Admin], WITHIN).await;
    let unsigned = cluster.access("alice");
    assert!(is_unsafe(unsigned.change(|it| it.set_key("alice", "k:a"), WITHIN).await));
    alice.change(|it| it.set_key("alice", "k:a"), WITHIN).await.unwrap();
    assert!(is_unsafe(grant().await), "there is no key for recovery");
    alice.change(|it| it.set_key(ROOT, "k:r"), WITHIN).await.unwrap();
    grant().await.unwrap();
    assert!(is_unsafe(alice.change(|it| it.set_key("alice", "k:lost"), WITHIN).await));

    let accepts = |principal: &str, signature: &[u8]| {
        cluster.validate("acme/a", signed(principal, signature, &put("k", 1))).is_ok()
    };
    let valid = signature("alice", "k:a", SESSION);
    assert!(accepts("alice", &valid));
    assert!(!accepts("alice", &[]));
    assert!(!accepts("alice", &signature("alice", "k:r", SESSION)));
    assert!(!accepts("alice", &signature("alice", "k:a", SessionId::new([2; 16]))));
    assert!(!accepts(ROOT, &valid) && !accepts(ROOT, &[]));
    assert!(accepts(ROOT, &signature(ROOT, "k:r", SESSION)));
    assert!(accepts("alice", &valid));
    alice.forced().change(|it| it.set_key("alice", "k:new"), WITHIN).await.unwrap();
    assert!(!accepts("alice", &valid), "a cached signature ends with its key");

    let mut harness = cluster.direct.harness();
    harness.checkpoint();
    harness.restored(Shards::builder().verifier(verify));
    let error = Shards::builder().build().0.restore(&mut harness.store.reader()).unwrap_err();
    assert!(error.to_string().contains("cannot verify signatures"), "{error}");
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    fn arbitrary_attributions_and_policies_never_stop_the_machine(
        bytes in prop::collection::vec(prop_oneof![0u8..4, 0x90u8..0xa4, any::<u8>()], 0..48),
    ) {
        let empty = Bytes::from_static(&[0x95, 0, 0x90, 0x90, 0x90, 0x90]);
        let change = encode_op(CHANGE, &(empty, Bytes::from(bytes.clone()), true));
        let attributed = Bytes::from([&[1, ATTRIBUTED, 0], &bytes[..]].concat());
        if let Some(Attributed { principal, signature, operation, .. }) =
            Attributed::decode(&attributed)
        {
            prop_assert_eq!(&signed(principal, signature, operation), &attributed);
        }
        let mut harness = Harness::new(Shards::builder());
        for payload in [by("alice", &change), by("alice", &bytes), attributed] {
            prop_assert!(open_answer(&harness.op(&shard("acme/a"), payload)).is_ok());
        }
        harness.checkpoint();
        harness.store.0.insert(Bytes::from_static(&[0x1e]), bytes.into());
        let _ = harness.machine.restore(&mut harness.store.reader());
    }
}
