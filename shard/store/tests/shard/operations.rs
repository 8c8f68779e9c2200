//! Each operation, its revisions, and what it refuses.

use quorate_replicator::Bytes;
use quorate_shard::kv::{
    Compare, Condition, Op, Reply, Scan, Transaction, TransactionOp, TransactionResult,
};
use quorate_shard::limits::{
    BATCH_REMOVALS_MAX, BATCH_REPLY_BYTES_MAX, DELETE_PREFIX_MAX, DUE_MAX, KEY_BYTES_MAX,
    REPLY_BYTES_MAX, TRANSACTION_OPS_MAX,
};
use quorate_shard::{Refusal, Shards};

use crate::support::{Harness, Written, shard};

fn harness() -> Harness {
    Harness::new(Shards::builder())
}

fn run(harness: &mut Harness, op: Op<'_>) -> Reply {
    run_in(harness, "acme/orders", op)
}

fn run_in(harness: &mut Harness, name: &str, op: Op<'_>) -> Reply {
    Reply::decode(&harness.op(&shard(name), op.encode())).unwrap()
}

fn value(harness: &Harness, key: &[u8]) -> Option<Bytes> {
    let got = harness.shards.kv().get(&shard("acme/orders"), key).unwrap();
    got.entry.map(|entry| entry.value)
}

#[test]
fn revisions_count_changes_and_are_recorded_per_key() {
    let mut harness = harness();
    assert_eq!(run(&mut harness, Op::delete(b"a")), Reply::Deleted { revision: 0, existed: false });
    assert_eq!(harness.shards.count(), 0, "a delete of nothing makes no namespace");
    assert_eq!(run(&mut harness, Op::put(b"a", b"1")), Reply::Put { revision: 1, created: 1 });
    assert_eq!(run(&mut harness, Op::put(b"b", b"")), Reply::Put { revision: 2, created: 2 });
    assert_eq!(run(&mut harness, Op::put(b"a", b"2")), Reply::Put { revision: 3, created: 1 });
    let got = harness.shards.kv().get(&shard("acme/orders"), b"a").unwrap();
    let entry = got.entry.unwrap();
    assert_eq!((got.revision, entry.created, entry.modified), (3, 1, 3));
    assert_eq!((&entry.key[..], &entry.value[..], entry.expires), (&b"a"[..], &b"2"[..], None));
    assert_eq!(run(&mut harness, Op::delete(b"a")), Reply::Deleted { revision: 4, existed: true });
    assert_eq!(run(&mut harness, Op::delete(b"a")), Reply::Deleted { revision: 4, existed: false });
    assert_eq!(run(&mut harness, Op::put(b"a", b"3")), Reply::Put { revision: 5, created: 5 });
    assert_eq!(value(&harness, b"b").as_deref(), Some(&b""[..]), "a value may be empty");
}

#[test]
fn failed_compare_changes_nothing_and_returns_the_revision() {
    let mut harness = harness();
    let failed = |revision, actual| Reply::CompareFailed { revision, actual };
    assert_eq!(run(&mut harness, Op::compare_and_swap(b"k", 3, b"x")), failed(0, 0));
    assert_eq!(harness.shards.count(), 0);
    let made = run(&mut harness, Op::compare_and_swap(b"k", 0, b"1"));
    assert_eq!(made, Reply::Put { revision: 1, created: 1 });
    assert_eq!(run(&mut harness, Op::compare_and_swap(b"k", 0, b"2")), failed(1, 1));
    assert_eq!(run(&mut harness, Op::compare_and_swap(b"k", 2, b"2")), failed(1, 1));
    let swapped = run(&mut harness, Op::compare_and_swap(b"k", 1, b"2"));
    assert_eq!(swapped, Reply::Put { revision: 2, created: 1 });

    for (condition, there, not_there) in [
        (Condition::Missing, false, true),
        (Condition::Exists, true, false),
        (Condition::Revision(2), true, false),
        (Condition::Revision(1), false, false),
        (Condition::Revision(0), false, true),
        (Condition::Value(b"2"), true, false),
        (Condition::Value(b"1"), false, false),
        (Condition::Value(b""), false, false),
    ] {
        for (key, holds) in [(&b"k"[..], there), (b"none", not_there)] {
            let compare = vec![Compare { key, condition }];
            let transaction = Transaction { compare, ..Transaction::default() };
            let Reply::Transaction(reply) = run(&mut harness, Op::Transaction(transaction)) else {
                panic!("expected a transaction reply");
            };
            assert_eq!((reply.succeeded, reply.revision), (holds, 2), "{condition:?} of {key:?}");
        }
    }
    let condition = Some(Condition::Revision(1));
    assert_eq!(run(&mut harness, Op::Delete { key: b"k", condition }), failed(2, 2));
    let condition = Some(Condition::Value(b"2"));
    let deleted = run(&mut harness, Op::Delete { key: b"k", condition });
    assert_eq!(deleted, Reply::Deleted { revision: 3, existed: true });
}

#[test]
fn a_transaction_takes_one_revision_and_reads_its_own_writes() {
    let mut harness = harness();
    run(&mut harness, Op::put(b"a", b"1"));
    let transaction = Transaction {
        compare: vec![
            Compare { key: b"a", condition: Condition::Value(b"1") },
            Compare { key: b"b", condition: Condition::Missing },
        ],
        then: vec![
            TransactionOp::Put { key: b"b", value: b"2", ttl_ms: None },
            TransactionOp::Get { key: b"b" },
            TransactionOp::Delete { key: b"a" },
            TransactionOp::Get { key: b"a" },
            TransactionOp::Delete { key: b"a" },
        ],
        otherwise: vec![TransactionOp::Get { key: b"a" }],
    };
    let Reply::Transaction(reply) = run(&mut harness, Op::Transaction(transaction.clone())) else {
        panic!("expected a transaction reply");
    };
    assert_eq!((reply.revision, reply.succeeded), (2, true));
    let [put, Got(Some(entry)), deleted, missing, again] = &reply.results[..] else {
        panic!("five steps, five results: {reply:?}");
    };
    use TransactionResult::{Deleted, Got, Put};
    assert_eq!((put, deleted), (&Put { created: 2 }, &Deleted { existed: true }));
    assert_eq!((missing, again), (&Got(None), &Deleted { existed: false }));
    assert_eq!((&entry.value[..], entry.created, entry.modified), (&b"2"[..], 2, 2));

    // The second run takes the read-only `otherwise` branch, which takes no revision.
    let Reply::Transaction(reply) = run(&mut harness, Op::Transaction(transaction)) else {
        panic!("expected a transaction reply");
    };
    assert_eq!((reply.revision, reply.succeeded, &reply.results[..]), (2, false, &[Got(None)][..]));
}

#[test]
fn a_refused_transaction_leaves_nothing_behind() {
    let mut harness = Harness::new(Shards::builder().limit(|limits| limits.state_bytes_max = 4000));
    run(&mut harness, Op::put(b"a", b"old"));
    let passing = Op::Put { key: b"t", value: b"", ttl_ms: Some(5), condition: None };
    run(&mut harness, passing);
    harness.checkpoint();
    let before = (harness.shards.state_bytes(), harness.store.clone());
    let long = vec![0; 4000];
    let transaction = Transaction {
        then: vec![
            TransactionOp::Put { key: b"a", value: b"new", ttl_ms: Some(1) },
            TransactionOp::Delete { key: b"t" },
            TransactionOp::Put { key: b"b", value: b"new", ttl_ms: None },
            TransactionOp::Delete { key: b"b" },
            TransactionOp::Put { key: b"t", value: b"", ttl_ms: None },
            TransactionOp::Put { key: b"c", value: &long, ttl_ms: None },
        ],
        ..Transaction::default()
    };
    let reply = run(&mut harness, Op::Transaction(transaction));
    assert_eq!(reply, Reply::Refused(Refusal::StateFull { limit: 4000 }));
    harness.checkpoint();
    assert_eq!((harness.shards.state_bytes(), harness.store.clone()), before);
    assert_eq!(value(&harness, b"a").as_deref(), Some(&b"old"[..]));
    assert_eq!(harness.shards.kv().revision(&shard("acme/orders")).unwrap(), 2);
    // Deadlines are rolled back too: `t` expires and `a` does not.
    harness.pass(10);
    assert_eq!((value(&harness, b"a").is_some(), value(&harness, b"t")), (true, None));
}

#[test]
fn a_transaction_cannot_read_more_than_a_reply_holds() {
    let mut harness = harness();
    let half = vec![1; REPLY_BYTES_MAX / 2];
    run(&mut harness, Op::put(b"a", &half));
    let transaction = |gets: usize| Transaction {
        then: [
            vec![TransactionOp::Put { key: b"b", value: b"", ttl_ms: None }],
            vec![TransactionOp::Get { key: b"a" }; gets],
        ]
        .concat(),
        ..Transaction::default()
    };
    let refused = run(&mut harness, Op::Transaction(transaction(2)));
    let limit = REPLY_BYTES_MAX as u64;
    assert_eq!(refused, Reply::Refused(Refusal::ReplyTooLarge { limit }));
    assert_eq!(value(&harness, b"b"), None);
    let done = run(&mut harness, Op::Transaction(transaction(1)));
    assert!(matches!(done, Reply::Transaction(reply) if reply.results.len() == 2));
}

/// Otherwise small frames that each read a large value could exhaust every node's memory, and do so
/// again on every restart.
#[test]
fn batch_cannot_read_more_than_its_reply_budget() {
    let mut harness = harness();
    let orders = shard("acme/orders");
    harness.op(&orders, Op::put(b"a", &vec![1; REPLY_BYTES_MAX / 2]).encode());
    let read = Transaction {
        then: vec![
            TransactionOp::Put { key: b"b", value: b"", ttl_ms: None },
            TransactionOp::Get { key: b"a" },
        ],
        ..Transaction::default()
    };
    let ops = vec![(orders, Op::Transaction(read).encode()); 1000];
    for _ in 0..2 {
        let answers = harness.apply(&Written { log_time: harness.log_time, ops: ops.clone() });
        let bytes: usize = answers.iter().map(Bytes::len).sum();
        assert!(bytes < BATCH_REPLY_BYTES_MAX + 1000 * 100, "{bytes} bytes");
        let answers: Vec<_> = answers.iter().map(|answer| Reply::decode(answer).unwrap()).collect();
        let limit = BATCH_REPLY_BYTES_MAX as u64;
        let refused = Reply::Refused(Refusal::BatchRepliesTooLarge { limit });
        let done = answers.iter().position(|answer| *answer == refused).unwrap();
        assert_eq!(done, 2 * BATCH_REPLY_BYTES_MAX / REPLY_BYTES_MAX);
        assert!(answers[done..].iter().all(|answer| *answer == refused));
    }
    // Other clients' reads never cause a put or delete to be refused.
    let mut others = ops.clone();
    others.extend(
        [Op::put(b"c", b""), Op::delete(b"c"), Op::delete_prefix(b"c")]
            .map(|op| (shard("acme/others"), op.encode())),
    );
    let answers = harness.apply(&Written { log_time: harness.log_time, ops: others });
    for answer in &answers[ops.len()..] {
        let answer = Reply::decode(answer).unwrap();
        assert!(!matches!(answer, Reply::Refused(_)), "{answer:?}");
    }
    // The refused operations changed nothing, and each batch had a fresh budget.
    let revision = harness.shards.kv().revision(&shard("acme/orders")).unwrap();
    assert_eq!(revision, 1 + 3 * (2 * BATCH_REPLY_BYTES_MAX / REPLY_BYTES_MAX) as u64);
}

#[test]
fn delete_by_prefix_says_how_many_and_whether_more_remain() {
    let mut harness = harness();
    for key in [&b"a/1"[..], b"a/2", b"a/3", b"a", b"b", b"a0", b"\xff", b"\xff\xff"] {
        run(&mut harness, Op::put(key, b""));
    }
    let some = Op::DeletePrefix { prefix: b"a/", keys_max: 2 };
    let deleted = |revision, removed, more| Reply::PrefixDeleted { revision, removed, more };
    assert_eq!(run(&mut harness, some), deleted(9, 2, true));
    assert_eq!((value(&harness, b"a/2"), value(&harness, b"a/3").is_some()), (None, true));
    assert_eq!(run(&mut harness, Op::delete_prefix(b"a/")), deleted(10, 1, false));
    assert_eq!(run(&mut harness, Op::delete_prefix(b"a/")), deleted(10, 0, false));
    assert_eq!(run(&mut harness, Op::delete_prefix(b"\xff")), deleted(11, 2, false));
    assert!(value(&harness, b"a").is_some() && value(&harness, b"a0").is_some());
    assert_eq!(run(&mut harness, Op::delete_prefix(b"")), deleted(12, 3, false));
    assert_eq!(run_in(&mut harness, "acme/none", Op::delete_prefix(b"")), deleted(0, 0, false));

    let mut keys = 0..DELETE_PREFIX_MAX + 1;
    let ops =
        keys.by_ref().map(|key| (shard("acme/many"), Op::put(&key.to_be_bytes(), b"").encode()));
    harness.apply(&Written { log_time: harness.log_time, ops: ops.collect() });
    let all = |harness: &mut Harness| run_in(harness, "acme/many", Op::delete_prefix(b""));
    assert_eq!(all(&mut harness), deleted(10_002, 10_000, true));
    assert_eq!(all(&mut harness), deleted(10_003, 1, false));
}

/// The per-frame limit is not enough, because a batch can hold thousands of frames.
#[test]
fn the_deletes_by_prefix_of_one_batch_have_a_common_limit() {
    let mut harness = harness();
    let many = shard("acme/many");
    let count = BATCH_REMOVALS_MAX as u32 + 5;
    let ops = (0..count).map(|key| (many.clone(), Op::put(&key.to_be_bytes(), b"").encode()));
    harness.apply(&Written { log_time: harness.log_time, ops: ops.collect() });
    let deletes = count / DELETE_PREFIX_MAX + 2;
    let ops = vec![(many, Op::delete_prefix(b"").encode()); deletes as usize];
    let deleted = |harness: &mut Harness| {
        let answers = harness.apply(&Written { log_time: harness.log_time, ops: ops.clone() });
        let answers = answers.iter().map(|answer| match Reply::decode(answer).unwrap() {
            Reply::PrefixDeleted { removed, more, .. } => (removed as usize, more),
            other => panic!("{other:?}"),
        });
        answers.fold((0, true), |(sum, _), (removed, more)| (sum + removed, more))
    };
    assert_eq!(deleted(&mut harness), (BATCH_REMOVALS_MAX, true));
    assert_eq!(deleted(&mut harness), (5, false));
}

#[test]
fn keys_expire_by_log_time_each_with_a_revision() {
    let mut harness = harness();
    let put = |key, ttl_ms| Op::Put { key, value: b"v", ttl_ms, condition: None };
    run(&mut harness, put(b"a", Some(10)));
    run(&mut harness, put(b"b", Some(10)));
    run(&mut harness, put(b"c", Some(20)));
    run(&mut harness, put(b"d", Some(5)));
    run(&mut harness, put(b"d", None));
    let orders = shard("acme/orders");
    let deadline = |harness: &Harness| {
        quorate_replicator::StateMachine::next_deadline(&harness.machine).map(|at| at.as_ms())
    };
    assert_eq!(deadline(&harness), Some(10));
    harness.pass(9);
    assert_eq!(harness.shards.kv().revision(&orders).unwrap(), 5);
    harness.pass(1);
    assert_eq!((value(&harness, b"a"), value(&harness, b"b")), (None, None));
    assert!(value(&harness, b"c").is_some() && value(&harness, b"d").is_some());
    assert_eq!(harness.shards.kv().revision(&orders).unwrap(), 7);
    // Keys expire before the batch's frames are applied, so those frames do not see them.
    let swap = Op::compare_and_swap(b"c", 0, b"new").encode();
    let written =
        Written { log_time: harness.log_time.plus_ms(10), ops: vec![(orders.clone(), swap)] };
    let reply = Reply::decode(&harness.apply(&written)[0]).unwrap();
    assert_eq!(reply, Reply::Put { revision: 9, created: 9 });
    assert_eq!(deadline(&harness), None);
    // The deadline saturates instead of wrapping into the past.
    run(&mut harness, put(b"e", Some(u64::MAX)));
    assert_eq!(deadline(&harness), Some(u64::MAX));
    assert_eq!(run(&mut harness, put(b"e", Some(0))), malformed());
}

fn malformed() -> Reply {
    Reply::Refused(Refusal::malformed("a time to live is at least one millisecond"))
}

#[test]
fn many_due_keys_are_handled_over_several_batches() {
    let mut harness = harness();
    let more = 100;
    let ops = (0..(DUE_MAX + more) as u32).map(|key| {
        let op = Op::Put { key: &key.to_be_bytes(), value: b"", ttl_ms: Some(1), condition: None };
        (shard("acme/orders"), op.encode())
    });
    harness.apply(&Written { log_time: harness.log_time, ops: ops.collect() });
    let keys = |harness: &Harness| {
        harness.shards.kv().namespaces("acme", None, 1).unwrap().namespaces[0].keys
    };
    harness.pass(1);
    assert_eq!(keys(&harness), Some(more as u64));
    let due = quorate_replicator::StateMachine::next_deadline(&harness.machine).unwrap();
    assert!(due <= harness.log_time, "the rest stay due");
    harness.pass(0);
    assert_eq!(keys(&harness), Some(0));
}

#[test]
fn invalid_keys_and_oversized_operations_are_refused() {
    let mut harness = harness();
    let longest = vec![b'k'; KEY_BYTES_MAX];
    let longer = vec![b'k'; KEY_BYTES_MAX + 1];
    assert_eq!(run(&mut harness, Op::put(&longest, b"v")), Reply::Put { revision: 1, created: 1 });
    assert_eq!(value(&harness, &longest).as_deref(), Some(&b"v"[..]));
    let bytes = longer.len() as u64;
    for (key, refusal) in
        [(&b""[..], Refusal::KeyEmpty), (&longer[..], Refusal::KeyTooLarge { bytes })]
    {
        let step = TransactionOp::Get { key };
        for op in [
            Op::put(key, b""),
            Op::delete(key),
            Op::Transaction(Transaction { then: vec![step], ..Transaction::default() }),
            Op::Transaction(Transaction { otherwise: vec![step], ..Transaction::default() }),
            Op::Transaction(Transaction {
                compare: vec![Compare { key, condition: Condition::Exists }],
                ..Transaction::default()
            }),
        ] {
            assert_eq!(op.check(), Err(refusal.clone()));
            assert_eq!(run(&mut harness, op), Reply::Refused(refusal.clone()));
        }
    }
    let too_many = Refusal::TooMany {
        what: "number of keys to delete by prefix".into(),
        count: 10_001,
        limit: 10_000,
    };
    let op = Op::DeletePrefix { prefix: b"", keys_max: 10_001 };
    assert_eq!(run(&mut harness, op), Reply::Refused(too_many));
    let none = run(&mut harness, Op::DeletePrefix { prefix: b"", keys_max: 0 });
    assert!(matches!(none, Reply::Refused(Refusal::Malformed { .. })));
    let steps = vec![TransactionOp::Get { key: b"k" }; TRANSACTION_OPS_MAX + 1];
    let op = Op::Transaction(Transaction { then: steps, ..Transaction::default() });
    assert!(matches!(op.check(), Err(Refusal::TooMany { count: 129, limit: 128, .. })));
    assert!(matches!(run(&mut harness, op), Reply::Refused(Refusal::Malformed { .. })));
}

#[test]
fn shards_do_not_see_each_other() {
    let mut harness = harness();
    let names = ["a/b", "a/bb", "a/b.c", "ab/c", "b/a", "a!/b"];
    for (name, count) in names.iter().zip(1..) {
        for round in 0..count {
            run_in(&mut harness, name, Op::put(b"key", format!("{name} {round}").as_bytes()));
        }
    }
    run_in(&mut harness, "a/b", Op::delete_prefix(b""));
    let kv = harness.shards.kv();
    for (name, count) in names.iter().zip(1..).skip(1) {
        let page = kv.scan(&shard(name), &Scan::all()).unwrap();
        assert_eq!((page.revision, page.entries.len()), (count, 1), "{name}");
        assert_eq!(page.entries[0].value, format!("{name} {}", count - 1));
    }
    let of = |org| -> Vec<_> {
        let page = kv.namespaces(org, None, 10).unwrap();
        let keys = |namespace: &quorate_shard::kv::Namespace| namespace.keys.unwrap();
        page.namespaces
            .iter()
            .map(|n| (n.shard.namespace().to_owned(), n.revision, keys(n)))
            .collect()
    };
    // The empty namespace remains, because its revision must not start over.
    assert_eq!(of("a"), [("b".into(), 2, 0), ("b.c".into(), 3, 1), ("bb".into(), 2, 1)]);
    assert_eq!((of("a!").len(), of("b").len(), of("c").len(), of("a/b").len()), (1, 1, 0, 0));
}

/// Applies the operation behind [`quorate_shard::Kv::set_state_limit`], and returns the state size
/// and limit.
fn limit_state(harness: &mut Harness, bytes_max: Option<u64>) -> Result<(u64, u64), Refusal> {
    use quorate_shard::envelope::{encode_op, open_answer};
    let answer = harness.op(&shard("any/where"), encode_op(101, &(bytes_max,)));
    let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().unwrap());
    open_answer(&answer).unwrap().map(|body| (number(&body[..8]), number(&body[8..])))
}

#[test]
fn state_limit_is_replicated_and_checkpointed() {
    let with = |limit| Shards::builder().limit(|limits| limits.state_bytes_max = limit);
    let mut harness = Harness::new(with(4000));
    let large = Op::put(b"large", &[0; 4000]);
    assert_eq!(
        run(&mut harness, large.clone()),
        Reply::Refused(Refusal::StateFull { limit: 4000 })
    );
    assert_eq!(limit_state(&mut harness, None), Ok((0, 4000)));
    assert_eq!(limit_state(&mut harness, Some(10_000)), Ok((0, 10_000)));
    assert!(matches!(run(&mut harness, large), Reply::Put { revision: 1, .. }));
    let held = harness.shards.state_bytes();
    assert_eq!(harness.shards.count(), 1, "setting the limit creates no namespace");

    // A restored node uses the replicated limit, not its configured one.
    harness.checkpoint();
    let mut restored = harness.restored(with(4000));
    for harness in [&mut harness, &mut restored] {
        assert_eq!(limit_state(harness, None), Ok((held, 10_000)));
        let too_few = limit_state(harness, Some(held - 1)).unwrap_err().to_string();
        let problem = format!("number of bytes held is {held}, at most {} are allowed", held - 1);
        assert_eq!(too_few, problem);
        assert_eq!(limit_state(harness, Some(held)), Ok((held, held)));
    }
}

#[test]
fn the_history_of_any_namespace_makes_room_for_data() {
    let mut harness =
        Harness::new(Shards::builder().limit(|limits| limits.state_bytes_max = 20_000));
    let changes = |harness: &Harness, name| {
        harness.shards.read(&shard(name), |view| view.changes_oldest()).unwrap().unwrap()
    };
    for value in 0..200_u8 {
        run_in(&mut harness, "acme/busy", Op::put(b"k", &[value; 100]));
    }
    run_in(&mut harness, "acme/calm", Op::put(b"k", b"1"));
    let (before, mut put) = (changes(&harness, "acme/busy"), 0_u32);
    while matches!(
        run_in(&mut harness, "acme/new", Op::put(&put.to_be_bytes(), &[0; 500])),
        Reply::Put { .. }
    ) {
        assert!(harness.shards.state_bytes() <= 20_000);
        put += 1;
        if put == 10 {
            // The longest list goes first.
            assert!(changes(&harness, "acme/busy") > before);
            assert_eq!(changes(&harness, "acme/calm"), 1);
        }
    }
    // The limit has to cover three namespaces, two short rows, and 500 bytes plus overhead per put.
    assert!(put > 22, "{put} rows had room");
}

#[test]
fn a_full_state_refuses_growth_and_lets_deletes_pass() {
    let limit = 20_000;
    let mut harness =
        Harness::new(Shards::builder().limit(|limits| limits.state_bytes_max = limit));
    let full = Reply::Refused(Refusal::StateFull { limit });
    let mut keys = 0_u32;
    let reply = loop {
        let reply = run(&mut harness, Op::put(&keys.to_be_bytes(), &[0; 100]));
        assert!(harness.shards.state_bytes() <= limit);
        if !matches!(reply, Reply::Put { .. }) {
            break reply;
        }
        keys += 1;
    };
    assert_eq!(reply, full);
    assert!(keys > 50, "changes made room for {keys} rows");
    assert_eq!(run_in(&mut harness, "acme/new", Op::put(b"k", b"")), full, "nor a new namespace");
    assert_eq!(harness.shards.count(), 1);
    // Writes that keep or reduce the state size succeed.
    let revision = u64::from(keys);
    let same = run(&mut harness, Op::put(&0_u32.to_be_bytes(), &[1; 100]));
    assert_eq!(same, Reply::Put { revision: revision + 1, created: 1 });
    assert_eq!(run(&mut harness, Op::put(&0_u32.to_be_bytes(), &[1; 101 + 300])), full);
    let deleted = run(&mut harness, Op::delete(&1_u32.to_be_bytes()));
    assert_eq!(deleted, Reply::Deleted { revision: revision + 2, existed: true });
    let put = run(&mut harness, Op::put(&1_u32.to_be_bytes(), &[1; 100]));
    assert!(matches!(put, Reply::Put { .. }), "{put:?}");
    assert!(harness.shards.state_bytes() <= limit);
    run(&mut harness, Op::delete_prefix(b""));
    assert!(matches!(run_in(&mut harness, "acme/new", Op::put(b"k", b"")), Reply::Put { .. }));
}
