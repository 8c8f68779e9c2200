//! The changes that one node retains beyond the replicated change list.

use quorate_replicator::{LogTime, ShardKey};
use quorate_shard::kv::{Changes, Op, Transaction, TransactionOp};
use quorate_shard::limits::{DELETE_PREFIX_MAX, PAGE_CHANGES_EXAMINED_MAX};
use quorate_shard::{Shards, ShardsBuilder};

use crate::support::{Harness, Written, shard};

fn orders() -> ShardKey {
    shard("acme/orders")
}

/// A machine whose replicated change list holds two changes.
fn builder(history_bytes: u64) -> ShardsBuilder {
    Shards::builder().limit(|limits| limits.changes_max = 2).history_bytes(history_bytes)
}

/// Returns the size and the `next` of a page, or the oldest revision.
fn page(
    harness: &Harness,
    shard: &ShardKey,
    from: u64,
    prefix: &[u8],
) -> Result<(usize, u64), u64> {
    match harness.shards.kv().changes(shard, from, prefix, usize::MAX).unwrap() {
        Changes::Changes { changes, next, .. } => Ok((changes.len(), next)),
        Changes::Compacted { oldest } => Err(oldest),
        other => panic!("{other:?}"),
    }
}

fn put_keys(harness: &mut Harness, shard: &ShardKey, count: usize, value: &[u8]) {
    let put = |number| (shard.clone(), Op::put(format!("{number:05}").as_bytes(), value).encode());
    harness.apply(&Written { log_time: LogTime::ZERO, ops: (0..count).map(put).collect() });
}

/// Operations that take revisions 1 to 7, with the expiry after the last.
fn mixed_ops() -> Vec<Op<'static>> {
    let put = |key, value| TransactionOp::Put { key, value, ttl_ms: None };
    let then = vec![put(b"a", b"2"), put(b"a", b"3"), TransactionOp::Delete { key: b"b" }];
    vec![
        Op::put(b"a", b"1"),
        Op::put(b"b", b"1"),
        Op::Transaction(Transaction { then, ..Transaction::default() }),
        Op::put(b"b", b"2"),
        Op::delete_prefix(b""),
        Op::Put { key: b"a", value: b"4", ttl_ms: Some(1), condition: None },
    ]
}

#[test]
fn history_does_not_change_replicated_state() {
    let run = |history_bytes| {
        let mut harness = Harness::new(builder(history_bytes));
        let mut outcomes = Vec::new();
        for op in mixed_ops() {
            outcomes.push((harness.op(&orders(), op.encode()), harness.changes().to_vec()));
        }
        harness.checkpoint();
        // Rules and extensions get this view.
        let listed = harness.shards.read(&orders(), |view| view.changes(1, 1).is_some());
        (outcomes, harness.shards.state_bytes(), listed, harness.store)
    };
    assert_eq!(run(0), run(1 << 20));
    assert_eq!(run(0), run(300));
}

#[test]
fn oldest_changes_of_the_group_are_dropped_first() {
    // The charge for a put of `put_keys`: the overhead, the key, and the row without a value.
    let change_bytes = 96 + 5 + 24;
    let mut harness = Harness::new(builder(10 * change_bytes));
    let users = shard("acme/users");
    put_keys(&mut harness, &orders(), 10, b"");
    assert_eq!(page(&harness, &orders(), 1, b""), Ok((10, 11)));
    put_keys(&mut harness, &users, 4, b"");
    assert_eq!(page(&harness, &orders(), 4, b""), Err(5));
    assert_eq!(page(&harness, &orders(), 5, b""), Ok((6, 11)));
    assert_eq!(page(&harness, &users, 1, b""), Ok((4, 5)));
    // Other namespaces cannot displace the replicated list.
    put_keys(&mut harness, &users, 20, b"");
    assert_eq!(page(&harness, &orders(), 8, b""), Err(9));
    assert_eq!(page(&harness, &orders(), 9, b""), Ok((2, 11)));
}

#[test]
fn history_starts_over_after_a_restore() {
    let mut harness = Harness::new(builder(1 << 20));
    put_keys(&mut harness, &orders(), 10, b"");
    harness.checkpoint();
    let mut harness = harness.restored(builder(1 << 20));
    assert_eq!(page(&harness, &orders(), 1, b""), Err(9));
    put_keys(&mut harness, &orders(), 10, b"");
    assert_eq!(page(&harness, &orders(), 10, b""), Err(11));
    assert_eq!(page(&harness, &orders(), 11, b""), Ok((10, 21)));
}

#[test]
fn bulk_delete_of_more_bytes_than_the_history_stays_readable() {
    let mut harness = Harness::new(builder(1 << 20));
    put_keys(&mut harness, &orders(), 2000, &[7; 1000]);
    harness.op(&orders(), Op::delete_prefix(b"").encode());
    assert_eq!(page(&harness, &orders(), 2001, b""), Ok((2000, 2002)));
    assert_eq!(harness.shards.kv().get_at(&orders(), b"00000", 2000), Ok(None));
}

#[test]
fn page_is_bounded_in_bytes_and_in_examined_changes() {
    let mut harness = Harness::new(builder(64 << 20));
    put_keys(&mut harness, &orders(), 5, &[7; 400_000]);
    assert_eq!(page(&harness, &orders(), 1, b""), Ok((3, 4)));

    let (users, keys) = (shard("acme/users"), DELETE_PREFIX_MAX as usize);
    assert!((keys..2 * keys).contains(&PAGE_CHANGES_EXAMINED_MAX));
    put_keys(&mut harness, &users, keys, b"");
    harness.op(&users, Op::delete_prefix(b"").encode());
    harness.op(&users, Op::put(b"rare", b"").encode());
    // The limit falls within the delete, which is examined to its end.
    let rare = keys as u64 + 2;
    assert_eq!(page(&harness, &users, 1, b"rare"), Ok((0, rare)));
    assert_eq!(page(&harness, &users, rare, b"rare"), Ok((1, rare + 1)));
}

#[test]
fn key_is_read_at_every_retained_revision() {
    for (history_bytes, oldest) in [(1 << 20, 0), (1000, 3)] {
        let mut harness = Harness::new(builder(history_bytes));
        let kv = harness.shards.kv();
        let read = || [b"a", b"b"].map(|key| kv.get(&orders(), key).unwrap());
        let mut states = vec![read()];
        for op in mixed_ops() {
            harness.op(&orders(), op.encode());
            states.push(read());
        }
        harness.pass(1);
        states.push(read());
        for (revision, state) in (0..).zip(states) {
            let read = [b"a", b"b"].map(|key| kv.get_at(&orders(), key, revision).unwrap());
            let is_retained = revision >= oldest;
            assert_eq!(read, state.map(|got| is_retained.then_some(got)), "at {revision}");
        }
        assert_eq!(kv.get_at(&orders(), b"a", 8), Ok(None));
    }
}
