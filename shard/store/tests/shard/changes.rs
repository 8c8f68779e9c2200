//! The change list is either complete from a revision on, or reports its oldest revision.

use quorate_shard::Shards;
use quorate_shard::kv::{Change, Changes, Op, Transaction, TransactionOp};

use crate::support::{Harness, shard};

fn read(harness: &Harness, from: u64, prefix: &[u8], max: usize) -> (Vec<Change>, u64) {
    match harness.shards.kv().changes(&shard("acme/orders"), from, prefix, max).unwrap() {
        Changes::Changes { changes, next, .. } => (changes, next),
        other => panic!("{other:?}"),
    }
}

/// Revision, key, and the value that was written.
type Plain<'a> = (u64, &'a [u8], Option<&'a [u8]>);

fn plain(changes: &[Change]) -> Vec<Plain<'_>> {
    changes
        .iter()
        .map(|change| {
            assert!(change.entry.as_ref().is_none_or(|entry| entry.key == change.key));
            let value = change.entry.as_ref().map(|entry| &entry.value[..]);
            (change.revision, &change.key[..], value)
        })
        .collect()
}

fn run(harness: &mut Harness, op: Op<'_>) {
    harness.op(&shard("acme/orders"), op.encode());
}

#[test]
fn changes_are_ordered_filtered_by_prefix_and_paged_by_revision() {
    let mut harness = Harness::new(Shards::builder());
    assert_eq!(read(&harness, 0, b"", 10), (vec![], 1));
    run(&mut harness, Op::put(b"a/1", b"x"));
    run(&mut harness, Op::put(b"b/1", b"y"));
    let passing = Op::Put { key: b"a/2", value: b"z", ttl_ms: Some(5), condition: None };
    run(&mut harness, passing);
    let then = vec![
        TransactionOp::Put { key: b"a/1", value: b"xx", ttl_ms: None },
        TransactionOp::Put { key: b"b/1", value: b"yy", ttl_ms: None },
        TransactionOp::Delete { key: b"b/1" },
    ];
    run(&mut harness, Op::Transaction(Transaction { then, ..Transaction::default() }));
    harness.pass(5);
    run(&mut harness, Op::delete_prefix(b""));
    let all: Vec<Plain<'_>> = vec![
        (1, b"a/1", Some(b"x")),
        (2, b"b/1", Some(b"y")),
        (3, b"a/2", Some(b"z")),
        (4, b"a/1", Some(b"xx")),
        (4, b"b/1", Some(b"yy")),
        (4, b"b/1", None),
        (5, b"a/2", None),
        (6, b"a/1", None),
    ];
    for from in 0..8 {
        let wanted: Vec<_> = all.iter().filter(|change| change.0 >= from).copied().collect();
        let (changes, next) = read(&harness, from, b"", 100);
        assert_eq!((plain(&changes), next), (wanted, 7));
        let a: Vec<_> =
            all.iter().filter(|change| change.0 >= from && change.1[0] == b'a').copied().collect();
        assert_eq!(plain(&read(&harness, from, b"a/", 100).0), a);
    }
    // Even with a limit of one, a page includes all three changes of a revision.
    let (changes, next) = read(&harness, 4, b"", 1);
    assert_eq!((changes.len(), next), (3, 5));
    let (changes, next) = read(&harness, 1, b"", 4);
    assert_eq!((changes.len(), next), (6, 5));
    // A reader that is ahead of the shard stays at its requested revision.
    assert_eq!(read(&harness, 9, b"", 10), (vec![], 9));
}

#[test]
fn dropped_changes_are_reported_and_never_skipped() {
    let orders = shard("acme/orders");
    let mut harness = Harness::new(Shards::builder().limit(|limits| limits.changes_max = 4));
    let oldest =
        |harness: &Harness, from| match harness.shards.kv().changes(&orders, from, b"", 9).unwrap()
        {
            Changes::Compacted { oldest } => Some(oldest),
            _ => None,
        };
    for value in 0..4 {
        run(&mut harness, Op::put(b"k", &[value]));
        assert_eq!(oldest(&harness, 1), None);
    }
    run(&mut harness, Op::put(b"k", b"5"));
    assert_eq!(
        (oldest(&harness, 0), oldest(&harness, 1), oldest(&harness, 2)),
        (Some(2), Some(2), None)
    );
    // Revision 6 has three changes. Once one is dropped, the whole revision is unavailable.
    let put = |key| TransactionOp::Put { key, value: b"", ttl_ms: None };
    let then = vec![put(&b"a"[..]), put(b"b"), put(b"c")];
    run(&mut harness, Op::Transaction(Transaction { then, ..Transaction::default() }));
    assert_eq!((oldest(&harness, 4), oldest(&harness, 5)), (Some(5), None));
    assert_eq!(read(&harness, 5, b"", 9).0.len(), 4);
    run(&mut harness, Op::delete(b"a"));
    run(&mut harness, Op::delete(b"b"));
    assert_eq!((oldest(&harness, 6), oldest(&harness, 7)), (Some(7), None));
    assert_eq!(read(&harness, 7, b"", 9).0.len(), 2);
    // A revision with more changes than the list holds is never available.
    let keys = [&b"1"[..], b"2", b"3", b"4", b"5"];
    let then = keys.map(put).to_vec();
    run(&mut harness, Op::Transaction(Transaction { then, ..Transaction::default() }));
    assert_eq!((oldest(&harness, 9), read(&harness, 10, b"", 9)), (Some(10), (vec![], 10)));

    let mut harness =
        Harness::new(Shards::builder().limit(|limits| limits.changes_bytes_max = 1000));
    run(&mut harness, Op::put(b"k", &[0; 300]));
    run(&mut harness, Op::put(b"k", &[0; 300]));
    assert_eq!(oldest(&harness, 1), None);
    run(&mut harness, Op::put(b"k", &[0; 300]));
    assert_eq!((oldest(&harness, 1), oldest(&harness, 2)), (Some(2), None));
    run(&mut harness, Op::put(b"k", &[0; 2000]));
    assert_eq!((oldest(&harness, 4), read(&harness, 5, b"", 9)), (Some(5), (vec![], 5)));
}
