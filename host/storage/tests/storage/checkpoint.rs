//! Checkpoints on each disk, through crashes, and from one store to another.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::GroupId;
use quorate_storage::{
    CheckpointError, CheckpointMeta, CheckpointMode, CheckpointStore, CheckpointWrite, Disk, Fault,
    Keep, MemoryDisk, OpenMode, PairReader, Pin, RealDisk, SimDisk, Staged, Summary,
};

const CACHE_BYTES: usize = 1 << 20;

fn meta(index: u64) -> CheckpointMeta {
    CheckpointMeta {
        index,
        position: Bytes::from(format!("position {index}")),
        own: Bytes::from(format!("own {index}")),
        mark: Bytes::from(format!("mark {index}")),
        state: [index as u8; 32],
        log_watermark: 3 * index,
    }
}

fn open(disk: &Arc<dyn Disk>) -> Result<CheckpointStore, CheckpointError> {
    CheckpointStore::open(Arc::clone(disk), GroupId::new(0), CheckpointMode::Create, CACHE_BYTES)
}

fn sim(disk: &SimDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

/// Verifies the file without writing to it, as `quorate verify` does.
fn verify(disk: &SimDisk) -> Result<Summary, CheckpointError> {
    CheckpointStore::open(sim(disk), GroupId::new(0), CheckpointMode::ReadOnly, CACHE_BYTES)?
        .verify()
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("key {number:06}"))
}

/// Returns the changes at `index`: three new keys, one deletion, and one key written twice.
fn changes(index: u64) -> Vec<(Bytes, Option<Bytes>)> {
    let value = |text: &str| Some(Bytes::from(format!("{text} {index}")));
    let mut changes: Vec<_> =
        (0..3).map(|more| (key(10 * index + more), value("new"))).rev().collect();
    changes.push((key(0), value("first")));
    changes.push((key(0), value("second")));
    changes.push((key(10 * index.saturating_sub(1) + 1), None));
    changes
}

fn write(index: u64) -> CheckpointWrite {
    let host_pairs = vec![(Bytes::from("session"), Some(Bytes::from(index.to_string())))];
    CheckpointWrite { meta: meta(index), machine_pairs: changes(index), host_pairs }
}

fn model(index: u64) -> BTreeMap<Bytes, Bytes> {
    let mut pairs = BTreeMap::new();
    for (key, value) in (1..=index).flat_map(changes) {
        match value {
            Some(value) => pairs.insert(key, value),
            None => pairs.remove(&key),
        };
    }
    pairs
}

fn machine(pin: &Pin) -> BTreeMap<Bytes, Bytes> {
    let mut pairs = BTreeMap::new();
    let mut last: Option<Bytes> = None;
    loop {
        let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let page = pin.read_machine(from, 7, 1 << 20).unwrap();
        let Some((key, _)) = page.last() else { return pairs };
        last = Some(key.clone());
        pairs.extend(page);
    }
}

fn check(store: &mut CheckpointStore, index: u64) {
    assert_eq!(store.latest(), (index > 0).then(|| meta(index)));
    if let Some(pin) = store.pin().unwrap() {
        assert_eq!(pin.meta().index, index);
        assert_eq!(machine(&pin), model(index));
        let host = pin.read_host(Bound::Unbounded, 10, 100).unwrap();
        assert_eq!(host, [(Bytes::from("session"), Bytes::from(index.to_string()))]);
    }
    store.verify().unwrap();
}

#[test]
fn checkpoints_survive_reopening_on_each_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disks: [Arc<dyn Disk>; 3] = [
        Arc::new(MemoryDisk::new()),
        Arc::new(SimDisk::new(1)),
        Arc::new(RealDisk::new(dir.path())),
    ];
    for disk in disks {
        let mut store = open(&disk).unwrap();
        check(&mut store, 0);
        for index in 1..=5 {
            store.write(write(index)).unwrap();
            check(&mut store, index);
        }
        assert!(matches!(
            store.write(write(4)),
            Err(CheckpointError::Older { index: 4, newest: 5 })
        ));
        drop(store);
        check(&mut open(&disk).unwrap(), 5);
        let read_only = CheckpointStore::open(
            Arc::clone(&disk),
            GroupId::new(0),
            CheckpointMode::ReadOnly,
            CACHE_BYTES,
        );
        check(&mut read_only.unwrap(), 5);
    }
}

/// The table spans several chunks, and is large enough to be hashed by a second thread.
#[test]
fn reader_returns_a_large_table_in_order_and_detects_a_bit_flip() {
    const PAIRS: u64 = 25_000;
    let value = |number: u64| Bytes::from(format!("value {number:030}"));
    let disk = SimDisk::new(1);
    let machine_pairs = (0..PAIRS).map(|number| (key(number), Some(value(number)))).collect();
    let write = CheckpointWrite { meta: meta(1), machine_pairs, host_pairs: Vec::new() };
    open(&sim(&disk)).unwrap().write(write).unwrap();
    let read = || {
        // Opening for writing would already find the flipped bit.
        let mode = CheckpointMode::ReadOnly;
        let store = CheckpointStore::open(sim(&disk), GroupId::new(0), mode, CACHE_BYTES).unwrap();
        let mut reader = PairReader::machine(&store.pin().unwrap().unwrap());
        for number in 0..PAIRS {
            assert_eq!(reader.next_pair().unwrap().unwrap().0, key(number));
        }
        assert_eq!(reader.next_pair().unwrap(), None);
        reader.is_intact()
    };
    assert!(read());

    let (path, flipped) = ("checkpoint/g0.redb", value(PAIRS / 2));
    let file = &disk.files()[path];
    for (at, _) in file.windows(flipped.len()).enumerate().filter(|(_, bytes)| **bytes == flipped) {
        disk.flip_bits(path, at as u64, 1);
    }
    assert!(!read());
}

const FILE: &str = "checkpoint/g0.redb";

/// Returns a disk with a closed file at index 2, and the offsets of the sectors that hold data.
fn closed_file() -> (SimDisk, Vec<u64>) {
    let disk = SimDisk::new(1);
    let store = open(&sim(&disk)).unwrap();
    (1..=2).for_each(|index| store.write(write(index)).unwrap());
    drop(store);
    let file = &disk.files()[FILE];
    // Skip redb's header: its corruption can select the previous commit, as a crash does.
    let sectors = (0..).step_by(512).zip(file.chunks(512)).skip(8);
    let used = sectors.filter(|(_, sector)| sector.iter().any(|byte| *byte != 0));
    (disk, used.map(|(offset, _)| offset).collect())
}

/// Returns whether a damaged [`closed_file`] is refused. Otherwise it must be fully usable: a store
/// that opens but cannot write makes its node stop after every restart.
///
/// A refusal must blame the file. After an I/O error, the operator would check the disk and retry.
fn is_refused(disk: &SimDisk, damage: &str) -> bool {
    let is_damaged = |error: CheckpointError| {
        assert!(matches!(error, CheckpointError::Damaged { .. }), "{damage}: {error}");
        true
    };
    let fails_to_verify = verify(disk).is_err_and(is_damaged);
    match open(&sim(disk)) {
        Err(error) => {
            assert!(fails_to_verify, "{damage}: `verify` misses it: {error}");
            is_damaged(error)
        }
        Ok(mut store) => {
            store.write(write(3)).unwrap_or_else(|error| panic!("{damage}: {error}"));
            check(&mut store, 3);
            false
        }
    }
}

#[test]
fn file_with_a_corrupt_sector_is_refused_or_fully_usable() {
    let (disk, sectors) = closed_file();
    let refused = sectors.into_iter().filter(|&at| {
        let disk = disk.fork(Keep::All);
        disk.zero(FILE, at..at + 512);
        is_refused(&disk, &format!("zeros at byte {at}"))
    });
    assert!(refused.count() > 0);
}

#[test]
fn file_with_a_flipped_bit_is_refused_or_fully_usable() {
    let (disk, sectors) = closed_file();
    let file = &disk.files()[FILE];
    let position = meta(2).position;
    let has_meta = |at: &u64| {
        file[*at as usize..][..512].windows(position.len()).any(|bytes| *bytes == position)
    };
    // Corrupt metadata can look like a later format, or like a file without a checkpoint.
    let metadata = sectors.iter().copied().filter(has_meta).flat_map(|at| at..at + 64);
    let sample = sectors.iter().flat_map(|&at| at..at + 512).step_by(251);
    let refused = metadata.chain(sample).filter(|&at| {
        let disk = disk.fork(Keep::All);
        disk.flip_bits(FILE, at, 0x10);
        is_refused(&disk, &format!("a flip at byte {at}"))
    });
    assert!(refused.count() > 0);
}

/// A commit that reads such a page can abort the process, or store it under a valid checksum.
#[test]
fn page_that_changes_under_an_open_store_never_enters_a_commit() {
    let base = SimDisk::new(1);
    let store = open(&sim(&base)).unwrap();
    (1..100).for_each(|index| store.write(write(index)).unwrap());
    drop(store);
    let refused = (0..300).filter(|seed| {
        println!("seed {seed}");
        let (mut rng, disk) = (fastrand::Rng::with_seed(*seed), base.fork(Keep::All));
        let uncached = |mode| CheckpointStore::open(sim(&disk), GroupId::new(0), mode, 0);
        let store = uncached(CheckpointMode::Create).unwrap();
        store.write(write(100)).unwrap();
        let file = &disk.files()[FILE];
        let pages = Vec::from_iter((0..file.len()).step_by(4096).filter(|at| file[*at] != 0));
        let at = rng.choice(pages).unwrap() + rng.usize(..16);
        disk.flip_bits(FILE, at as u64, 1 << rng.u8(..7));
        drop(uncached(CheckpointMode::ReadOnly));
        let Err(error) = store.write(write(101)) else { return false };
        assert!(error.to_string().contains("has changed on the disk"), "{error}");
        store.damage().is_some()
    });
    assert!(refused.count() > 0);
}

/// redb writes valid checksums, so only the digests can reveal this change.
#[test]
fn verify_detects_a_changed_pair_in_valid_pages() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("copy");
    let (disk, _) = closed_file();
    std::fs::write(&path, &disk.files()[FILE]).unwrap();
    let database = redb::Database::open(&path).unwrap();
    let transaction = database.begin_write().unwrap();
    let table = redb::TableDefinition::<&[u8], &[u8]>::new("machine");
    transaction.open_table(table).unwrap().insert(&*key(0), &b"changed"[..]).unwrap();
    transaction.commit().unwrap();
    drop(database);

    let file = disk.open(FILE, OpenMode::Write).unwrap();
    file.set_len(0).unwrap();
    file.write_at(0, &std::fs::read(&path).unwrap()).unwrap();
    let error = verify(&disk).unwrap_err();
    assert!(
        error.to_string().contains("is corrupt: its pairs do not match its digests"),
        "{error}"
    );
}

#[test]
fn truncated_file_is_refused() {
    let (disk, sectors) = closed_file();
    for len in [0, 1, 100, 4096].into_iter().chain(sectors) {
        let disk = disk.fork(Keep::All);
        disk.open(FILE, OpenMode::Write).unwrap().set_len(len).unwrap();
        assert!(is_refused(&disk, &format!("{len} bytes left")), "{len} bytes left");
    }
}

#[test]
fn pin_is_unaffected_by_later_writes() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut store = open(&disk).unwrap();
    store.write(write(1)).unwrap();
    let pin = store.pin().unwrap().unwrap();
    let clone = pin.clone();
    store.write(write(2)).unwrap();
    let reader = std::thread::spawn(move || machine(&clone));
    assert_eq!(reader.join().unwrap(), model(1));
    assert_eq!(pin.meta(), &meta(1));
    assert!(matches!(store.verify(), Err(CheckpointError::Pinned)));
    drop(pin);
    check(&mut store, 2);
}

/// Sends the newest checkpoint of one store to another, in small pieces.
fn copy(from: &CheckpointStore, to: &CheckpointStore) -> Result<Staged, CheckpointError> {
    let pin = from.pin().unwrap().expect("there is something to send");
    let mut stage = to.stage()?;
    for (key, value) in machine(&pin) {
        stage.put(vec![(key, Some(value))], Vec::new())?;
    }
    let host = pin.read_host(Bound::Unbounded, 100, 1 << 20).unwrap();
    stage.put(Vec::new(), host.into_iter().map(|(key, value)| (key, Some(value))).collect())?;
    stage.finish(pin.meta().clone(), pin.summary())
}

fn source() -> CheckpointStore {
    let store = open(&(Arc::new(MemoryDisk::new()) as Arc<dyn Disk>)).unwrap();
    (1..=4).for_each(|index| store.write(write(index)).unwrap());
    store
}

#[test]
fn a_snapshot_is_staged_and_installed() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut store = open(&disk).unwrap();
    store.write(write(1)).unwrap();
    let before = store.pin().unwrap().unwrap();
    let staged = copy(&source(), &store).unwrap();
    assert_eq!(store.latest(), Some(meta(1)), "inactive until installed");
    store.install(staged).unwrap();
    assert_eq!(machine(&before), model(1), "what was pinned stays");
    drop(before);
    check(&mut store, 4);
    store.write(write(5)).unwrap();
    check(&mut store, 5);
    drop(store);
    check(&mut open(&disk).unwrap(), 5);
}

#[test]
fn seal_covers_exactly_the_replicated_state() {
    let seal = |changed: &dyn Fn(&mut CheckpointWrite)| {
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
        let mut written = write(1);
        changed(&mut written);
        let store = open(&disk).unwrap();
        store.write(written).unwrap();
        store.pin().unwrap().unwrap().seal().unwrap()
    };
    let same = seal(&|_| {});
    // The seal ignores local metadata, the write history, and the engine's mark, whose certificate
    // may have different signatures on each node.
    assert_eq!(seal(&|it| it.meta.own = Bytes::from_static(b"other")), same);
    assert_eq!(seal(&|it| it.meta.mark = Bytes::from_static(b"other")), same);
    assert_eq!(seal(&|it| it.meta.log_watermark = 7), same);
    assert_eq!(seal(&|it| it.machine_pairs.push((key(999), None))), same);
    let value = || Some(Bytes::from_static(b"x"));
    let others: [&dyn Fn(&mut CheckpointWrite); 7] = [
        &|it| it.meta.index = 2,
        &|it| it.meta.position = Bytes::from_static(b"other"),
        &|it| it.meta.state = [7; 32],
        &|it| it.machine_pairs.push((key(999), value())),
        &|it| it.host_pairs.push((key(999), value())),
        &|it| it.host_pairs.clear(),
        &|it| it.machine_pairs.push((key(10), value())),
    ];
    let mut seals: Vec<_> = others.iter().map(|changed| seal(changed)).collect();
    seals.push(same);
    seals.sort_unstable();
    seals.dedup();
    assert_eq!(seals.len(), 8);
    // The receiver computes the same seal from its stored pairs.
    let (from, to) = (source(), open(&(Arc::new(MemoryDisk::new()) as Arc<dyn Disk>)).unwrap());
    let staged = copy(&from, &to).unwrap();
    assert_eq!(staged.seal().unwrap(), from.pin().unwrap().unwrap().seal().unwrap());
}

#[test]
fn must_12_altered_snapshot_is_refused() {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let mut store = open(&disk).unwrap();
    store.write(write(1)).unwrap();
    let source = source();
    let pin = source.pin().unwrap().unwrap();
    let all: Vec<_> = machine(&pin).into_iter().map(|(key, value)| (key, Some(value))).collect();
    let host = vec![(Bytes::from("session"), Some(Bytes::from("4")))];
    for damaged in 0..all.len() {
        for change in 0..2 {
            let mut pairs = all.clone();
            if change == 0 {
                pairs.remove(damaged);
            } else {
                pairs[damaged].1 = Some(Bytes::from("flipped"));
            }
            let mut stage = store.stage().unwrap();
            stage.put(pairs, host.clone()).unwrap();
            let finished = stage.finish(pin.meta().clone(), pin.summary());
            assert!(matches!(finished, Err(CheckpointError::Mismatch { .. })));
        }
    }
    let mut stage = store.stage().unwrap();
    stage.put(all, host).unwrap();
    store.install(stage.finish(pin.meta().clone(), pin.summary()).unwrap()).unwrap();
    check(&mut store, 4);
}

#[test]
fn must_07_a_power_cut_at_any_operation_leaves_a_whole_checkpoint() {
    // Index and pairs share a transaction, so the recovered pairs always match their index.
    for keep in [Keep::None, Keep::All, Keep::Random] {
        for cut in 0.. {
            let disk = SimDisk::new(cut);
            disk.cut_at(cut);
            let mut written = 0;
            let run = open(&sim(&disk)).and_then(|store| {
                for index in 1..=3 {
                    store.write(write(index))?;
                    written = index;
                }
                Ok(())
            });
            disk.reboot(keep);
            let mut store =
                open(&sim(&disk)).unwrap_or_else(|error| panic!("cut at {cut}, {keep:?}: {error}"));
            let found = store.latest().map_or(0, |meta| meta.index);
            let may_be = written..=written + u64::from(run.is_err());
            assert!(may_be.contains(&found), "cut at {cut}, {keep:?}: {found} of {written}");
            check(&mut store, found);
            if run.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn must_06_a_power_cut_at_any_operation_of_an_install_leaves_one_or_the_other() {
    let source = source();
    for keep in [Keep::None, Keep::All, Keep::Random] {
        for cut in 0.. {
            let disk = SimDisk::new(cut);
            let store = open(&sim(&disk)).unwrap();
            store.write(write(1)).unwrap();
            disk.cut_at(disk.ops() + cut);
            let run = copy(&source, &store).and_then(|staged| store.install(staged));
            drop(store);
            disk.reboot(keep);
            let mut store =
                open(&sim(&disk)).unwrap_or_else(|error| panic!("cut at {cut}, {keep:?}: {error}"));
            let found = store.latest().map_or(0, |meta| meta.index);
            assert!(found == 4 || found == 1 && run.is_err(), "cut at {cut}, {keep:?}: {found}");
            check(&mut store, found);
            store.install(copy(&source, &store).unwrap()).unwrap();
            if run.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn must_01_the_first_failure_ends_all_writing() {
    for fault in [Fault::Eio, Fault::Short] {
        for at in 0.. {
            let disk = SimDisk::new(at);
            let store = open(&sim(&disk)).unwrap();
            store.write(write(1)).unwrap();
            disk.fail_at(disk.ops() + at, fault);
            let failed = store.write(write(2)).is_err();
            if failed {
                let again = store.write(write(3)).unwrap_err();
                assert!(matches!(again, CheckpointError::Faulted { .. }), "{again}");
                assert_eq!(store.latest(), Some(meta(1)));
            }
            drop(store);
            disk.reboot(Keep::None);
            let mut store = open(&sim(&disk)).unwrap();
            let found = store.latest().unwrap().index;
            assert!(if failed { found <= 2 } else { found == 2 }, "fault at {at}: {found}");
            check(&mut store, found);
            if !failed {
                break;
            }
        }
    }
}

/// The log and other users of the disk need the space.
#[test]
fn failed_write_on_a_full_disk_releases_its_space() {
    let disk = SimDisk::new(1);
    let store = open(&sim(&disk)).unwrap();
    store.write(write(1)).unwrap();
    let before = disk.used();
    disk.set_capacity(Some(before + (4 << 20)));
    let mut large = write(2);
    large.machine_pairs = (0..64)
        .map(|number: u32| (Bytes::copy_from_slice(&number.to_be_bytes()), vec![7; 256 << 10]))
        .map(|(key, value)| (key, Some(Bytes::from(value))))
        .collect();
    for _ in 0..3 {
        let error = store.write(&large).unwrap_err();
        assert!(matches!(error, CheckpointError::NoRoom { .. }), "{error}");
        assert!(disk.used() < before + (256 << 10), "{before} bytes became {}", disk.used());
    }
    disk.set_capacity(None);
    store.write(&large).unwrap();
}

/// A node keeps running on a full disk, and writes its checkpoint once space is free.
#[test]
fn write_can_be_retried_after_a_full_disk() {
    for before in 0..=1 {
        let (mut waited, mut faulted) = (0, 0);
        for at in 0.. {
            let disk = SimDisk::new(at);
            let store = open(&sim(&disk)).unwrap();
            (1..=before).for_each(|index| store.write(write(index)).unwrap());
            let pin = store.pin().unwrap();
            disk.fail_at(disk.ops() + at, Fault::Full);
            let large = write(before + 1);
            let written = store.write(&large);
            verify(&disk.fork(Keep::All)).unwrap_or_else(|error| panic!("full at {at}: {error}"));
            match written {
                Ok(()) => break,
                Err(CheckpointError::NoRoom { .. }) => waited += 1,
                // A failed sync loses data and cannot be retried.
                Err(CheckpointError::Faulted { .. }) => {
                    faulted += 1;
                    continue;
                }
                Err(error) => panic!("full at {at}: {error}"),
            }
            // Cached pages of the pin are still readable.
            match pin.map(|pin| pin.read_machine(Bound::Unbounded, 1, 1)) {
                None | Some(Err(CheckpointError::NoRoom { .. })) => {}
                Some(read) => assert_eq!(read.unwrap(), [(key(0), Bytes::from("second 1"))]),
            }
            let found = store.latest().map_or(0, |latest| latest.index);
            assert!((before..=before + 1).contains(&found), "full at {at}: {found}");
            store.write(&large).unwrap_or_else(|error| panic!("full at {at}: {error}"));
            store.write(write(before + 2)).unwrap();
            drop(store);
            check(&mut open(&sim(&disk.fork(Keep::None))).unwrap(), before + 2);
        }
        assert!(waited > 3 && faulted > 1, "{waited} waited, {faulted} did not");
    }
}

#[test]
fn reopening_after_a_failed_sync_makes_the_file_durable() {
    let mut failed = 0;
    for at in 0..40 {
        let disk = SimDisk::new(at);
        let store = open(&sim(&disk)).unwrap();
        disk.fail_at(disk.ops() + at, Fault::Eio);
        if store.write(write(1)).is_ok() {
            continue;
        }
        failed += 1;
        drop(store);
        // The next process sees file names that may not be durable yet.
        let store = open(&sim(&disk)).unwrap();
        let first = store.latest().map_or(1, |newest| newest.index + 1);
        for index in first..=2 {
            store.write(write(index)).unwrap();
        }
        let mut store = open(&sim(&disk.fork(Keep::None))).unwrap();
        check(&mut store, 2);
    }
    assert!(failed > 5, "only {failed} writes failed");
}

/// A store whose file is much larger than what is left in it.
fn sparse(disk: &SimDisk) -> CheckpointStore {
    let store = open(&sim(disk)).unwrap();
    let pairs = |value: Option<Bytes>| (100..300).map(|at| (key(at), value.clone())).collect();
    let first = CheckpointWrite {
        machine_pairs: pairs(Some(Bytes::from(vec![7; 8 << 10]))),
        ..CheckpointWrite { meta: meta(0), machine_pairs: Vec::new(), host_pairs: Vec::new() }
    };
    store.write(first).unwrap();
    let mut second = write(1);
    second.machine_pairs.extend(pairs(None));
    store.write(second).unwrap();
    store
}

fn file_bytes(disk: &SimDisk) -> usize {
    disk.files()["checkpoint/g0.redb"].len()
}

#[test]
fn compaction_shrinks_the_file_and_fails_while_pinned() {
    let disk = SimDisk::new(1);
    let mut store = sparse(&disk);
    let before = file_bytes(&disk);
    let pin = store.pin().unwrap();
    assert!(matches!(store.compact(), Err(CheckpointError::Pinned)));
    assert_eq!(file_bytes(&disk), before);
    drop(pin);
    assert!(store.compact().unwrap());
    assert!(file_bytes(&disk) < before / 2, "{before} bytes became {}", file_bytes(&disk));
    check(&mut store, 1);
    assert!(!store.compact().unwrap(), "the file is already compact");
    store.write(write(2)).unwrap();
    check(&mut store, 2);
    drop(store);
    disk.power_cut(Keep::None);
    check(&mut open(&sim(&disk)).unwrap(), 2);
}

#[test]
fn a_power_cut_at_any_operation_of_a_compaction_leaves_the_checkpoint() {
    let source = SimDisk::new(1);
    drop(sparse(&source));
    for keep in [Keep::None, Keep::All, Keep::Random] {
        for cut in 0.. {
            let disk = source.fork(Keep::All);
            let store = open(&sim(&disk)).unwrap();
            disk.cut_at(disk.ops() + cut);
            let run = store.compact();
            drop(store);
            disk.reboot(keep);
            let mut store =
                open(&sim(&disk)).unwrap_or_else(|error| panic!("cut at {cut}, {keep:?}: {error}"));
            check(&mut store, 1);
            store.write(write(2)).unwrap();
            check(&mut store, 2);
            if run.is_ok() {
                assert!(cut > 5, "power cuts interrupted the compaction");
                break;
            }
        }
    }
}

#[test]
fn shrinking_leaves_pins_readable_and_survives_a_power_cut_at_any_operation() {
    let source = SimDisk::new(1);
    let store = sparse(&source);
    for value in [Some(Bytes::from(vec![7; 3 << 20])), None] {
        let is_full = value.is_some();
        store
            .write(CheckpointWrite { machine_pairs: vec![(key(100), value)], ..write(1) })
            .unwrap();
        assert!(!store.shrink(&|| !is_full).unwrap(), "it is in use, or abandoned");
    }
    for cut in 0.. {
        let disk = source.fork(Keep::All);
        let store = open(&sim(&disk)).unwrap();
        let pin = store.pin().unwrap().unwrap();
        disk.cut_at(disk.ops() + cut);
        let is_done = store.shrink(&|| false).is_ok() && store.write(write(2)).is_ok();
        assert!(!is_done || machine(&pin) == model(1));
        drop((pin, store));
        disk.reboot(Keep::Random);
        let mut store = open(&sim(&disk)).unwrap_or_else(|error| panic!("cut at {cut}: {error}"));
        let index = if is_done { 2 } else { store.latest().unwrap().index };
        check(&mut store, index);
        if is_done {
            return assert!(cut > 5 && file_bytes(&disk) < file_bytes(&source) / 2);
        }
    }
}

/// Simulates a node that stopped with a checkpoint at index 1 and a staged snapshot at index 4.
fn staged(disk: &SimDisk) {
    let store = open(&sim(disk)).unwrap();
    store.write(write(1)).unwrap();
    drop(copy(&source(), &store).unwrap());
}

#[test]
fn recovery_installs_the_snapshot_that_the_log_was_reset_to() {
    for keep in [Keep::None, Keep::All, Keep::Random] {
        let disk = SimDisk::new(1);
        staged(&disk);
        disk.power_cut(keep);
        // Without a reset above the active checkpoint, the stage is not needed.
        for reset in [None, Some(0), Some(1)] {
            let disk = disk.fork(Keep::All);
            let mut store = open(&sim(&disk)).unwrap();
            assert!(!store.recover(reset).unwrap());
            check(&mut store, 1);
            assert!(!disk.files().contains_key("checkpoint/g0.stage"), "{keep:?}, {reset:?}");
        }
        // The snapshot of another reset is not the one that the log needs.
        for reset in [2, 3, 5] {
            let disk = disk.fork(Keep::All);
            let error = open(&sim(&disk)).unwrap().recover(Some(reset)).unwrap_err();
            assert!(matches!(error, CheckpointError::NoSnapshot { newest: 1, .. }), "{error}");
            assert!(error.to_string().contains("one at index 4"), "{error}");
            assert!(disk.files().contains_key("checkpoint/g0.stage"), "kept for inspection");
        }
        // A read-only store sees the snapshot and changes nothing.
        let files = disk.files();
        let reader: Arc<dyn Disk> = sim(&disk);
        let mode = CheckpointMode::ReadOnly;
        let mut store = CheckpointStore::open(reader, GroupId::new(0), mode, CACHE_BYTES).unwrap();
        assert!(store.recover(Some(4)).unwrap());
        check(&mut store, 4);
        drop(store);
        assert_eq!(disk.files(), files);
        let mut store = open(&sim(&disk)).unwrap();
        assert!(store.recover(Some(4)).unwrap());
        check(&mut store, 4);
        store.write(write(5)).unwrap();
        drop(store);
        disk.power_cut(Keep::None);
        let mut store = open(&sim(&disk)).unwrap();
        assert!(!store.recover(Some(4)).unwrap());
        check(&mut store, 5);
    }
}

#[test]
fn reset_without_its_snapshot_is_refused() {
    let refused = |disk: &SimDisk, fragment: &str| {
        let error = open(&sim(disk)).unwrap().recover(Some(4)).unwrap_err();
        assert!(matches!(error, CheckpointError::NoSnapshot { reset: 4, .. }), "{error}");
        assert!(error.to_string().contains(fragment), "{fragment:?} is not in {error}");
    };
    let disk = SimDisk::new(1);
    let store = open(&sim(&disk)).unwrap();
    store.write(write(1)).unwrap();
    refused(&disk.fork(Keep::All), "missing");
    let mut stage = store.stage().unwrap();
    stage.put(changes(1), Vec::new()).unwrap();
    refused(&disk.fork(Keep::All), "incomplete");
    drop(stage);
    assert!(!disk.files().contains_key("checkpoint/g0.stage"), "a dropped stage is removed");
    drop(store);
    staged(&disk);
    for page in 0..disk.files()["checkpoint/g0.stage"].len() as u64 / 4096 {
        let disk = disk.fork(Keep::All);
        disk.zero("checkpoint/g0.stage", 4096 * page..4096 * (page + 1));
        match open(&sim(&disk)).unwrap().recover(Some(4)) {
            // The page was free.
            Ok(recovered) => assert!(recovered && page > 0),
            Err(CheckpointError::NoSnapshot { reset: 4, found, .. }) => {
                assert!(found.contains("corrupt") || found.contains("incomplete"), "{found}");
            }
            Err(error) => panic!("page {page}: {error}"),
        }
    }
}

#[test]
fn a_power_cut_at_any_operation_between_stage_and_reset_is_recovered_from() {
    // `reset` stands in for the log. As in a node, it becomes durable only after the stage.
    let source = source();
    for keep in [Keep::None, Keep::All, Keep::Random] {
        for cut in 0.. {
            let disk = SimDisk::new(cut);
            let store = open(&sim(&disk)).unwrap();
            store.write(write(1)).unwrap();
            disk.cut_at(disk.ops() + cut);
            let staged = copy(&source, &store);
            let reset = staged.is_ok().then_some(4);
            let run = staged.and_then(|staged| store.install(staged));
            drop(store);
            disk.reboot(keep);
            // The power fails again in each operation of the recovery, then it succeeds.
            for again in 0..1000 {
                disk.cut_at(disk.ops() + again);
                let recovered = open(&sim(&disk)).and_then(|mut store| store.recover(reset));
                disk.reboot(keep);
                if recovered.is_ok() {
                    break;
                }
            }
            let mut store = open(&sim(&disk)).unwrap();
            store.recover(reset).unwrap_or_else(|error| panic!("cut at {cut}, {keep:?}: {error}"));
            check(&mut store, reset.unwrap_or(1));
            assert!(!disk.files().contains_key("checkpoint/g0.stage"));
            if run.is_ok() {
                break;
            }
        }
    }
}

#[test]
fn a_disk_that_fails_under_a_stage_fails_the_stage_alone() {
    let source = source();
    for fault in [Fault::Eio, Fault::Full, Fault::Short] {
        for at in 0.. {
            let disk = SimDisk::new(at);
            let mut store = open(&sim(&disk)).unwrap();
            store.write(write(1)).unwrap();
            let ops = disk.ops() + at;
            disk.fail_at(ops, fault);
            match copy(&source, &store) {
                Ok(_) if disk.ops() > ops => panic!("{fault:?} at {at} was not noticed"),
                Ok(_) => break,
                Err(CheckpointError::NoRoom { .. }) if fault == Fault::Full => {}
                Err(error) => assert!(matches!(error, CheckpointError::Faulted { .. }), "{error}"),
            }
            assert!(!disk.files().contains_key("checkpoint/g0.stage"), "{fault:?} at {at}");
            store.write(write(2)).unwrap();
            check(&mut store, 2);
            store.install(copy(&source, &store).unwrap()).unwrap();
            check(&mut store, 4);
        }
    }
}

#[test]
fn later_stage_replaces_the_earlier_one() {
    let disk = SimDisk::new(1);
    let mut store = open(&sim(&disk)).unwrap();
    store.write(write(1)).unwrap();
    let first = store.stage().unwrap();
    let second = copy(&source(), &store).unwrap();
    drop(first);
    assert!(disk.files().contains_key("checkpoint/g0.stage"), "the second stage owns the file");
    store.install(second).unwrap();
    check(&mut store, 4);
    copy(&source(), &store).unwrap().discard();
    assert!(!disk.files().contains_key("checkpoint/g0.stage"));
    check(&mut store, 4);
}

/// A large file gets a second, empty commit after each checkpoint.
#[test]
fn failure_at_the_end_of_a_large_checkpoint_loses_nothing_and_reports_the_truth() {
    let ballast = |value: Option<Bytes>| {
        Vec::from_iter((0..17).map(|number| (key(1000 + number), value.clone())))
    };
    let base = SimDisk::new(1);
    let store = open(&sim(&base)).unwrap();
    let mut first = write(1);
    first.machine_pairs.extend(ballast(Some(vec![7; 1000 << 10].into())));
    store.write(first).unwrap();
    drop(store);
    let mut second = write(2);
    second.machine_pairs.extend(ballast(None));
    let prepare = || {
        let disk = base.fork(Keep::All);
        (open(&sim(&disk)).unwrap(), disk)
    };
    let (store, disk) = prepare();
    store.write(&second).unwrap();
    let (end, mut stored_despite_fault) = (disk.ops(), 0);
    for (op, fault) in (end - 6..end).flat_map(|op| [(op, Fault::Full), (op, Fault::Eio)]) {
        let (store, disk) = prepare();
        disk.fail_at(op, fault);
        let written = store.write(&second);
        // After `NoRoom`, the node would not trim the log that this checkpoint covers.
        assert!(!matches!(written, Err(CheckpointError::NoRoom { .. })), "operation {op}");
        stored_despite_fault += usize::from(written.is_ok());
        check(&mut open(&sim(&disk.fork(Keep::None))).unwrap(), 2);
    }
    assert!(stored_despite_fault > 0);
}
