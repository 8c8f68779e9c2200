//! What the unit tests of snapshots share.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{GroupId, NodeId};
use quorate_storage::{
    CheckpointMeta, CheckpointMode, CheckpointStore, Disk, Index, Log, LogConfig, LogMode,
    MemoryDisk, Opening,
};
use quorate_transport_memory::MemoryHub;
use tokio::runtime::Handle;

use super::{OnSnapshot, Snapshots, SnapshotsConfig};

pub(super) const GROUP: GroupId = GroupId::new(0);

/// Returns a service for [`GROUP`], and the empty stores of that group.
pub(super) fn one_group(
    config: SnapshotsConfig,
    report: OnSnapshot,
) -> (Snapshots, Arc<CheckpointStore>, Log) {
    let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::new());
    let (store, floors) = ([1; 16], BTreeMap::new());
    let opening = Opening { store, durable_lsn: 0, floors, mode: LogMode::Create };
    let (log, _) = Log::open(Arc::clone(&disk), LogConfig::small(), &opening).unwrap();
    let store = CheckpointStore::open(disk, GroupId::new(0), CheckpointMode::Create, 1 << 20);
    let store = Arc::new(store.unwrap());
    let transport = MemoryHub::new(1).connect(NodeId::new(1));
    let snapshots = Snapshots::new(transport, Handle::current(), config, report);
    snapshots.serve(GROUP, &store, log.reader());
    (snapshots, store, log)
}

pub(super) const fn meta_at(index: Index) -> CheckpointMeta {
    CheckpointMeta {
        index,
        position: Bytes::new(),
        own: Bytes::new(),
        mark: Bytes::new(),
        state: [0; 32],
        log_watermark: 0,
    }
}
