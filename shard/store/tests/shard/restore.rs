//! Checkpoint contents, and validation on restore.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_replicator::{Bytes, CheckpointReader, RestoreError, StateMachine};
use quorate_shard::Shards;
use quorate_shard::kv::{Changes, Op, Reply, Scan};

use crate::support::{Harness, shard};

fn small() -> Harness {
    let mut harness = Harness::new(Shards::builder());
    let put = |key, ttl_ms| Op::Put { key, value: b"value", ttl_ms, condition: None };
    harness.op(&shard("acme/orders"), put(&b"a"[..], None).encode());
    harness.op(&shard("acme/orders"), put(b"b", Some(100)).encode());
    harness.op(&shard("acme/users"), put(b"c", None).encode());
    harness.checkpoint();
    harness
}

#[test]
fn existing_handle_reads_the_restored_state() {
    let mut harness = small();
    let shards = harness.shards.clone();
    let mut other = Harness::new(Shards::builder());
    other.op(&shard("acme/other"), Op::put(b"x", b"y").encode());
    other.checkpoint();
    harness.machine.restore(&mut other.store.reader()).unwrap();
    // A handle obtained before the restore reads the new state.
    assert_eq!(shards.namespaces("acme", None, 10), [shard("acme/other")]);
    assert_eq!(shards.kv().revision(&shard("acme/orders")).unwrap(), 0);
    assert_eq!(shards.state_bytes(), other.shards.state_bytes());
    let reply = harness.op(&shard("acme/other"), Op::put(b"x", b"z").encode());
    assert_eq!(Reply::decode(&reply).unwrap(), Reply::Put { revision: 2, created: 1 });
}

#[test]
fn corrupt_checkpoint_is_refused_and_changes_nothing() {
    let good = small();
    let find = |part: &[u8]| -> Bytes {
        let mut keys = good.store.0.keys();
        keys.find(|key| key.windows(part.len()).any(|window| window == part)).unwrap().clone()
    };
    let head = find(b"orders\0\0");
    let row = find(b"orders\0\x01a");
    let change = find(b"orders\0\xff");
    type Corruption<'a> = Box<dyn Fn(&mut Harness) + 'a>;
    let cut = |key: &Bytes| -> Corruption<'_> {
        let key = key.clone();
        Box::new(move |harness| {
            let value = harness.store.0.get_mut(&key).unwrap();
            *value = value.slice(..value.len() - 1);
        })
    };
    let empty = |key: &Bytes| -> Corruption<'_> {
        let key = key.clone();
        Box::new(move |harness| drop(harness.store.0.insert(key.clone(), Bytes::new())))
    };
    let without = |key: &Bytes| -> Corruption<'_> {
        let key = key.clone();
        Box::new(move |harness| drop(harness.store.0.remove(&key)))
    };
    let format = Bytes::from_static(&[0]);
    let corruptions: Vec<(&str, Corruption<'_>)> = vec![
        ("format", without(&format)),
        ("format", cut(&format)),
        (
            "newer",
            Box::new(|harness| {
                drop(harness.store.0.insert(Bytes::from_static(&[0]), vec![2, 0, 0, 0].into()))
            }),
        ),
        ("head of shard acme/orders", without(&head)),
        ("head of shard acme/orders", cut(&head)),
        ("head of shard acme/orders", empty(&head)),
        ("row of shard acme/orders", empty(&row)),
        ("row count of shard acme/orders", cut(&row)),
        ("row count of shard acme/orders", without(&row)),
        ("change list of shard acme/orders", without(&change)),
        ("change of shard acme/orders", empty(&change)),
        ("row count of shard acme/orders", cut(&change)),
        (
            "not a shard key",
            Box::new(|harness| drop(harness.store.0.insert("stray".into(), Bytes::new()))),
        ),
        (
            "table 9, which belongs to no extension",
            Box::new(|harness| {
                let key = Bytes::from_static(b"\x01acme\0orders\0\x09key");
                drop(harness.store.0.insert(key, vec![0; 30].into()));
            }),
        ),
    ];
    for (expected, corrupt) in corruptions {
        let mut harness = small();
        corrupt(&mut harness);
        let state = (harness.shards.state_bytes(), harness.machine.next_deadline());
        let error = harness.machine.restore(&mut harness.store.reader()).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected:?} is not in {error:?}");
        assert_eq!((harness.shards.state_bytes(), harness.machine.next_deadline()), state);
        assert_eq!(harness.shards.kv().revision(&shard("acme/orders")).unwrap(), 2);
    }
}

#[test]
fn checkpoint_with_pairs_out_of_order_is_refused() {
    struct Listed(std::vec::IntoIter<(Bytes, Bytes)>);
    impl CheckpointReader for Listed {
        fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
            Ok(self.0.next())
        }
    }
    let mut harness = small();
    let pairs: Vec<_> = harness.store.0.clone().into_iter().collect();
    // The format, the first shard with a head, two rows and two changes, and the second shard.
    let orders: [&[usize]; 4] = [
        &[0, 1, 3, 2, 4, 5],
        &[0, 1, 2, 4, 3, 5],
        &[0, 1, 2, 3, 4, 5, 1, 2, 3, 4, 5],
        &[0, 6, 7, 8, 1, 2, 3, 4, 5],
    ];
    for order in orders {
        let listed: Vec<_> = order.iter().map(|index| pairs[*index].clone()).collect();
        let error = harness.machine.restore(&mut Listed(listed.into_iter())).unwrap_err();
        assert!(error.to_string().contains("acme/orders is corrupt"), "{order:?}: {error}");
    }
}

#[test]
fn restored_change_shares_its_memory_with_the_current_row() {
    let kv = small().restored(Shards::builder()).shards.kv();
    let row = kv.get(&shard("acme/users"), b"c").unwrap().entry.unwrap();
    let Ok(Changes::Changes { changes, .. }) = kv.changes(&shard("acme/users"), 1, b"", 1) else {
        panic!("the change list is restored");
    };
    assert_eq!(changes[0].entry.as_ref().unwrap().value.as_ptr(), row.value.as_ptr());
}

#[test]
fn a_checkpoint_without_changes_holds_no_rows() {
    let mut harness = small();
    let pairs: Vec<_> = harness.machine.begin_checkpoint().collect();
    // Only the format version and the state limit.
    assert_eq!(pairs.len(), 2, "{pairs:?}");
    // Two puts of one key add one row, two changes and one head, regardless of other state.
    harness.op(&shard("acme/orders"), Op::put(b"a", b"new").encode());
    harness.op(&shard("acme/orders"), Op::put(b"a", b"newer").encode());
    let pairs: Vec<_> = harness.machine.begin_checkpoint().collect();
    assert_eq!(pairs.len(), 2 + 1 + 2 + 1, "{pairs:?}");
}

#[test]
fn checkpoint_pairs_are_unaffected_by_later_writes() {
    let mut harness = small();
    harness.op(&shard("acme/orders"), Op::put(b"a", b"at the checkpoint").encode());
    let pairs = harness.machine.begin_checkpoint();
    harness.op(&shard("acme/orders"), Op::put(b"a", b"later").encode());
    harness.op(&shard("acme/orders"), Op::delete(b"b").encode());
    harness.store.merge(pairs);
    let restored = harness.restored(Shards::builder());
    let got = restored.shards.kv().get(&shard("acme/orders"), b"a").unwrap();
    assert_eq!(got.revision, 3);
    assert_eq!(got.entry.unwrap().value, "at the checkpoint");
    assert!(restored.machine.next_deadline().is_some());
}

#[test]
fn readers_see_the_old_state_or_the_new_one_while_states_are_installed() {
    const KEYS: usize = 200;
    const NAMESPACES: [&str; 3] = ["acme/a", "acme/b", "acme/c"];
    // Build two states of the same namespaces. Within a state all keys have the same value, and the
    // revision identifies the state.
    let state = |value: &[u8], rounds: u64| {
        let mut harness = Harness::new(Shards::builder());
        for _ in 0..rounds {
            for (name, key) in
                NAMESPACES.iter().flat_map(|name| (0..KEYS).map(move |key| (name, key)))
            {
                harness.op(&shard(name), Op::put(format!("{key:04}").as_bytes(), value).encode());
            }
        }
        harness.checkpoint();
        harness
    };
    let states = [state(b"old", 1), state(b"new", 2)];
    let mut harness = states[0].restored(Shards::builder());
    let shards = harness.shards.clone();
    let done = AtomicBool::new(false);
    let read = || {
        while !done.load(Ordering::Acquire) {
            for name in NAMESPACES {
                let page = shards.kv().scan(&shard(name), &Scan::all()).unwrap();
                assert_eq!(page.entries.len(), KEYS, "a partial state is visible");
                let value = match page.revision / KEYS as u64 {
                    1 => "old",
                    2 => "new",
                    _ => panic!("revision {} is of neither state", page.revision),
                };
                assert!(page.entries.iter().all(|entry| entry.value == value), "a mixed state");
            }
            assert_eq!(shards.namespaces("acme", None, 10).len(), NAMESPACES.len());
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(read);
        }
        let install = |round: usize| harness.machine.restore(&mut states[round % 2].store.reader());
        let installed = (1..=100).try_for_each(install);
        done.store(true, Ordering::Release);
        installed.unwrap();
    });
}
