//! Fuzzes the checkpoint store with corrupted files.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use quorate_replicator::GroupId;
use quorate_storage::{
    CHECKPOINT_DIR, CheckpointError, CheckpointMeta, CheckpointMode, CheckpointStore,
    CheckpointWrite, Disk, MemoryDisk,
};

use crate::input::{Files, Input, SeedBuilder, corrupt, disk_with, files_in};

const CACHE_BYTES: usize = 1 << 20;

/// A checkpoint's index, state machine pairs and host pairs.
type Content = (u64, Vec<(Bytes, Bytes)>, Vec<(Bytes, Bytes)>);

pub(crate) fn open(disk: Arc<dyn Disk>) -> Result<CheckpointStore, CheckpointError> {
    CheckpointStore::open(disk, GroupId::new(0), CheckpointMode::Create, CACHE_BYTES)
}

/// Reads the whole of the newest checkpoint.
fn content(store: &CheckpointStore) -> Result<Option<Content>, CheckpointError> {
    let Some(pin) = store.pin()? else { return Ok(None) };
    let machine = pin.read_machine(Bound::Unbounded, 1000, 1 << 20)?;
    let host = pin.read_host(Bound::Unbounded, 1000, 1 << 20)?;
    Ok(Some((pin.meta().index, machine, host)))
}

/// An intact file after three successive checkpoints, and the contents of each.
static INTACT: LazyLock<(Files, Vec<Option<Content>>)> = LazyLock::new(|| {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let store = open(Arc::clone(&disk)).expect("an empty directory");
    let mut all = vec![None];
    for index in 1..=3_u64 {
        let meta = CheckpointMeta {
            index,
            position: Bytes::from(vec![index as u8; 9]),
            own: Bytes::from(vec![index as u8; 5]),
            mark: Bytes::from(vec![index as u8; 30]),
            state: [index as u8; 32],
            log_watermark: index,
        };
        let put = |key: String, value: Vec<u8>| (Bytes::from(key), Some(Bytes::from(value)));
        let machine_pairs =
            (0..20 * index).map(|key| put(format!("key {key}"), vec![index as u8; 90]));
        let host_pairs = vec![put("session".to_owned(), vec![index as u8; 16])];
        let write = CheckpointWrite { meta, machine_pairs: machine_pairs.collect(), host_pairs };
        store.write(write).expect("in-memory I/O cannot fail");
        all.push(content(&store).expect("in-memory I/O cannot fail"));
    }
    drop(store);
    (files_in(&*disk, CHECKPOINT_DIR), all)
});

/// Checks that a corrupted file is rejected, or verifies as a checkpoint that was really written.
pub(crate) fn check(bytes: &[u8]) {
    let (files, intact) = &*INTACT;
    let mut corrupted: BTreeMap<_, _> = files.clone();
    corrupt(&mut corrupted, Input(bytes));
    let Ok(mut store) = open(disk_with(&corrupted)) else { return };
    let read = content(&store);
    if store.verify().is_ok()
        && let Ok(read) = read
    {
        assert!(intact.contains(&read), "recovered data that was never written: {read:?}");
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![Vec::new()];
    for at in [0, 9, 64, 128, 192, 200, 320, 4096, 5000, 8192, 12_288, 20_000, 40_000] {
        seeds.push(SeedBuilder::default().u8(1).u8(0).u32(at).u8(1).0);
        seeds.push(SeedBuilder::default().u8(0).u8(0).u32(at).piece(&[0xff; 8]).0);
        seeds.push(SeedBuilder::default().u8(3).u8(0).u32(at).u32(4096).0);
        seeds.push(SeedBuilder::default().u8(4).u8(0).u32(at).0);
    }
    seeds
}
