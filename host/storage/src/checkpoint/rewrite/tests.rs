use proptest::collection::vec;
use proptest::prelude::*;
use quorate_replicator::GroupId;

use super::super::tables::{MACHINE, begin_durable};
use super::*;
use crate::{CheckpointMode, CheckpointWrite, Disk, Fault, Keep, OpenMode, SimDisk};

const KEYS: u32 = 1000;
const DRAFT: &str = "checkpoint/g0.new";

fn open(disk: &SimDisk) -> CheckpointStore {
    let (disk, mode) = (Arc::new(disk.clone()), CheckpointMode::Create);
    let mut store = CheckpointStore::open(disk, GroupId::new(0), mode, 16 << 10).unwrap();
    store.recover(None).unwrap();
    store.allow_rewrites(true);
    store
}

fn change(key: u32, value: Option<(u8, usize)>) -> Change {
    (key.to_be_bytes().to_vec().into(), value.map(|(byte, bytes)| vec![byte; bytes].into()))
}

fn checkpoint(index: u8, machine_pairs: Changes) -> CheckpointWrite {
    let meta = CheckpointMeta {
        index: index.into(),
        position: Bytes::new(),
        own: Bytes::new(),
        mark: Bytes::new(),
        state: [0; 32],
        log_watermark: 0,
    };
    let host_pairs = vec![change(index.into(), Some((index, 1))), change(1, None)];
    CheckpointWrite { meta, machine_pairs, host_pairs }
}

fn puts(index: u8, keys: impl Iterator<Item = u32>) -> CheckpointWrite {
    checkpoint(index, keys.map(|key| change(key, Some((index, 200)))).collect())
}

fn scattered() -> CheckpointWrite {
    puts(2, (0..KEYS).step_by(10))
}

fn filled() -> SimDisk {
    let disk = SimDisk::new(1);
    open(&disk).write(puts(1, 0..KEYS)).unwrap();
    disk
}

fn seal(store: &CheckpointStore) -> crate::Seal {
    store.pin().unwrap().unwrap().seal().unwrap()
}

/// Returns whether the write has made a new file, which takes the place of an empty draft.
fn is_rewritten(disk: &SimDisk, store: &CheckpointStore, write: CheckpointWrite) -> bool {
    disk.open(DRAFT, OpenMode::Create).unwrap();
    store.write(write).unwrap();
    !disk.files().contains_key(DRAFT)
}

#[test]
fn file_is_rewritten_only_if_most_of_its_pages_would_change() {
    let deletes = checkpoint(2, (0..KEYS / 2).map(|key| change(key, None)).collect());
    for (case, write, is_expected) in [
        ("scattered", scattered(), true),
        ("as many, but adjacent", puts(2, 0..KEYS / 10), false),
        ("a few", puts(2, (0..KEYS).step_by(100)), false),
        ("half as many new keys", puts(2, KEYS..KEYS + KEYS / 2), false),
        ("twice as many", puts(2, KEYS..3 * KEYS), true),
        ("deletes", deletes, true),
    ] {
        let disk = filled();
        assert_eq!(is_rewritten(&disk, &open(&disk), write), is_expected, "{case}");
    }
    let disk = filled();
    let store = open(&disk);
    store.allow_rewrites(false);
    assert!(!is_rewritten(&disk, &store, scattered()));
}

#[test]
fn choice_follows_the_size_of_the_pairs_and_not_that_of_the_file() {
    let disk = filled();
    let store = open(&disk);
    let pin = store.pin().unwrap();
    (0..50).for_each(|_| assert!(!is_rewritten(&disk, &store, puts(2, 0..KEYS / 10))));
    drop(pin);
    assert!(is_rewritten(&disk, &store, scattered()));
    store.allow_rewrites(false);
    store.write(puts(2, KEYS..10 * KEYS)).unwrap();
    store.allow_rewrites(true);
    assert!(!is_rewritten(&disk, &store, scattered()), "the same keys are now few");
}

#[test]
fn rewrite_returns_the_room_for_a_second_tree_and_leaves_pins_readable() {
    let disk = filled();
    let store = open(&disk);
    store.allow_rewrites(false);
    store.write(scattered()).unwrap();
    let (before, pin, sealed) =
        (store.space().file_bytes, store.pin().unwrap().unwrap(), seal(&store));
    store.allow_rewrites(true);
    store.write(puts(3, (0..KEYS).step_by(10))).unwrap();
    assert_eq!(pin.seal().unwrap(), sealed);
    let after = store.space().file_bytes;
    assert!(after < before * 2 / 3, "{before} bytes became {after}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn rewrite_has_the_pairs_of_a_write_in_place(
        writes in vec(vec((0..60_u32, proptest::option::of((any::<u8>(), 0..6000_usize))), 0..60), 3)
    ) {
        let [mut new, in_place] = [(); 2].map(|()| open(&SimDisk::new(1)));
        in_place.allow_rewrites(false);
        [&new, &in_place].iter().for_each(|store| store.write(puts(1, 20..40)).unwrap());
        for (index, changes) in (2..).zip(writes) {
            let changes = changes.into_iter().map(|(key, value)| change(key, value));
            let write = checkpoint(index, changes.collect());
            in_place.write(&write).unwrap();
            let old = new.read_newest().unwrap().unwrap();
            prop_assert!(new.rewrite(&old, &write.meta, &write.sorted(), &|| false).unwrap());
            prop_assert_eq!((new.verify().unwrap(), seal(&new)), (in_place.summary(), seal(&in_place)));
        }
    }
}

/// The old and the new seal of [`filled`] and [`scattered`].
fn seals() -> [crate::Seal; 2] {
    let store = open(&filled());
    let old = seal(&store);
    store.write(scattered()).unwrap();
    [old, seal(&store)]
}

#[test]
fn fault_or_power_cut_at_any_operation_leaves_a_whole_checkpoint() {
    let (source, [old, new]) = (filled(), seals());
    for fault in [None, Some(Fault::Eio), Some(Fault::Full)] {
        for op in 0.. {
            let disk = source.fork(Keep::All);
            let store = open(&disk);
            let at = disk.ops() + op;
            match fault {
                Some(fault) => disk.fail_at(at, fault),
                None => disk.cut_at(at),
            }
            let written = store.write(scattered());
            if disk.ops() < at {
                assert!(written.is_ok() && op > 20, "{op} operations");
                break;
            }
            // A write that succeeds after a failure must not go to a file without a name.
            let last = CheckpointMeta { log_watermark: 1, ..scattered().meta };
            let is_continued =
                store.write(CheckpointWrite { meta: last.clone(), ..scattered() }).is_ok();
            drop(store);
            for keep in [Keep::None, Keep::Random, Keep::All] {
                let (disk, case) = (disk.fork(keep), format!("{fault:?} at {op}, {keep:?}"));
                let mut store = open(&disk);
                store.verify().unwrap();
                let is_durable = written.is_ok() || is_continued;
                assert!(seal(&store) == new || !is_durable && seal(&store) == old, "{case}");
                assert!(!is_continued || store.latest().as_ref() == Some(&last), "{case}");
                assert!(!disk.files().contains_key(DRAFT), "{case}");
            }
        }
    }
}

#[test]
fn write_goes_into_the_old_file_if_a_new_one_does_not_fit() {
    let disk = filled();
    let store = open(&disk);
    store.allow_rewrites(false);
    // These leave the file with free pages.
    (0..3).for_each(|_| store.write(scattered()).unwrap());
    store.allow_rewrites(true);
    disk.set_capacity(Some(disk.used() + (100 << 10)));
    assert!(is_rewritten(&disk, &store, puts(3, (0..KEYS).step_by(10))), "it has tried");
    assert_eq!(store.latest().unwrap().index, 3);
    assert!(!store.space().is_disk_full);
}

#[test]
fn abandoned_rewrite_keeps_the_old_checkpoint() {
    let (disk, [old, _]) = (filled(), seals());
    let store = open(&disk);
    assert!(!store.write_unless(&scattered(), &|| true).unwrap());
    assert!(seal(&store) == old && !disk.files().contains_key(DRAFT));
}

/// The pages keep valid checksums, so only the digest can show this.
#[test]
fn corrupt_pair_never_reaches_a_new_file() {
    let (kept, replaced, absent) = (5, 10, KEYS);
    for key in [kept, replaced, absent] {
        for (key, value) in [Some((9, 200)), None].map(|value| change(key, value)) {
            let disk = filled();
            let store = open(&disk);
            let transaction =
                begin_durable(store.current.lock().database.as_ref().unwrap()).unwrap();
            let mut table = transaction.open_table(MACHINE).unwrap();
            let is_changed = match &value {
                Some(value) => table.insert(&key[..], &value[..]).is_ok(),
                None => table.remove(&key[..]).unwrap().is_some(),
            };
            drop(table);
            transaction.commit().unwrap();
            assert_eq!(store.write(scattered()).is_err(), is_changed, "{key:?}");
            assert_eq!(store.damage().is_some(), is_changed, "{key:?}");
            assert!(!disk.files().contains_key(DRAFT));
        }
    }
}
