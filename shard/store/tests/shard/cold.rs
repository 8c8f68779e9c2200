//! Namespaces that rest in a scratch file.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use proptest::prelude::*;
use quorate_replicator::{Frame, FrameId, LogTime, ReadError, SessionId, ShardKey, StateMachine};
use quorate_shard::kv::{Op, Scan, Transaction, TransactionOp};
use quorate_shard::limits::PAGE_LOADED_BYTES_MAX;
use quorate_shard::{ColdFile, ColdLimits, Rules, ShardView, Shards, ShardsBuilder};

use crate::model::{self, Step};
use crate::support::{Harness, Written, cases, shard};

type Hook = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// A file in memory that a test can corrupt and intercept.
#[derive(Clone, Default)]
pub(crate) struct File {
    bytes: Arc<Mutex<Vec<u8>>>,
    before_next_write: Arc<Mutex<Option<Hook>>>,
}

impl File {
    fn before_next_write(&self, hook: impl FnOnce() -> io::Result<()> + Send + 'static) {
        *self.before_next_write.lock().unwrap() = Some(Box::new(hook));
    }

    fn corrupt(&self) {
        *self.bytes.lock().unwrap().last_mut().unwrap() ^= 1;
    }
}

impl ColdFile for File {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let hook = self.before_next_write.lock().unwrap().take();
        hook.map_or(Ok(()), |hook| hook())?;
        self.bytes.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.bytes.read_at(offset, bytes)
    }
}

impl fmt::Debug for File {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("File")
    }
}

fn limits(memory_bytes: u64, namespace_bytes_max: u64) -> ColdLimits {
    let mut limits = ColdLimits::default();
    (limits.memory_bytes, limits.namespace_bytes_max) = (memory_bytes, namespace_bytes_max);
    limits
}

fn builder(file: &File) -> ShardsBuilder {
    Shards::builder().cold(file.clone(), ColdLimits::default())
}

fn name(number: usize) -> ShardKey {
    shard(&format!("acme/{number:02}"))
}

/// Returns a machine with a checkpoint of `count` namespaces, each with one key.
fn filled(builder: ShardsBuilder, count: usize, value: &[u8]) -> Harness {
    let mut harness = Harness::new(builder);
    for number in 0..count {
        harness.op(&name(number), Op::put(b"key", value).encode());
    }
    harness.checkpoint();
    harness
}

fn value(shards: &Shards, number: usize) -> Vec<u8> {
    shards.kv().get(&name(number), b"key").unwrap().entry.unwrap().value.to_vec()
}

/// Cools, and returns the number of cold namespaces.
fn cool(shards: &Shards, idle_intervals: u32) -> u64 {
    shards.cool(idle_intervals).unwrap();
    shards.cold_status().namespaces
}

/// Returns everything that readers can learn about a namespace.
fn observe(harness: &Harness, name: &ShardKey) -> impl PartialEq + fmt::Debug + use<> {
    let kv = harness.shards.kv();
    let revisions = 0..=kv.namespace(name).unwrap().map_or(0, |it| it.revision);
    let scanned = kv.scan_org(name.org(), &Scan::all());
    let past = |revision| (kv.changes(name, revision, b"", 3), kv.get_at(name, b"a", revision));
    (scanned, kv.scan(name, &Scan::all()), revisions.map(past).collect::<Vec<_>>())
}

proptest! {
    #![proptest_config(cases(300))]

    /// The model's limits are small, so operations are refused and change lists are evicted.
    #[test]
    fn cooling_changes_nothing_that_can_be_observed(
        steps in model::steps(),
        chances in prop::collection::vec((any::<bool>(), 0..3_u32, 0..9_usize), 40),
        memory_bytes in prop::sample::select(vec![0, 3000, 1 << 20]),
        namespace_bytes_max in prop::sample::select(vec![2000, 1 << 20]),
        history_bytes in prop::sample::select(vec![0, 2000]),
    ) {
        let names = ["acme/a", "acme/b", "other/a"].map(shard);
        let builder = || model::builder().history_bytes(history_bytes);
        let limits = limits(memory_bytes, namespace_bytes_max);
        let mut warm = Harness::new(builder());
        let mut cold = Harness::new(builder().cold(File::default(), limits));
        for (step, (checkpoints, idle_intervals, read)) in steps.into_iter().zip(chances) {
            if let Step::Batch { ms, ops } = &step {
                let ops = ops.iter().map(|(name, op)| (names[*name].clone(), op.encode()));
                let written = Written { log_time: warm.log_time.plus_ms(*ms), ops: ops.collect() };
                prop_assert_eq!(warm.apply(&written), cold.apply(&written));
                prop_assert_eq!(warm.changes(), cold.changes());
            }
            for harness in [&mut warm, &mut cold] {
                if checkpoints || !matches!(step, Step::Batch { .. }) {
                    harness.checkpoint();
                }
                if matches!(step, Step::Restart) {
                    harness.machine.restore(&mut harness.store.reader()).unwrap();
                }
            }
            prop_assert_eq!(&warm.store, &cold.store);
            cold.shards.cool(idle_intervals).unwrap();
            let summary = |it: &Harness| {
                let listed = it.shards.kv().namespaces("acme", None, 9);
                (listed, it.shards.state_bytes(), it.machine.next_deadline())
            };
            prop_assert_eq!(summary(&warm), summary(&cold));
            if let Some(name) = names.get(read) {
                prop_assert_eq!(observe(&warm, name), observe(&cold, name));
            }
        }
        for name in &names {
            prop_assert_eq!(observe(&warm, name), observe(&cold, name));
        }
    }
}

#[test]
fn idle_namespace_moves_to_disk_and_its_first_use_loads_it() {
    let harness = filled(builder(&File::default()), 2, b"1");
    let shards = &harness.shards;
    for cold in [0, 0, 1, 1] {
        assert_eq!(value(shards, 0), b"1");
        assert_eq!(cool(shards, 2), cold);
    }
    assert_eq!([value(shards, 1), value(shards, 1)], [b"1"; 2]);
    assert_eq!((shards.cold_status().namespaces, shards.cold_status().loads), (0, 1));
}

#[test]
fn written_namespace_stays_in_memory_until_the_next_checkpoint() {
    let builder = builder(&File::default()).limit(|limits| limits.state_bytes_max = 5000);
    let mut harness = filled(builder, 2, b"1");
    harness.op(&name(0), Op::put(b"key", b"2").encode());
    // A refused transaction also leaves entries in the journal.
    let put = |value| TransactionOp::Put { key: b"key", value, ttl_ms: None };
    let then = vec![put(b"2"), put(&[0; 5000])];
    harness.op(&name(1), Op::Transaction(Transaction { then, ..Transaction::default() }).encode());
    assert_eq!((value(&harness.shards, 1), cool(&harness.shards, 0)), (b"1".into(), 0));
    harness.checkpoint();
    assert_eq!(cool(&harness.shards, 0), 2);
}

#[test]
fn memory_limit_moves_the_least_recently_used_and_bounds_reads() {
    let each = filled(Shards::builder(), 1, b"1").shards.state_bytes();
    let builder = Shards::builder().cold(File::default(), limits(8 * each, each));
    let mut harness = filled(builder, 7, b"1");
    let shards = harness.shards.clone();
    assert_eq!(cool(&shards, u32::MAX), 0);
    for number in 7..14 {
        harness.op(&name(number), Op::put(b"key", b"1").encode());
    }
    harness.checkpoint();
    assert_eq!(cool(&shards, u32::MAX), 7);
    (7..14).for_each(|number| drop(value(&shards, number)));
    assert_eq!(shards.cold_status().loads, 0);
    // There is room for one more. The others are read without being kept.
    (0..7).for_each(|number| assert_eq!(value(&shards, number), b"1"));
    assert_eq!(shards.cold_status().namespaces, 6);
}

#[test]
fn restore_keeps_only_large_namespaces_in_memory_and_reuses_the_file() {
    let builder = Shards::builder().cold(File::default(), limits(1 << 20, 2000));
    let mut harness = filled(builder, 5, b"1");
    harness.op(&name(0), Op::put(b"large", &[0; 2000]).encode());
    harness.checkpoint();
    let mut restore = || {
        harness.machine.restore(&mut harness.store.reader()).unwrap();
        let status = harness.shards.cold_status();
        assert_eq!((status.namespaces, cool(&harness.shards, 0)), (4, 4));
        status.file_bytes
    };
    // The old state is freed only after the new one is complete.
    let once = restore();
    assert_eq!([restore(), restore(), restore()], [2 * once; 3]);
}

#[test]
fn listings_and_eviction_load_nothing() {
    let builder = builder(&File::default()).limit(|limits| limits.state_bytes_max = 10_000);
    let mut harness = filled(builder, 4, &[7; 300]);
    assert_eq!(cool(&harness.shards, 0), 4);
    let kv = harness.shards.kv();
    let before = kv.namespace(&name(0)).unwrap().unwrap();
    harness.op(&name(4), Op::put(b"key", &[7; 2500]).encode());
    let after = kv.namespaces("acme", None, 9).unwrap().namespaces.remove(0);
    assert!(after.state_bytes < before.state_bytes, "its change was evicted");
    assert_eq!((after.keys, harness.shards.cold_status().loads), (Some(1), 0));
    assert_eq!(harness.shards.read(&name(0), |view| view.changes_oldest()), Ok(Some(2)));
}

#[test]
fn organisation_scan_keeps_nothing_and_loads_a_bounded_amount_per_page() {
    for (count, bytes) in [(20, 1), (20, 1 << 20)] {
        let harness = filled(builder(&File::default()), count, &vec![7; bytes]);
        assert_eq!((cool(&harness.shards, 0), PAGE_LOADED_BYTES_MAX), (count as u64, 16 << 20));
        let (kv, scan) = (harness.shards.kv(), Scan::prefix(b"missing"));
        let next = kv.scan_org("acme", &scan).unwrap().next.expect("the page ends early");
        assert_eq!(harness.shards.cold_status().loads, 16);
        assert_eq!(kv.scan_org("acme", &scan.after(next)).unwrap().next, None);
        assert_eq!(harness.shards.cold_status().namespaces, count as u64);
    }
}

#[test]
fn mass_expiry_gets_a_thread_of_its_own_only_if_namespaces_may_be_cold() {
    for (builder, may_be_cold) in [(builder(&File::default()), true), (Shards::builder(), false)] {
        let mut harness = Harness::new(builder);
        for number in 0..100 {
            let put = Op::Put { key: b"key", value: b"", ttl_ms: Some(60_000), condition: None };
            harness.op(&name(number), put.encode());
        }
        let machine = &harness.machine;
        let is_slow = |at| machine.has_slow_batches() && machine.reserve(&[], at).is_some();
        assert!(!is_slow(LogTime::ZERO));
        assert_eq!(is_slow(machine.next_deadline().unwrap()), may_be_cold);
    }
}

#[test]
fn write_during_the_move_keeps_the_namespace_in_memory() {
    let file = File::default();
    let mut harness = filled(builder(&file), 1, b"old");
    let shards = harness.shards.clone();
    file.before_next_write(move || {
        harness.op(&name(0), Op::put(b"key", b"new").encode());
        Ok(())
    });
    assert_eq!((cool(&shards, 0), value(&shards, 0)), (0, b"new".into()));
}

#[test]
fn full_disk_only_keeps_namespaces_in_memory() {
    let file = File::default();
    let harness = filled(builder(&file), 3, b"1");
    let fill_disk = || file.before_next_write(|| Err(io::ErrorKind::StorageFull.into()));
    fill_disk();
    assert_eq!(harness.shards.cool(0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!((harness.shards.cold_status().failed_writes, cool(&harness.shards, 0)), (1, 3));

    drop(harness.machine);
    let mut restored = Harness::new(builder(&file));
    fill_disk();
    restored.machine.restore(&mut harness.store.reader()).unwrap();
    assert_eq!((restored.shards.cold_status().namespaces, cool(&restored.shards, 0)), (2, 3));
}

#[test]
fn corrupt_record_stops_the_machine_and_is_never_answered() {
    #[derive(Debug)]
    struct AllowAll;
    impl Rules for AllowAll {
        fn check(&self, _: &Frame, _: ShardView<'_>) -> Result<(), String> {
            Ok(())
        }
    }
    let uses: [fn(&mut Harness); 3] = [
        |harness| drop(harness.op(&name(0), Op::delete(b"key").encode())),
        |harness| {
            let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
            drop(harness.machine.validate(&Frame::new(id, name(0), Op::delete(b"key").encode())));
        },
        |harness| {
            let read = harness.shards.kv().get(&name(0), b"key");
            assert!(matches!(read, Err(ReadError::Faulted { .. })));
            harness.pass(1);
        },
    ];
    for use_namespace in uses {
        let file = File::default();
        let mut harness = filled(builder(&file).rules(1, AllowAll), 1, b"1");
        assert_eq!(cool(&harness.shards, 0), 1);
        file.corrupt();
        let panic = catch_unwind(AssertUnwindSafe(|| use_namespace(&mut harness))).unwrap_err();
        let message = panic.downcast_ref::<String>().unwrap();
        assert!(message.contains("acme/00 cannot be loaded: its checksum"), "{message}");
    }
}

#[test]
fn fork_reaches_cold_namespaces_without_loading_them() {
    let file = File::default();
    let mut warm = filled(Shards::builder(), 3, b"value");
    let mut cold = warm.restored(builder(&file));
    let before = cold.shards.cold_status();
    for harness in [&mut warm, &mut cold] {
        harness.fork(1_800_000_000);
    }
    assert_eq!(cold.shards.cold_status(), before);
    let put = |harness: &mut Harness| {
        let reply = harness.op(&name(1), Op::put(b"key", b"new").encode());
        harness.checkpoint();
        (reply, harness.store.clone())
    };
    assert_eq!(put(&mut cold), put(&mut warm));
    assert_eq!(cold.shards.kv().revision(&name(2)), Ok(1_800_000_000_000_000));
}
