//! Restoring a checkpoint detects corruption.

use std::sync::Arc;

use bytes::Bytes;
use quorate_host_core::RecoveredCheckpoint;
use quorate_replicator::{CheckpointReader, GroupId};
use quorate_storage::{
    CheckpointMeta, CheckpointMode, CheckpointStore, CheckpointWrite, Disk, Keep, SimDisk,
};

const FILE: &str = "checkpoint/g0.redb";

fn open(disk: &SimDisk, mode: CheckpointMode) -> CheckpointStore {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    CheckpointStore::open(disk, GroupId::new(0), mode, 1 << 20).unwrap()
}

fn read(from: &mut dyn CheckpointReader) -> Result<usize, String> {
    let mut pairs = 0;
    while from.next().map_err(|error| error.to_string())?.is_some() {
        pairs += 1;
    }
    Ok(pairs)
}

#[test]
fn corrupt_value_is_not_restored() {
    let disk = SimDisk::new(1);
    let pair = |value: &str| vec![(Bytes::from("key"), Some(Bytes::from(value.to_owned())))];
    let meta = CheckpointMeta {
        index: 1,
        position: Bytes::new(),
        own: Bytes::new(),
        mark: Bytes::new(),
        state: [0; 32],
        log_watermark: 0,
    };
    let (machine_pairs, host_pairs) = (pair("of the machine"), pair("of the host"));
    open(&disk, CheckpointMode::Create)
        .write(CheckpointWrite { meta, machine_pairs, host_pairs })
        .unwrap();
    disk.reboot(Keep::All);
    for damaged in ["", "of the machine", "of the host"] {
        let file = &disk.files()[FILE];
        let places = file.windows(damaged.len().max(1)).enumerate();
        let places: Vec<_> =
            places.filter(|(_, bytes)| *bytes == damaged.as_bytes()).map(|(at, _)| at).collect();
        let flip = || places.iter().for_each(|at| disk.flip_bits(FILE, *at as u64, 1));
        flip();
        // Opening for writing would already find the corruption.
        let store = open(&disk, CheckpointMode::ReadOnly);
        let pin = store.pin().unwrap().expect("there is a checkpoint");
        let mut recovered = RecoveredCheckpoint::new(pin);
        let stored = recovered.stored();
        let read = [("of the machine", stored.machine), ("of the host", stored.host)];
        for (which, pairs) in read {
            match self::read(pairs) {
                Ok(count) => assert!(count == 1 && which != damaged, "{which}, {damaged:?}"),
                Err(problem) => {
                    assert!(which == damaged && problem.contains("is corrupt"), "{problem}");
                }
            }
        }
        flip();
    }
}
